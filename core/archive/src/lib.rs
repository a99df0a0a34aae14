//! Reads an archive: opens, lists, plans, fetches, verifies and truncates it.
//!
//! The modules are layers: each imports only from those before it in this table. The files of a module do not import each other in a
//! cycle either.
//!
//! | module | what it does |
//! |---|---|
//! | [`damage`] | what is wrong with an object |
//! | [`verdict`] | decides which points in time are exact, unproven, inexact or refused; no I/O |
//! | `error` | the errors that most modules share |
//! | [`scratch`] | a temporary directory |
//! | [`packed_list`] | long listings, compressed in memory |
//! | [`merge`] | external sort within a memory bound |
//! | `slices` | slices of log objects, and the range requests that read them |
//! | [`fetch`] | bytes of a request, proved slice by slice |
//! | [`pieces`] | a large slice, fetched in parts |
//! | [`stored`] | whole objects, checked against their digests without a key |
//! | [`table_file`] | reads blocks of a RocksDB table, without RocksDB |
//! | `upgrade` | reads what earlier formats stored, and deletes it after the migration |
//! | [`catalog`] | the record of everything besides the log that decides what can be restored |
//! | [`encryption`] | the key ring, and the keys for what is read and written |
//! | [`migrations`] | what other tools did to an archive, and what they brought into the cluster past its log |
//! | [`compacted`] | parts of the log that another tool sorted into tables, and then removed |
//! | [`open`] | what an archive says about itself, and its metas, one after the other |
//! | [`plaintext`] | finds slices that are not encrypted |
//! | [`strays`] | objects that suggest a loss where nothing proves one |
//! | [`meta_index`] | copies of many metas in one object, so that all of them take few requests |
//! | [`seals`] | compares the counters of stores that write the log themselves with their metas, and records these |
//! | [`truncation`] | removes what no restore needs any more |
//! | [`sorted`] | the log once more, ordered by key: made in the background, used by plans |
//! | [`records`] | the records of some slices, whatever kind of object has them |
//! | [`coverage`] | whether the log is complete: what its metas cover of the task's keys and time |
//! | [`states`] | reads the index of the long-term states |
//! | [`snapshots`] | finds the snapshots, and checks their metadata |
//! | [`inventory`] | loads the facts for the verdict, and chooses the snapshot of a restore |
//! | [`plan`](mod@plan) | metas and window → range requests; printable |
//! | [`lineage`] | whether two archives, or an archive and its reader or writer, have the same history |
//! | [`verify`](mod@verify) | checks an archive without restoring it |
//! | [`layout`] | the table of all stored objects |
//! | [`inspect`] | lists, sums up, shows and searches |
//!
//! Everything that reads an archive begins here: a restore, the verbs that list and search, the import service. The
//! library reads no environment, prints nothing and owns no runtime.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

#[doc(hidden)]
pub mod catalog;
#[doc(hidden)]
pub mod compacted;
pub mod coverage;
pub mod damage;
#[doc(hidden)]
pub mod encryption;
mod error;
#[doc(hidden)]
pub mod fetch;
#[doc(hidden)]
pub mod inspect;
pub mod inventory;
#[doc(hidden)]
pub mod layout;
#[doc(hidden)]
pub mod lineage;
#[doc(hidden)]
pub mod merge;
#[doc(hidden)]
pub mod meta_index;
#[doc(hidden)]
pub mod migrations;
pub mod open;
#[doc(hidden)]
pub mod packed_list;
#[doc(hidden)]
pub mod pieces;
#[doc(hidden)]
pub mod plaintext;
pub mod plan;
#[doc(hidden)]
pub mod records;
#[doc(hidden)]
pub mod scratch;
#[doc(hidden)]
pub mod seals;
mod slices;
#[doc(hidden)]
pub mod snapshots;
#[doc(hidden)]
pub mod sorted;
#[doc(hidden)]
pub mod states;
#[doc(hidden)]
pub mod stored;
#[doc(hidden)]
pub mod strays;
#[doc(hidden)]
pub mod table_file;
#[doc(hidden)]
pub mod truncation;
mod upgrade;
pub mod verdict;
pub mod verify;

pub use damage::{Damage, DamageKind};
pub use open::{Archive, ArchiveError};
pub use pitr_env::Env;
pub use plan::{Plan, PlanError, Window, plan};
pub use verify::{VerifyReport, verify};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
