//! The crate's contract, on archives that a real TiKV wrote.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod apply;
mod apply_errors;
mod change_proof;
mod compacted;
mod cutting;
mod damage;
mod desk;
mod download;
mod embedded;
mod environment;
mod fetched_snapshot;
mod fetching_target;
mod golden;
mod known_snapshot;
mod large_slices;
mod lies;
mod log_and_state;
mod memory_engine;
mod model;
mod planning;
mod portable_tables;
mod reading;
mod restore;
mod selection;
mod service;
mod sorted;
mod synthetic;
mod targets;
mod transfer;
mod truncation;
mod verify;
