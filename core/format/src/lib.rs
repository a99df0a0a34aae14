//! Bytes to types and back: no I/O, no async, no clock. One file per persisted record.
//!
//! Everything here is a pure function of its input. Decoders are bounds-checked, never panic and
//! cap what they allocate, because their input comes from object storage and from the network.

pub mod backup_meta;
pub mod batch;
#[doc(hidden)]
pub mod catalog;
#[doc(hidden)]
pub mod chain;
pub mod checkpoint_ts;
pub mod cipher;
#[doc(hidden)]
pub mod claim;
pub mod class;
pub mod compress;
pub mod digest;
#[doc(hidden)]
pub mod file_digests;
#[doc(hidden)]
pub mod finding;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod frontier;
#[doc(hidden)]
pub mod ingested;
#[doc(hidden)]
pub mod ingested_ssts;
pub mod key;
#[doc(hidden)]
pub mod key_ring;
#[doc(hidden)]
pub mod key_version;
pub mod kv;
pub mod lock;
pub mod meta;
#[doc(hidden)]
pub mod meta_index;
#[doc(hidden)]
pub mod migration;
pub mod object_name;
#[doc(hidden)]
pub mod pd_value;
#[doc(hidden)]
pub mod place;
#[doc(hidden)]
pub mod r_keys;
pub mod range;
pub mod record;
#[doc(hidden)]
pub mod redact;
#[doc(hidden)]
pub mod seal;
mod sealed;
#[doc(hidden)]
pub mod sha256;
#[doc(hidden)]
pub mod slice;
#[doc(hidden)]
pub mod snapshot_files;
#[doc(hidden)]
pub mod snapshot_meta;
#[doc(hidden)]
pub mod sorted_part;
pub mod start_probe;
#[doc(hidden)]
pub mod stored_check;
#[doc(hidden)]
pub mod table;
#[doc(hidden)]
pub mod table_blocklist;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod tidb_keys;
#[doc(hidden)]
pub mod truncate_safepoint;
pub mod ts;
#[doc(hidden)]
pub mod varint;
#[doc(hidden)]
pub mod visibility;
pub mod write_cf;

pub use batch::{RecordBatch, RecordRef};
pub use class::Class;
pub use key::{EncodedKey, KeyError, VersionedKey};
pub use kv::{Cf, KvRecord, OpKind};
pub use range::{EncodedRange, RawRange};
pub use ts::Ts;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
