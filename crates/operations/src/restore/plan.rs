//! What a restore reads. It is decided before anything is written, and without a cluster, so that it can be shown first.

use std::path::PathBuf;
use std::sync::Arc;

use pitr_format::{EncodedRange, Ts};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::target_ranges;
use pitr_restore_worker::target::Target;
use pitr_restore_worker::{Archive, Env, Plan, Progress, RestoreOptions, restore_onto};
use pitr_storage::SharedStorage;

use super::chosen_log::{ChosenLog, narrow};
use super::failures::restore_failure;
use super::identity::{Identity, RequestedTime};
use super::report::PlanReport;
use super::volume_restore::VolumeRename;
use crate::backup::kept::Head;
use crate::backup::wanted;
use crate::completeness::{CompletenessReport, Verdict};
use crate::failure::Failure;
use crate::ranges::RawRange;
use crate::raw_keys::RawKeys;
use crate::time::Point;

/// A log that is restored up to a moment.
pub struct LogSource {
    /// The archive.
    pub archive: Archive,
    /// The moment; the end of the archive if `None`.
    pub point: Option<Point>,
    /// For times such as `-10m`.
    pub now: Ts,
    /// Restore the changes alone, although the archive does not prove that there was nothing before.
    pub log_only: bool,
    /// The snapshot to begin with; the newest one in the archive that fits if `None`.
    pub base: Option<Base>,
    /// The one volume to restore; everything if `None`.
    pub volume: Option<VolumeRename>,
    /// Only these keys, which the log has to cover; everything if there are none.
    pub keys: Vec<RawRange>,
    /// The file of [`completeness::look`].
    pub completeness_cache: Option<PathBuf>,
    /// Where the list of slices waits that has no room in memory; without it, a long log is refused.
    pub temp_dir: Option<PathBuf>,
}

impl LogSource {
    /// Everything in the archive, up to its end.
    pub fn whole(archive: Archive) -> Self {
        LogSource {
            archive,
            point: None,
            now: Ts::ZERO,
            log_only: false,
            base: None,
            volume: None,
            keys: Vec::new(),
            completeness_cache: None,
            temp_dir: None,
        }
    }
}

/// What a restore reads.
pub struct RestorePlan {
    /// The slices of the log; none if a snapshot is restored alone.
    pub slices: Plan,
    /// Where the log lies, or the snapshot.
    pub storage: SharedStorage,
    /// Clock, threads, randomness and memory.
    pub env: Env,
    /// The snapshot with which the restore begins.
    pub base: Option<Base>,
    /// Changes up to this, inclusive, are restored.
    pub restored: Ts,
    /// How `restored` was given.
    pub requested: RequestedTime,
    /// The one volume that is restored; everything if `None`.
    pub volume: Option<VolumeRename>,
    /// What is known of the log; `None` if a snapshot is restored alone.
    pub log: Option<LogState>,
}

/// What is known of a log that is restored.
pub struct LogState {
    /// The archive.
    pub archive: Archive,
    /// The archive does not prove that there was nothing before it.
    pub changes_only: bool,
    /// RawKV data that `log start` found.
    pub raw_keys: Option<RawKeys>,
    /// Whether everything is there.
    pub completeness: CompletenessReport,
    /// The snapshot with which the restore begins, with the files of all volumes.
    pub whole_base: Option<Base>,
    /// Warns of a moment that another program seems to have rounded.
    pub rounded: Option<String>,
}

impl LogState {
    /// Whether nothing is known to be missing.
    pub fn is_complete(&self) -> bool {
        self.completeness.completeness != Verdict::Gaps
    }
}

impl RestorePlan {
    /// Plans the restore of a log, with the snapshot that it begins with.
    pub async fn of_log(source: LogSource) -> Result<Self, Failure> {
        ChosenLog::of(source).await?.plan().await
    }

    /// [`RestorePlan::of_log`] for a target in which the restore `begun` is not complete.
    pub async fn of_log_after(
        mut source: LogSource,
        begun: Option<&Identity>,
    ) -> Result<Self, Failure> {
        let requested = RequestedTime::of(source.point.as_ref());
        if let Some(begun) = begun {
            begun.repeat_in(&mut source).await;
        }
        let plan = Self::of_log(source).await?;
        Ok(RestorePlan { requested, ..plan })
    }

    /// Plans the restore of a snapshot alone: all of its keys.
    pub async fn of_snapshot(mut base: Base, env: Env) -> Result<Self, Failure> {
        let head = Head::read(&base.storage, &base.folder).await?;
        base.ranges = wanted(&head.map(|head| head.ranges()).unwrap_or_default());
        let mut slices = Plan::of_snapshot(base.storage.uri(), base.ts, &env);
        slices.ranges.clone_from(&base.ranges);
        Ok(RestorePlan {
            slices,
            storage: base.storage.clone(),
            env,
            restored: base.ts,
            requested: RequestedTime::Absolute,
            base: Some(base),
            volume: None,
            log: None,
        })
    }

    /// The same of a snapshot that is restored alone, without other keys than these.
    pub fn narrowed_to(mut self, keys: &[RawRange]) -> Self {
        self.slices.ranges = EncodedRange::of_user_keys(keys);
        if let Some(base) = &mut self.base {
            narrow(base, keys);
        }
        self
    }

    /// Whether the archive has nothing that could be restored.
    pub fn is_empty(&self) -> bool {
        let has_files = self
            .base
            .as_ref()
            .is_some_and(|base| !base.files.is_empty());
        self.slices.reads.is_empty() && !has_files
    }

    /// Refuses an archive that lacks changes.
    pub fn refuse_gaps(&self) -> Result<(), Failure> {
        self.log
            .as_ref()
            .map_or(Ok(()), |log| log.completeness.judge())
    }

    /// The encoded keys of the target that the restore writes to.
    pub fn target_ranges(&self) -> Vec<EncodedRange> {
        let rewrite = self.volume.as_ref().map(VolumeRename::rewrite);
        target_ranges(&self.slices, &rewrite.unwrap_or_default())
    }

    /// The same as raw keys.
    pub fn target_keys(&self) -> Vec<RawRange> {
        let ranges = self.target_ranges();
        ranges.iter().filter_map(EncodedRange::user_keys).collect()
    }

    /// Options for the restore-worker.
    pub fn worker_options(&self, temp_dir: PathBuf) -> RestoreOptions {
        let rewrite = self.volume.as_ref().map(VolumeRename::rewrite);
        RestoreOptions {
            rewrite: rewrite.unwrap_or_default(),
            ..RestoreOptions::rocks(temp_dir, self.env.clone())
        }
    }

    /// Restores into a `target` that is no cluster.
    pub async fn restore_into(
        &self,
        target: &dyn Target,
        temp_dir: PathBuf,
        progress: Arc<Progress>,
    ) -> Result<(), Failure> {
        let restoring = restore_onto(
            self.base.as_ref(),
            &self.slices,
            self.storage.clone(),
            target,
            self.worker_options(temp_dir),
            progress,
        );
        let restored = restoring.await;
        restored.map_err(|error| restore_failure(&error, false, 0))?;
        Ok(())
    }

    /// What `--dry-run` prints; `None` if a snapshot is restored alone.
    pub fn report(&self) -> Option<PlanReport> {
        let log = self.log.as_ref()?;
        Some(PlanReport::new(self, log))
    }
}
