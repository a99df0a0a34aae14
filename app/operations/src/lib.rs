//! What an operator can ask for, as functions with typed reports and typed errors.
//!
//! The modules are layers: each imports only from those above it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | [`foundation`] | errors and exit codes; times, ranges and storages as people give them |
//! | [`cluster`] | the connection to a cluster, and what its PD and stores report |
//! | [`timeline`] | what an archive can restore, and the only way to read it at a point in time |
//! | [`past`] | reads without a restore: `view`, `get`, `scan`, `history` |
//! | [`juicefs`] | the volumes of a cluster or an archive, and their buckets |
//! | [`preflight`] | the requirements of a log |
//! | [`snapshot`] | takes a snapshot of a cluster, makes one of an archive, exports one |
//! | [`restore`] | an archive into a cluster or a directory |
//! | [`verification`] | `verify data`, `verify restore` and `verify live` |
//! | [`retention`] | `log truncate` |
//! | [`log`] | starts, pauses, resumes and stops the log of a task |
//! | [`status`] | a cluster on one page, `check` and `diagnose` |
//!
//! The daemon and the command line are thin faces of it. Nothing here prints or owns a runtime.

pub mod cluster;
#[cfg(test)]
mod fixture;
pub mod foundation;
pub mod juicefs;
pub mod log;
pub mod past;
pub mod preflight;
pub mod restore;
pub mod retention;
pub mod snapshot;
pub mod status;
pub mod timeline;
pub mod verification;

pub use foundation::source::Source;
pub use foundation::{codes, failure, plural, ranges, source, storage, time};
pub use pitr_authority::process;
