//! Tells the binary its commit, in every way of building it: `make`, cargo, `cargo install --git`.

use std::process::Command;

/// Crates whose sources are in the binary. A commit alone compiles nothing anew: a binary that was built just before it says
/// `-dirty`.
const SOURCES: [&str; 18] = [
    "archive",
    "budget",
    "crates/allocator",
    "crates/authority",
    "crates/cluster",
    "crates/coordinator",
    "crates/endpoint",
    "crates/juicefs",
    "crates/operations",
    "crates/operator",
    "crates/time",
    "env",
    "format",
    "observer",
    "proto",
    "restore-worker",
    "sidecar",
    "storage",
];

fn main() {
    // A packager who builds without git names it.
    println!("cargo:rerun-if-env-changed=PITR_COMMIT");
    for folder in SOURCES {
        println!("cargo:rerun-if-changed=../{folder}/src");
    }
    let named = std::env::var("PITR_COMMIT").unwrap_or_default();
    let commit = if named.is_empty() { head() } else { named };
    println!("cargo:rustc-env=PITR_COMMIT={commit}");
}

/// Empty without git.
fn head() -> String {
    let args = [
        "describe",
        "--always",
        "--dirty",
        "--abbrev=12",
        "--exclude=*",
    ];
    let said = Command::new("git").args(args).output();
    let said = said.ok().filter(|said| said.status.success());
    said.map_or_else(String::new, |said| {
        String::from_utf8_lossy(&said.stdout).trim().to_owned()
    })
}
