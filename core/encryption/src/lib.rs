//! The keys of encrypted archives, in the forms of TiKV and BR.
//!
//! ```text
//! master key ──► wrapping key ──┬─► data key of the archive ──► snapshot files      (wrapped in the key ring)
//! (file, KMS)                   └─► data key of a writer ─────► slices              (wrapped in each slice's metadata)
//! ```
//!
//! A file is its own wrapping key; a KMS generates one for each writer. A plain data key replaces all of this and encrypts everything.
//!
//! Each key of the ring opens every slice: the ring wraps the data key of a writer for all of them, or [stores its wrapping key](sharing).
//!
//! [`Keys::open`] attaches keys to a storage. Nothing is read or requested until something encrypted is met.

mod archive_keys;
mod error;
mod keyed_storage;
mod keys;
mod master_key;
mod rings;
#[doc(hidden)]
pub mod rotation;
#[cfg(test)]
mod rotation_tests;
#[doc(hidden)]
pub mod sharing;
mod slice_walk;
mod wrapping_key;

pub use error::KeyError;
pub use keys::{Keys, read_data_key};
pub use master_key::MasterKey;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
