//! The Kubernetes operator: one object protects a TiKV cluster, another one restores it.
//!
//! ```text
//! object ─► reconcile: read facts ─► decide::plan (a pure function) ─► write objects, log and status
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | [`kinds`], [`crds`] | the custom resources as types, and their definitions |
//! | [`storage_location`], [`protected_cluster`], [`restore`], [`past_view`], [`verification`] | one kind each: what it does, and `decide` |
//! | [`objects`] | manifests of what is created: pods, Jobs, Deployments |
//! | [`api`] | all calls to the Kubernetes API |
//! | [`install`], [`chart`] | manifests of the operator itself, and a Helm chart of them |
//! | [`import`] | our objects made of those of TiDB Operator |
//! | [`run`](mod@run) | the loop |
//! | [`metrics`] | the statuses for Prometheus |
//!
//! Long work runs in pods, as commands of `tikv-pitr` that continue after a restart. This process only reads clusters and archives,
//! and may end at any moment.

pub mod api;
pub mod chart;
pub mod clusters;
pub mod conditions;
pub mod context;
pub mod crds;
pub mod credentials;
pub mod events;
pub mod import;
mod import_fields;
pub mod install;
pub mod job_progress;
pub mod job_state;
pub mod kinds;
pub mod leader;
pub mod location;
pub mod metrics;
pub mod objects;
pub mod past_view;
pub mod problem;
pub mod protected_cluster;
pub mod restore;
pub mod run;
pub mod source;
pub mod standby;
pub mod storage_location;
pub mod verification;

use pitr_notation::time::utc_second;

/// The second of a TSO, as statuses show it (RFC 3339, UTC).
fn second_of(tso: u64) -> String {
    utc_second((tso >> 18) as i64 / 1000)
}
