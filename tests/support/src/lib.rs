//! Helpers that the tests and benchmarks of several crates share: reserved ports, real servers, a proxy and a TLS client.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic fails the calling test"
)]

mod launcher;
pub mod pd_servers;
pub mod ports;
pub mod proxy;
pub mod storage_servers;
pub mod tls_client;
