#![doc = include_str!("../README.md")]
//!
//! # Modules
//!
//! [`State`] combines the following steps.
//!
//! | module | step |
//! |---|---|
//! | `open` | chooses the snapshot for a point in time, and has `pitr-archive` plan and judge the log since |
//! | `partition` | which keys are restored together |
//! | `filter`, `rewrite` | which records, under which key |
//! | `join` | write records with their values, key by key |
//! | `reader` | the joined keys, for a loop |
//! | `cut`, [`sst`] | the joined records, as files for each region of the target |
//! | `base` | a snapshot that the log goes on from |
//! | `restore` | the driver: all of the above into a [`target`], with a report and its proof |
//! | `service` (feature `import`) | `import_sstpb.ImportSST` over an engine |
//! | [`engine`], `browse`, [`digest`] | an engine to restore into and to read afterwards |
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
//! use pitr_restore_worker::{Archive, Env, State};
//!
//! let storage = pitr_storage::open_existing_url("local:///backup/daily")?;
//! let env = Env::system(MemoryBudget::new(512 << 20));
//! let archive = Archive::open(storage, env.clone()).await?;
//! // The latest point in time. A gap or a missing checkpoint is an error.
//! let state = State::latest(&archive, temp).await?;
//! let engine = Arc::new(RocksEngine::open(&temp.join("db"))?);
//! let target = EngineTarget::new(engine, env.spawner.clone());
//! let report = state.restore_into(&target, Tables::rocks().writer).await?;
//! println!("{} records, digest {}", report.written, report.digest_out);
//! # Ok(())
//! # }
//! ```
//!
//! The library reads no environment, prints nothing and owns no runtime: clock, threads, randomness
//! and memory are the embedder's [`Env`]. With [`Env::system`], futures run on the caller's tokio
//! runtime.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

#[doc(hidden)]
pub mod base;
#[doc(hidden)]
pub mod browse;
#[doc(hidden)]
pub mod cut;
mod cut_error;
mod cut_points;
pub mod digest;
pub mod engine;
mod expect;
#[doc(hidden)]
pub mod filter;
#[doc(hidden)]
pub mod join;
#[doc(hidden)]
pub mod open;
mod partition;
#[doc(hidden)]
pub mod reader;
#[doc(hidden)]
pub mod regions;
#[doc(hidden)]
pub mod restore;
#[doc(hidden)]
pub mod rewrite;
#[cfg(feature = "import")]
pub mod service;
pub mod sst;
mod state;
pub mod target;

pub use pitr_archive::plan::plan;
pub use pitr_archive::verify::{VerifyError, VerifyOptions, verify};
pub use pitr_archive::{
    Archive, ArchiveError, Damage, DamageKind, Plan, PlanError, VerifyReport, Window, verdict,
};
pub use pitr_env::Env;
pub use restore::{Progress, Report, RestoreError, RestoreOptions, RestoreSource, restore};
pub use rewrite::Rewrite;
pub use state::State;

// The crates whose types appear in this API, so that a host needs no other dependency.
#[cfg(feature = "encryption")]
pub use pitr_encryption;
pub use pitr_format::Ts;
pub use pitr_storage::open_existing_url;
pub use {pitr_archive, pitr_budget, pitr_env, pitr_format, pitr_proto, pitr_storage};
