//! Parts of the log that only the tables of a compaction have.
//!
//! `tikv-ctl compact-log-backup` sorts slices of a region into tables and notes which. The log stays complete until
//! `br log truncate --clean-up-compactions` or `br operator migrate-to` removes what was sorted; from then on the tables are read in
//! its place. The merged migration says so ([`pitr_format::migration`]).
//!
//! ```text
//! v1/migrations/BASE → compaction → {folder}/metas/*.cmeta → {folder}/outputs/*.sst
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | [`lists`] | the tables of a compaction, and the proof that these are all |
//! | [`log`] | all compactions of an archive |
//! | [`table`] | the records of a table, in parts |

pub mod lists;
pub mod log;
pub mod table;

pub use lists::{FoundTable, Sources, read};
pub use log::CompactedLog;
pub use table::{Table, is_table};
