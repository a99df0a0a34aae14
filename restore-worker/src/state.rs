//! The data of an archive at one point in time.

use std::convert::Infallible;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_archive::verdict::Verdict;
use pitr_format::digest::QuickDigest;
use pitr_format::{Class, EncodedRange, Ts};

use crate::point::{PointPlan, plan_point};
use crate::restore::{KnownFiles, MemoryLedger, SharedRestore, Versions};
use crate::sst::{SstFactory, SstFile, Tables, visit_newest};
use crate::target::{Target, TargetError, TargetRegion};
use crate::{Archive, Env, PlanError, Report, RestoreError, RestoreOptions};

/// The size of the pairs that each partition holds in memory for a visitor.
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
        visit: impl FnMut(Bytes, Bytes) -> Result<(), E> + Send,
    ) -> Result<Report, RestoreError> {
        let target = VisitingTarget {
            env: self.archive.env().clone(),
            visitor: Mutex::new(Visitor {
                visit,
                digest: QuickDigest::default(),
                result: Ok(()),
            }),
        };
        let defaults = self.options(Tables::portable().writer);
        let region_bytes = defaults.batch_bytes;
        let options = RestoreOptions {
            batch_bytes: VISITED_BATCH_BYTES,
            ingests: 1,
            ..defaults
        };
        let report = self
            .run(&target, options, region_bytes, Versions::Newest)
            .await?;
        let visited = target.visitor.into_inner().digest;
        if Some(visited) != report.expected_scan.quick() {
            return Err(RestoreError::NotProven(format!(
                "the {} visited pairs differ from the {} in the archive",
                visited.count(),
                report.expected_scan.count()
            )));
        }
        Ok(report)
    }

    /// Restores the records, with their timestamps, into an empty `target`. `sst` creates the kind of files that it ingests.
    pub async fn restore_into(
        &self,
        target: &dyn Target,
        sst: Arc<dyn SstFactory>,
    ) -> Result<Report, RestoreError> {
        let options = self.options(sst);
        let region_bytes = options.batch_bytes;
        self.run(target, options, region_bytes, Versions::All).await
    }

    fn options(&self, sst: Arc<dyn SstFactory>) -> RestoreOptions {
        RestoreOptions::new(&self.temp_dir, sst, self.archive.env().clone())
    }

    async fn run(
        &self,
        target: &dyn Target,
        options: RestoreOptions,
        region_bytes: u64,
        versions: Versions,
    ) -> Result<Report, RestoreError> {
        let restore = SharedRestore {
            base: self.point.base.as_ref(),
            plan: &self.point.plan,
            storage: self.archive.storage().clone(),
            region_bytes,
            versions,
            ledger: &MemoryLedger::default(),
            index: None,
            known_files: &KnownFiles::default(),
        };
        Ok(restore.run(target, options, Arc::default()).await?.report)
    }
}

struct VisitingTarget<F> {
    env: Env,
    visitor: Mutex<Visitor<F>>,
}

struct Visitor<F> {
    visit: F,
    digest: QuickDigest,
    /// After an error, other partitions must not call the function again.
    result: Result<(), String>,
}

#[async_trait]
impl<E: Display, F: FnMut(Bytes, Bytes) -> Result<(), E> + Send> Target for VisitingTarget<F> {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let files = ssts.to_vec();
        let read = move || {
            let mut pairs = Vec::new();
            let collect = |key, value| {
                pairs.push((key, value));
                true
            };
            visit_newest(Tables::portable().reader.as_ref(), &files, collect).map(|()| pairs)
        };
        let pairs = self
            .env
            .unblock(read)
            .await
            .map_err(permanent)?
            .map_err(permanent)?;
        let Visitor {
            visit,
            digest,
            result,
        } = &mut *self.visitor.lock();
        if result.is_ok() {
            *result = pairs.into_iter().try_for_each(|(key, value)| {
                digest.add(&key, &value);
                visit(key, value).map_err(|error| error.to_string())
            });
        }
        result.clone().map_err(permanent)
    }
}

/// A retry would pass pairs twice.
fn permanent(cause: impl Display) -> TargetError {
    TargetError::new(Class::Permanent, cause)
}
