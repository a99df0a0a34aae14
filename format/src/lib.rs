//! Bytes to types and back: no I/O, no async, no clock. One file per persisted record.
//!
//! Everything here is a pure function of its input. Decoders are bounds-checked, never panic and
//! cap what they allocate, because their input comes from object storage and from the network.

pub mod backup_meta;
pub mod batch;
pub mod catalog;
pub mod chain;
pub mod checkpoint_ts;
pub mod cipher;
pub mod claim;
pub mod class;
pub mod compress;
pub mod difference;
pub mod digest;
pub mod file_digests;
pub mod frame;
pub mod frontier;
pub mod ingested;
pub mod ingested_ssts;
pub mod key;
pub mod key_ring;
pub mod key_version;
pub mod kv;
pub mod lock;
pub mod meta;
pub mod meta_index;
pub mod migration;
pub mod object_name;
pub mod pd_value;
pub mod place;
pub mod r_keys;
pub mod range;
pub mod record;
pub mod seal;
mod sealed;
pub mod sha256;
pub mod slice;
pub mod snapshot_files;
pub mod snapshot_meta;
pub mod sorted_part;
pub mod start_probe;
pub mod stored_check;
pub mod table;
pub mod table_blocklist;
pub mod text;
pub mod tidb_keys;
pub mod truncate_safepoint;
pub mod ts;
pub mod varint;
pub mod visibility;
pub mod write_cf;

pub use batch::{RecordBatch, RecordRef};
pub use class::Class;
pub use key::{EncodedKey, KeyError, VersionedKey};
pub use kv::{Cf, KvRecord, OpKind};
pub use range::EncodedRange;
pub use ts::Ts;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
