//! What an operator can ask for, as functions with typed reports and typed errors.
//!
//! The modules are layers: each imports only from those above it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | [`past`] | reads without a restore: `view`, `get`, `scan`, `history` |
//! | [`preflight`] | the requirements of a log |
//! | [`snapshot`] | takes a snapshot of a cluster, makes one of an archive, exports one |
//! | [`verification`] | `verify data`, `verify restore` and `verify live` |
//! | [`states`] | creates, names and verifies long-term states |
//! | [`retention`] | `log truncate` |
//! | [`log`] | starts, pauses, resumes and stops the log of a task |
//! | [`volumes`] | lists the JuiceFS volumes of a cluster or an archive |
//! | [`status`] | a cluster on one page, `check` and `diagnose` |
//!
//! Nothing here prints or owns a runtime.

#[cfg(test)]
mod fixture;
pub mod log;
pub mod past;
pub mod preflight;
pub mod retention;
pub mod snapshot;
pub mod states;
pub mod status;
pub mod verification;
pub mod volumes;
