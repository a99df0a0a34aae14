//! The contract of the storage crate, seen from outside.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, missing_docs)]

#[path = "it/cloud_suite.rs"]
mod cloud_suite;
#[path = "it/cloud_urls.rs"]
mod cloud_urls;
#[path = "it/clouds/mod.rs"]
mod clouds;
#[path = "it/conformance.rs"]
mod conformance;
#[path = "it/crash.rs"]
mod crash;
#[path = "it/credentials.rs"]
mod credentials;
#[path = "it/fault.rs"]
mod fault;
#[path = "it/identities.rs"]
mod identities;
#[path = "it/listings.rs"]
mod listings;
#[path = "it/local.rs"]
mod local;
#[path = "it/network.rs"]
mod network;
#[path = "it/proxy.rs"]
mod proxy;
#[path = "it/refusals.rs"]
mod refusals;
#[path = "it/s3.rs"]
mod s3;
#[path = "it/servers.rs"]
mod servers;
#[path = "it/shared_folders.rs"]
mod shared_folders;
#[path = "it/slow_lines.rs"]
mod slow_lines;
#[path = "../../tests/interop/launchers/storage_servers.rs"]
mod storage_servers;
#[path = "it/wrappers.rs"]
mod wrappers;
