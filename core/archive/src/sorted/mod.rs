//! Sorted parts of the log: its records once more, ordered by key, in few large objects
//! ([`pitr_format::sorted_part`]).
//!
//! A restore reads for each partition of the keys what every flush has of it. After a month these are thousands of small
//! pieces; of sorted parts it reads some large ones. They are an index: the log stays as it is, and each reader takes a part only if
//! it still fits the log.
//!
//! | module | what it does |
//! |---|---|
//! | [`parts`] | finds the parts that fit the log, and those that are of no use any more |
//! | [`write`](mod@write) | makes a new part |
//! | [`recover`](mod@recover) | reads the log in place of a part that is damaged |
//! | [`pace`] | keeps the work within limits |

pub mod pace;
mod part_file;
pub mod parts;
mod records;
pub mod recover;
mod request;
mod segment;
mod store_metas;
pub mod write;

pub use parts::remove_useless;
pub use recover::recover;
pub use segment::Unsorted;
pub use store_metas::StoreMetas;
pub use write::{SortError, SortRequest, SortedReport, sort_next};
