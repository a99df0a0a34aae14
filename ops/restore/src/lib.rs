//! Restores into a cluster: a log up to a moment, a snapshot alone, or one JuiceFS volume next to live data.
//!
//! [`run`] is the only way there. `restore point`, `restore txn` and `restore point --volume` pass different [`Job`]s and
//! print what they hear ([`Event`]) and get back ([`Restored`]).
//!
//! ```text
//! run                        pipeline.rs
//! ├─ LogSource::open                                 what is read, and whether the archive has everything
//! ├─ Identity                identity.rs          only the same restore resumes an interrupted one
//! ├─ checks::target          checks.rs            the target is empty, has no log, and is not the source
//! ├─ Registration            registration.rs      keeps other restores and logs away
//! ├─ write                   write.rs             restores partitions until none is left
//! │  ├─ PdLedger             ledger/              who restores which partition, and which are done
//! │  ├─ SpreadLedger         workers/             hands partitions to the workers of the target, if it has any
//! │  ├─ ClusterTarget        target.rs            spreads the regions; files to every peer of their region, then ingest
//! │  └─ ProvenLedger         proven_ledger.rs     reads each partition back, and compares it with the archive
//! ├─ separate_from_originals juicefs_counters.rs  restored volumes must not overwrite or delete files of living ones
//! └─ Timeline::record_evidence                    leaves the result in the archive
//! ```

pub mod archived_volumes;
mod balance;
pub mod checks;
mod cluster_reader;
pub mod completion;
pub mod delegation;
pub mod directory;
pub mod estimate;
mod fetch_failures;
pub mod identity;
pub mod import_gate;
pub mod import_mode;
pub mod juicefs_counters;
pub mod last;
pub mod ledger;
mod pipeline;
pub mod proof;
mod proven_ledger;
pub mod registration;
pub mod report;
mod scheduling;
mod snapshot_fetch;
mod spread_regions;
pub mod staging;
mod stalls;
pub mod store_access;
mod store_errors;
pub mod store_space;
pub mod target;
mod tiflash;
mod transactions;
pub mod volume_removal;
pub mod volume_restore;
mod volume_use;
pub mod workers;
pub mod write;

pub use pipeline::{
    Event, Job, Options, Preview, Restored, Source, StopSignal, TargetCluster, can_ingest, preview,
    run,
};
