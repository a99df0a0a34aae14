//! The data of an archive at one point in time.

use std::convert::Infallible;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::try_join;
use pitr_archive::verdict::Verdict;
use pitr_format::{Class, Ts};
use tokio::sync::mpsc;

use crate::point::{PointPlan, plan_point};
use crate::reader::PartitionVisitor;
use crate::restore::{KnownFiles, MemoryLedger, SharedRestore, Versions};
use crate::sst::{SstFactory, Tables};
use crate::target::{Target, TargetError};
use crate::{Archive, PlanError, Report, RestoreError, RestoreOptions};

/// The size of the records that each partition holds in memory for a visitor.
const VISITED_BATCH_BYTES: u64 = 1 << 20;

/// The data of an archive at one point in time: the best snapshot, and the log since then.
///
/// Opening a state proves its log, and fails if changes are missing. The data is checked while it is read, so discard the output of a
/// call that fails. An encrypted archive is read with the keys of its storage.
pub struct State {
    archive: Archive,
    point: PointPlan,
    temp_dir: PathBuf,
}

impl State {
    /// Opens the state after all commits up to and including `time`. Unencrypted temporary files are created below `temp_dir`.
    pub async fn at(
        archive: &Archive,
        time: Ts,
        temp_dir: impl Into<PathBuf>,
    ) -> Result<Self, PlanError> {
        Self::open(archive, Some(time), temp_dir.into()).await
    }

    /// Like [`State::at`], for the latest time that the archive had when it was opened. If only its last few flushes are unproven,
    /// that is the time before them.
    pub async fn latest(
        archive: &Archive,
        temp_dir: impl Into<PathBuf>,
    ) -> Result<Self, PlanError> {
        Self::open(archive, None, temp_dir.into()).await
    }

    async fn open(
        archive: &Archive,
        time: Option<Ts>,
        temp_dir: PathBuf,
    ) -> Result<Self, PlanError> {
        let point = plan_point(archive, time, &Tables::portable(), &temp_dir).await?;
        if let Some(gap) = point.verdict.gaps().next() {
            tracing::warn!(archive = archive.info.uri, %gap, "the state may be incomplete");
        }
        Ok(State {
            archive: archive.clone(),
            point,
            temp_dir,
        })
    }

    /// Returns its point in time.
    pub fn time(&self) -> Ts {
        self.point.plan.restored
    }

    /// Returns whether it is exact or unproven, with the cause.
    pub fn verdict(&self) -> &Verdict {
        &self.point.verdict
    }

    /// Calls `visit` once with each key and its value. Key ranges are read in parallel, so the order is unspecified.
    pub async fn for_each(
        &self,
        mut visit: impl FnMut(Bytes, Bytes) + Send,
    ) -> Result<Report, RestoreError> {
        self.try_for_each(|key, value| {
            visit(key, value);
            Ok::<_, Infallible>(())
        })
        .await
    }

    /// Like [`State::for_each`], but stops at the first error of `visit`, and returns its text as [`RestoreError::Target`].
    pub async fn try_for_each<E: Display>(
        &self,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), E> + Send,
    ) -> Result<Report, RestoreError> {
        let options = self.options(Tables::portable().writer);
        let defaults = Default::default();
        let restore = self.restore(&options, Versions::Newest, &defaults);
        // `visit` may borrow from the caller, so it cannot run on the threads that read.
        let (sender, mut batches) = mpsc::channel(1);
        let reading = restore.read(send_pairs(sender), options, Arc::default(), true);
        let visiting = async move {
            while let Some(batch) = batches.recv().await {
                for (key, value) in batch {
                    visit(key, value).map_err(|error| TargetError::new(Class::Permanent, error))?;
                }
            }
            Ok(())
        };
        let (outcome, ()) = try_join!(reading, visiting)?;
        Ok(outcome.report)
    }

    /// Restores the records, with their timestamps, into an empty `target`. `sst` creates the kind of files that it ingests.
    pub async fn restore_into(
        &self,
        target: &dyn Target,
        sst: Arc<dyn SstFactory>,
    ) -> Result<Report, RestoreError> {
        let options = self.options(sst);
        let defaults = Default::default();
        let restore = self.restore(&options, Versions::All, &defaults);
        Ok(restore.run(target, options, Arc::default()).await?.report)
    }

    fn options(&self, sst: Arc<dyn SstFactory>) -> RestoreOptions {
        RestoreOptions::new(&self.temp_dir, sst, self.archive.env().clone())
    }

    fn restore<'a>(
        &'a self,
        options: &RestoreOptions,
        versions: Versions,
        (ledger, known_files): &'a (MemoryLedger, KnownFiles),
    ) -> SharedRestore<'a> {
        SharedRestore {
            base: self.point.base.as_ref(),
            plan: &self.point.plan,
            storage: self.archive.storage().clone(),
            region_bytes: options.batch_bytes,
            versions,
            ledger,
            index: None,
            known_files,
        }
    }
}

/// Returns a visitor that sends keys with their values in batches.
fn send_pairs(sender: mpsc::Sender<Vec<(Bytes, Bytes)>>) -> PartitionVisitor {
    Arc::new(move |reader| {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(version) = reader.next_version() {
            let Some(value) = version.value else { continue };
            batch.push((
                Bytes::copy_from_slice(version.key),
                Bytes::copy_from_slice(value),
            ));
            bytes += version.record_bytes;
            if bytes >= VISITED_BATCH_BYTES {
                sender.blocking_send(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        Ok(sender.blocking_send(batch)?)
    })
}
