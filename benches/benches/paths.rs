//! Lets `cargo bench` run `tikv-pitr-bench`: `cargo bench -- --filter capture --seconds 2`.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

fn main() -> io::Result<()> {
    // Cargo adds `--bench`. Without it, this is `cargo test --benches`, which must not take minutes.
    let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match arguments.iter().position(|word| word == "--bench") {
        Some(position) => drop(arguments.remove(position)),
        None => arguments = vec!["--list".into()],
    }

    // As in `cargo bench capture`.
    if arguments
        .first()
        .is_some_and(|word| !word.as_encoded_bytes().starts_with(b"-"))
    {
        arguments.insert(0, "--filter".into());
    }
    Err(Command::new(env!("CARGO_BIN_EXE_tikv-pitr-bench"))
        .args(arguments)
        .exec())
}
