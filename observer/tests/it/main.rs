//! The contract of the observer: what it may claim, what it writes, what survives failures.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

/// Counts what a thread allocates, for the tests of the hot path.
#[global_allocator]
static ALLOCATOR: pitr_allocator::Jemalloc = pitr_allocator::Jemalloc;

mod embedded;
mod flush;
mod golden;
mod hot;
mod memory;
mod publish;
mod support;
mod threads;
