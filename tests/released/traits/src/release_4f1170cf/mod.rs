//! The traits that are new or different in `4f1170cf`.
//!
//! New: `Destination`, `ImportPolicy`, and `Host`, `Source` and `Reporter` of `pitr-capture`. `ImportHost` gained a provided method, so
//! its minimal implementation is that of `014bde40`. All other traits, and all services, are identical to those of `f2dccb1b`.
//!
//! The traits of `pitr-authority`, `pitr-cluster` and `pitr-coordinator` are omitted: the READMEs of these crates say that their API may
//! change in any release.

pub mod capture;
pub mod restore_worker;
