//! Decides whether TiDB's DDL statements leave a restore exact.
//!
//! | module | |
//! |---|---|
//! | `effect` | which kinds of job are entirely in the log. Both of the following use only this list |
//! | `schema_steps` | for the coordinator, which records no schema change that consists of such jobs |
//! | `archived`, `jobs` | for a restore, which judges each job that has finished since its snapshot |
//! | `index_builds` | for the snapshot job, which takes none for an index that a restore can rebuild |
//! | `rebuild` | the SQL for indexes whose entries were ingested |
//!
//! The coordinator sees only the kind of a job, and older versions recorded every schema change. So a reader that finds only harmless
//! jobs records that in the catalog, for `status`, retention, derived snapshots and standbys.

pub mod archived;
mod effect;
pub mod index_builds;
mod jobs;
mod rebuild;
pub(crate) mod report;
mod schema_steps;
mod spooled_records;
#[cfg(test)]
mod tests;

pub use self::archived::may_have_schema;
pub use self::effect::Period;
pub use self::jobs::doubt_about;
pub use self::report::{DdlReport, RunningJob, unreadable};
pub use self::schema_steps::are_all_logged;
