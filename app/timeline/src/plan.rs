//! What a restore reads. It is decided before anything is written, and without a cluster, so that it can be shown first.

use std::path::PathBuf;

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::cluster::raw_keys::RawKeys;
use pitr_foundation::ranges::RawRange;
use pitr_foundation::time;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::target_ranges;
use pitr_restore_worker::{Env, Plan, RestoreOptions};
use pitr_storage::SharedStorage;

use super::completeness::{Completeness, Verdict};
use super::snapshot_head::{Head, wanted};
use super::{RequestedTime, Timeline, VolumeRename};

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
    pub timeline: Timeline,
    /// The archive does not prove that there was nothing before it.
    pub changes_only: bool,
    /// RawKV data that `log start` found.
    pub raw_keys: Option<RawKeys>,
    /// Whether everything is there.
    pub completeness: Completeness,
    /// The snapshot with which the restore begins, with the files of all volumes.
    pub whole_base: Option<Base>,
}

impl LogState {
    /// Whether nothing is known to be missing.
    pub fn is_complete(&self) -> bool {
        self.completeness.verdict() != Verdict::Gaps
    }
}

impl RestorePlan {
    /// Plans the restore of a snapshot alone: all of its keys.
    pub(super) async fn of_snapshot(mut base: Base, env: Env) -> Result<Self, Failure> {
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

    /// Whether the archive holds every change that is read. A snapshot that is restored alone does.
    pub fn completeness(&self) -> Verdict {
        let log = self.log.as_ref();
        log.map_or(Verdict::Proven, |log| log.completeness.verdict())
    }

    /// Whether the archive has nothing that could be restored.
    pub fn is_empty(&self) -> bool {
        let has_files = self
            .base
            .as_ref()
            .is_some_and(|base| !base.files.is_empty());
        self.slices.reads.is_empty() && !has_files
    }

    /// The failure of a reader that would get nothing: that must not look like a success.
    pub fn nothing_to_read(&self) -> Failure {
        let what = format!("the archive holds no data at {}", time::line(self.restored));
        let failure = |what| Failure::new(Code::NothingToRestore, what).at(&self.slices.uri);
        // An empty snapshot does not tell whether the keys were deleted before it.
        if self.is_empty() || self.log.is_none() {
            return failure(what);
        }
        failure(format!(
            "{what}: all keys had been deleted, or none was committed yet"
        ))
        .action(advice![
            "choose an earlier point in time, before the deletion; ",
            command!["diff", Archive, "--since TIME"],
            " lists the changes with their times"
        ])
    }

    /// Fails if changes are missing, which the policy has accepted.
    pub fn refuse_gaps(&self) -> Result<(), Failure> {
        self.log
            .as_ref()
            .map_or(Ok(()), |log| log.completeness.require())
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
}
