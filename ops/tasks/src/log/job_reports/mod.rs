//! The state of the background jobs of a task. The process that runs them records it in PD, so that every command and every other
//! process finds it.

mod abandoned;
mod collected;
mod record;
mod status;

pub use collected::{ElectedProcess, JobReports};
pub use record::{JobRecord, lock_key};
pub use status::{
    CHECK_JOB, ConfiguredWork, DisabledChecks, JobFailure, JobSettings, JobStatus, SNAPSHOT_JOB,
};
