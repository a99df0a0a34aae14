//! What all operations share, and what needs neither a cluster nor an archive. The most used modules are exported at the root.

mod authority;
pub mod codes;
pub mod failure;
pub mod failures;
pub mod json;
pub mod listing;
pub mod plural;
pub mod ranges;
pub mod size;
pub mod source;
pub mod storage;
pub mod time;
