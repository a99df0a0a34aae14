//! The data of an archive at one point in time.

use std::convert::Infallible;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::try_join;
use pitr_archive::plan::JudgedPlan;
use pitr_archive::verdict::Verdict;
use pitr_format::{Class, Ts};
use tokio::sync::mpsc;

use crate::join::Versions;
use crate::open::start::Start;
use crate::reader::PartitionVisitor;
use crate::restore::driver::{RestoreSource, SharedRestore};
use crate::restore::error::RestoreError;
use crate::restore::known_files::KnownFiles;
use crate::restore::ledger::MemoryLedger;
use crate::restore::options::RestoreOptions;
use crate::restore::report::Report;
use crate::sst::Tables;
use crate::sst::traits::SstFactory;
use crate::target::{Target, TargetError};

/// The size of the records that each partition holds in memory for a visitor.
const VISITED_BATCH_BYTES: u64 = 1 << 20;

/// The data of an archive at one point in time: the best snapshot, and the log since then.
///
/// Opening a state proves its log, and fails if changes are missing. The data is checked while it is read, so discard the output of a
/// call that fails. An encrypted archive is read with the keys of its storage.
pub struct State {
    #[doc(hidden)]
    pub start: Start,
    #[doc(hidden)]
    pub judged: JudgedPlan,
    pub(crate) temp_dir: PathBuf,
}

impl<'a> From<&'a State> for RestoreSource<'a> {
    fn from(state: &'a State) -> Self {
        RestoreSource {
            base: state.start.base.as_ref(),
            plan: &state.judged.plan,
        }
    }
}

impl State {
    /// Returns its point in time.
    pub fn time(&self) -> Ts {
        self.judged.plan.restored
    }

    /// Returns whether it is exact or unproven, with the cause.
    pub fn verdict(&self) -> &Verdict {
        &self.judged.verdict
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
        RestoreOptions::new(&self.temp_dir, sst, self.start.archive.env().clone())
    }

    fn restore<'a>(
        &'a self,
        options: &RestoreOptions,
        versions: Versions,
        (ledger, known_files): &'a (MemoryLedger, KnownFiles),
    ) -> SharedRestore<'a> {
        SharedRestore {
            base: self.start.base.as_ref(),
            plan: &self.judged.plan,
            storage: self.start.archive.storage().clone(),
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
