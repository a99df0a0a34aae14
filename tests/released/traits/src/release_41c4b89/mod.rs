//! The traits that are new or different in `41c4b89`.
//!
//! New: `Findings`, `LogHost`, and the services `Backup`, `Cluster` and `rawkv::Tikv`. `Storage`, `SstFactory` and `SstTable` gained
//! provided methods, so their minimal implementations are those of `014bde40`. All other traits are identical to those of `014bde40`.

pub mod archive;
pub mod observer;
pub mod proto;
pub mod restore_worker;
pub mod storage;
