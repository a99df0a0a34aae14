//! A second copy of an archive: `archive copy` maintains it, and `archive repair` recovers objects from it. Neither needs a key.
//!
//! ```text
//! Copier::run
//! ├─ destination   the copy belongs to this archive; head, key rings and claim
//! ├─ snapshots     files, then their entry in the catalog, then their list
//! ├─ states        the same for long-term states, with their entry in the index last
//! ├─ log           log files, then their meta
//! ├─ losses        copies again what the copy has lost, or records the gap
//! └─ checkpoint    proves the new part of the copy as a restore would, then writes a checkpoint under a new name
//! ```
//!
//! Each object is written before anything that refers to it, so the copy can be restored after any step. No pass depends on
//! overwriting an intact object, and the source is only read.

mod checkpoint;
mod copier;
mod destination;
mod forks;
mod log;
mod losses;
mod mirror;
mod other_tools;
mod read_back;
mod remaining;
pub mod repair;
mod report;
mod snapshots;
mod states;
mod transfer;

pub use copier::{Copier, Schedule};
pub use report::{CopyReport, DamageReport};
pub use transfer::{Options, Progress};
