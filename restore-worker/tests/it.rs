//! The crate's contract, on archives that a real TiKV wrote.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

#[path = "it/apply.rs"]
mod apply;
#[path = "it/apply_errors.rs"]
mod apply_errors;
#[path = "it/compacted.rs"]
mod compacted;
#[path = "it/cutting.rs"]
mod cutting;
#[path = "it/damage.rs"]
mod damage;
#[path = "it/desk.rs"]
mod desk;
#[path = "it/download.rs"]
mod download;
#[path = "it/embedded.rs"]
mod embedded;
#[path = "it/environment.rs"]
mod environment;
#[path = "it/fetched_snapshot.rs"]
mod fetched_snapshot;
#[path = "it/fetching_target.rs"]
mod fetching_target;
#[path = "it/golden.rs"]
mod golden;
#[path = "it/known_snapshot.rs"]
mod known_snapshot;
#[path = "it/lies.rs"]
mod lies;
#[path = "it/log_and_state.rs"]
mod log_and_state;
#[path = "it/memory_engine.rs"]
mod memory_engine;
#[path = "it/model.rs"]
mod model;
#[path = "it/planning.rs"]
mod planning;
#[path = "it/portable_tables.rs"]
mod portable_tables;
#[path = "it/reading.rs"]
mod reading;
#[path = "it/restore.rs"]
mod restore;
#[path = "it/selection.rs"]
mod selection;
#[path = "it/service.rs"]
mod service;
#[path = "it/sorted.rs"]
mod sorted;
#[path = "it/synthetic.rs"]
mod synthetic;
#[path = "it/targets.rs"]
mod targets;
#[path = "it/transfer.rs"]
mod transfer;
#[path = "it/truncation.rs"]
mod truncation;
#[path = "it/verify.rs"]
mod verify;
