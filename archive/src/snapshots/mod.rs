//! Finds the snapshots of an archive, and checks their metadata. Their files are read by `pitr-restore-worker`.

mod examine;
pub mod folders;
pub mod head;
mod list;

pub use examine::{Derivation, FEWER_KEYS, Snapshot, SnapshotState, examine, expected};
pub use list::{FileList, ListError};
