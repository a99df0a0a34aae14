//! `tikv-pitr`: see `cli`.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: pitr_allocator::Jemalloc = pitr_allocator::Jemalloc;

fn main() -> ExitCode {
    pitr_allocator::return_memory_soon();
    pitr_storage::private_files::deny_others_by_default();
    pitr_sidecar::cli::main()
}
