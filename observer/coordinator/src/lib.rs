//! The coordinator of log backup: what TiDB's checkpoint advancer is, for clusters without TiDB
//! and for sidecars beside the stores.
//!
//! One process in the cluster is elected ([`pitr_authority::election`]), whoever TiDB's advancer may be ([`advancers`]). For each task it asks every store what is
//! durable ([`directory`], [`streams`], [`poll`]), computes the checkpoint from the answers
//! ([`task_checkpoint`]), raises `central_global` in PD, keeps GC behind it and watches the lag: one
//! [`task_coordinator`] for each task, all led by the [`coordinator`]. On request it moves GC, too
//! ([`gc_driver`]). [`task_checkpoint`], [`spans`] and [`policy`] do no I/O; the rest uses the caller's
//! runtime.
//!
//! The sidecars hear from it that the claim on their archive holds ([`claims`]); who renews that runs beside each task
//! coordinator ([`leadership::Beside`]), because nothing here knows archives.
//!
//! Stores are asked for *one* task with [`REGISTRATION`](pitr_authority::request_metadata::REGISTRATION): a sidecar that serves several tasks
//! answers for that one, and one that has not loaded it yet has nothing to say. A stock TiKV serves
//! one task and does not look.

pub mod advancers;
pub mod claims;
pub mod coordinator;
pub mod directory;
#[cfg(test)]
mod fixed_recovery;
pub mod flush_guard;
pub mod gc_driver;
mod idleness;
pub mod leadership;
pub mod load_repair;
pub mod own_log;
pub mod pacing;
mod pipelined;
pub mod policy;
pub mod poll;
pub mod renewal;
mod repair_schedule;
pub mod resume;
mod seal_wait;
pub mod spans;
pub mod status;
pub mod store_counts;
mod store_pages;
pub mod streams;
pub mod task_checkpoint;
pub mod task_coordinator;
pub mod task_loads;
pub mod witness;

use pitr_cluster::etcd::EtcdError;
use pitr_cluster::pd::PdError;
use pitr_cluster::tasks::TaskError;
use pitr_format::Class;

pub use coordinator::{Coordinator, Options};
pub use gc_driver::GcDriver;
pub use policy::{LagStage, Policy};
pub use spans::SpanMap;
pub use status::{CoordinatorStatus, GcRound, StoreHealth, StoreProgress, TaskProgress};

/// The cluster did not answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CoordinatorError {
    /// PD.
    #[error(transparent)]
    Pd(#[from] PdError),
    /// Its etcd.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The registry of tasks in it.
    #[error(transparent)]
    Task(#[from] TaskError),
}

impl CoordinatorError {
    /// What the caller can do.
    pub fn class(&self) -> Class {
        match self {
            CoordinatorError::Pd(error) => error.class(),
            CoordinatorError::Etcd(error) => error.class(),
            CoordinatorError::Task(error) => error.class(),
        }
    }
}
