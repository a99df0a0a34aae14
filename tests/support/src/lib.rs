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

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the checkout in which the test runs. A path that is compiled in would force each new checkout to compile the test again.
pub fn workspace_root() -> &'static Path {
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        let folder = std::env::current_dir().unwrap();
        folder
            .ancestors()
            .find(|folder| folder.join("Cargo.lock").is_file())
            .expect("tests run in the folder of their crate")
            .to_owned()
    });
    &ROOT
}
