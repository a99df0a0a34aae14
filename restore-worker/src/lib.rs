//! Durable log to engine: select, plan, fetch, verify, filter, rewrite, merge, SST, ingest.
//!
//! | module | step |
//! |---|---|
//! | [`env`] | clock, threads, randomness and memory of the embedder |
//! | [`archive`] | opens an archive: what it says about itself, its metas |
//! | [`inventory`], [`verdict`] | which points in time are exact, unproven, inexact or refused |
//! | [`point`] | chooses the snapshot for a point in time, and plans the log since |
//! | [`plan`] | metas and window → range requests; printable |
//! | [`fetch`] | bytes of a request, proved slice by slice |
//! | `partition` | which keys are restored together |
//! | [`filter`], [`rewrite`] | which records, under which key |
//! | [`merge`] | external sort within a memory bound |
//! | [`cut`], [`sst`] | join of values and write records, files per target region |
//! | [`base`] | a snapshot that the log goes on from |
//! | [`restore`] | the driver: all of the above into a [`target`], with a report and its proof |
//! | [`verify`] | checks an archive without restoring it |
//! | `service` (feature `grpc`) | `import_sstpb.ImportSST` over an engine |
//! | [`engine`], [`browse`], [`digest`] | an engine to restore into and to read afterwards |
//!
//! An engine fork brings its own [`engine::Engine`] or [`target::Target`] and its own
//! [`sst::SstFactory`], and links neither RocksDB nor gRPC (`default-features = false`);
//! `examples/toy-engine` restores through its own proposer. With RocksDB it is:
//!
//! ```
//! # #[cfg(feature = "rocks")]
//! # async fn restore_to(temp: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
//! # use std::sync::Arc;
//! use pitr_budget::MemoryBudget;
//! use pitr_restore_worker::engine::rocks::RocksEngine;
//! use pitr_restore_worker::sst::Tables;
//! use pitr_restore_worker::target::EngineTarget;
//! use pitr_restore_worker::{Archive, Env, RestoreOptions, plan_point, restore_onto};
//!
//! let storage = pitr_storage::open_existing_url("local:///backup/daily")?;
//! let env = Env::system(MemoryBudget::new(512 << 20));
//! let archive = Archive::open(storage.clone(), env.clone()).await?;
//! // The latest point in time. A gap or a missing checkpoint is an error.
//! let point = plan_point(&archive, None, &Tables::rocks(), temp).await?;
//! let engine = Arc::new(RocksEngine::open(&temp.join("db"))?);
//! let target = EngineTarget::new(engine, env.spawner.clone());
//! let options = RestoreOptions::rocks(temp, env);
//! let report = restore_onto(point.base.as_ref(), &point.plan, storage, &target, options, Arc::default()).await?;
//! println!("{} records, digest {}", report.written, report.digest_out);
//! # Ok(())
//! # }
//! ```
//!
//! The library reads no environment, prints nothing and owns no runtime: clock, threads, randomness
//! and memory are the embedder's [`Env`]. With [`Env::system`], futures run on the caller's tokio
//! runtime.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod base;
pub mod browse;
pub mod cut;
mod cut_points;
pub mod digest;
pub mod engine;
mod expect;
pub mod filter;
mod partition;
pub mod point;
pub mod regions;
pub mod restore;
pub mod rewrite;
#[cfg(feature = "grpc")]
pub mod service;
pub mod sst;
pub mod target;

// What lies in `pitr-archive` is offered under its old paths too.
pub use pitr_archive::{
    Archive, ArchiveError, Damage, Env, Plan, PlanError, VerifyReport, Window, damage, env, fetch,
    inventory, merge, open as archive, plan, plan_in, verdict, verify,
};
pub use point::plan_point;
pub use restore::{Progress, Report, RestoreError, RestoreOptions, restore, restore_onto};
