//! Reads an archive: opens, lists, plans, fetches, verifies and truncates it.
//!
//! | module | what it does |
//! |---|---|
//! | [`open`] | what an archive says about itself, and its metas, one after the other |
//! | [`catalog`] | the record of everything besides the log that decides what can be restored |
//! | [`plan`] | metas and window → range requests; printable |
//! | [`meta_index`] | copies of many metas in one object, so that all of them take few requests |
//! | [`merge`], [`scratch`] | external sort within a memory bound, and the directory that it uses |
//! | [`fetch`] | bytes of a request, proved slice by slice |
//! | [`encryption`] | the key ring, and the keys for what is read and written |
//! | [`stored`] | whole objects, checked against their digests without a key |
//! | [`records`] | the records of some slices, whatever kind of object has them |
//! | [`sorted`] | the log once more, ordered by key: made in the background, used by plans |
//! | [`compacted`] | parts of the log that another tool sorted into tables, and then removed |
//! | [`table_file`] | reads blocks of a RocksDB table, without RocksDB |
//! | [`verify`] | checks an archive without restoring it |
//! | [`coverage`] | whether the log is complete: what its metas cover of the task's keys and time |
//! | [`seals`] | compares the counters of stores that write the log themselves with their metas, and records these |
//! | [`strays`] | objects that suggest a loss where nothing proves one |
//! | [`truncation`] | removes what no restore needs any more |
//! | [`inspect`] | lists, sums up, shows and searches |
//! | [`migrations`] | what other tools did to an archive, and what they brought into the cluster past its log |
//! | [`damage`] | what is wrong with an object |
//! | [`env`] | clock, threads, randomness and memory of the embedder |
//!
//! Everything that reads an archive begins here: a restore, the verbs that list and search, the import service. The
//! library reads no environment, prints nothing and owns no runtime.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod catalog;
pub mod compacted;
pub mod coverage;
pub mod damage;
pub mod encryption;
pub mod env;
pub mod fetch;
pub mod inspect;
pub mod merge;
pub mod meta_index;
pub mod migrations;
pub mod open;
pub mod plaintext;
pub mod plan;
pub mod records;
pub mod scratch;
pub mod seals;
pub mod sorted;
pub mod stored;
pub mod strays;
pub mod table_file;
pub mod truncation;
pub mod verify;

pub use damage::Damage;
pub use env::Env;
pub use open::{Archive, ArchiveError};
pub use plan::{Plan, PlanError, Window, plan, plan_in};
pub use verify::{VerifyReport, verify};
