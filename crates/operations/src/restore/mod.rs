//! Restores into a cluster: a log up to a moment, a snapshot alone, or one JuiceFS volume next to live data.
//!
//! [`run`] is the only way there. `restore point`, `restore txn` and `restore point --volume` pass different [`Job`]s and
//! print what they hear ([`Event`]) and get back ([`Restored`]).
//!
//! ```text
//! run                        pipeline.rs
//! ├─ RestorePlan::of_log     plan.rs              what is read, and whether the archive has everything
//! ├─ Identity                identity.rs          only the same restore resumes an interrupted one
//! ├─ checks::target          checks.rs            the target is empty, has no log, and is not the source
//! ├─ Registration            registration.rs      keeps other restores and logs away
//! ├─ write                   write.rs             restores partitions until none is left
//! │  ├─ PdLedger             ledger/              who restores which partition, and which are done
//! │  ├─ ClusterTarget        target.rs            spreads the regions; files to every peer of their region, then ingest
//! │  └─ ProvenLedger         proven_ledger.rs     reads each partition back, and compares it with the archive
//! ├─ set_next_chunk          juicefs_counters.rs  restored volumes must not overwrite files of living ones
//! └─ last_proof::keep                             leaves the result in the archive
//! ```

pub mod archived_volumes;
pub(crate) mod begin;
pub mod checks;
pub mod chosen_log;
pub mod directory;
pub mod estimate;
mod even_leaders;
mod even_replicas;
pub mod failures;
pub mod identity;
pub mod import_mode;
pub mod ingest_notes;
pub mod juicefs_counters;
pub(crate) mod kept_files;
pub mod last;
pub mod ledger;
mod no_target;
mod pipeline;
pub mod plan;
pub mod proof;
mod proven_ledger;
pub mod registration;
pub mod report;
mod scheduling;
mod snapshot_fetch;
mod spread_regions;
pub mod staging;
pub mod store_access;
pub mod store_space;
pub mod target;
pub mod volume_removal;
pub mod volume_restore;
mod volume_use;
pub mod volumes_read;
pub mod write;

use pitr_format::Ts;
use pitr_restore_worker::{Archive, PlanError};

use crate::codes::Code;
use crate::failure::Failure;
use crate::time::Point;
use failures::plan_failure;
pub use pipeline::{
    Event, Job, Options, Restored, Source, StopSignal, TargetCluster, refuse_nothing, run,
};

/// Resolves `--restored-ts`; the default is the newest moment that can be restored: the end of the log, or a `snapshot` that is
/// newer. An archive without a head or without any such moment is refused here, before its missing bounds confuse the message.
pub fn restored_ts(
    archive: &Archive,
    snapshot: Option<Ts>,
    point: Option<&Point>,
    now: Ts,
) -> Result<Ts, Failure> {
    if archive.info.backup_meta.is_none() {
        let uri = archive.info.uri.clone();
        return Err(plan_failure(PlanError::NoBackupMeta { uri }));
    }
    resolve(archive, archive.info.log_max.max(snapshot), point, now)
}

/// Resolves a moment of the log; the default is its end. The archive need not have a head.
pub fn checkpoint_or(archive: &Archive, point: Option<&Point>, now: Ts) -> Result<Ts, Failure> {
    resolve(archive, archive.info.log_max, point, now)
}

fn resolve(
    archive: &Archive,
    latest: Option<Ts>,
    point: Option<&Point>,
    now: Ts,
) -> Result<Ts, Failure> {
    let Some(latest) = latest else {
        let uri = archive.info.uri.clone();
        return Err(plan_failure(PlanError::NoCheckpoint { uri }));
    };
    let point = point.unwrap_or(&Point::Latest);
    point
        .resolve(now, Some(latest))
        .map_err(|error| Failure::from_error(Code::BadTime, &error))
}
