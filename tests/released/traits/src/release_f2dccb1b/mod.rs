//! The traits that are new or different in `f2dccb1b`.
//!
//! New: `ArchiveKeys`, `PieceSink`, and the service `rawbatch::Tikv`. `Storage` gained `keys` and provided `replace` again, so its
//! minimal implementation is that of `014bde40`. All other traits and services are identical to those of `b4ca147`.

pub mod archive;
pub mod proto;
pub mod storage;
