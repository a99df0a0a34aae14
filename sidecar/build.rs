//! Tells the binary its commit, in every way of building it: `make`, cargo, `cargo install --git`.

use std::fs;
use std::process::Command;

/// Crates beside this one that are not in the binary.
const OTHER_CRATES: [&str; 2] = ["benches", "fuzz"];

fn main() {
    // A packager who builds without git names it.
    println!("cargo:rerun-if-env-changed=PITR_COMMIT");

    // A commit alone recompiles nothing, so a binary that was built just before it reports `-dirty`.
    let folders = ["..", "../core", "../observer", "../ops", "../sidecar"]
        .into_iter()
        .flat_map(fs::read_dir);
    for entry in folders.flatten().flatten() {
        let sources = entry.path().join("src");
        if sources.is_dir() && !OTHER_CRATES.iter().any(|name| entry.file_name() == *name) {
            println!("cargo:rerun-if-changed={}", sources.display());
        }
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
