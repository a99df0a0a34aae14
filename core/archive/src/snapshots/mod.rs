//! Finds the snapshots of an archive, and checks their metadata. Their files are read by `pitr-restore-worker`.

mod examine;
pub mod folders;
pub mod head;
mod list;
mod snapshot;

pub use examine::{FEWER_KEYS, examine, examine_state, expected};
pub use list::{FileList, ListError};
pub use snapshot::{Derivation, Snapshot, SnapshotState};
