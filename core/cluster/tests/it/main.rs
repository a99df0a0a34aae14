//! Contract of the crate: golden change streams of a real store, and error handling against small
//! servers of ours.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod cdc;
mod etcd;
mod fake;
mod golden;
mod members;
mod pd;
mod registry;
mod slow_stores;
mod store;
mod stream;
mod tls;
mod tracker;
mod visit;
