//! The contract of the storage crate, seen from outside.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

mod cloud_suite;
mod cloud_urls;
mod clouds;
mod conformance;
mod connections;
mod crash;
mod credentials;
mod fault;
mod identities;
mod listings;
mod local;
mod network;
mod refusals;
mod s3;
mod servers;
mod shared_folders;
mod slow_lines;
