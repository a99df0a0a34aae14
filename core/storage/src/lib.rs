//! Where objects rest: the only way the project reads and writes an archive.
//!
//! An archive is a flat set of named objects, as in an object store: a name is a relative path with
//! `/` between its parts, an object is written whole or not at all, and the writer learns only after
//! the bytes are durable that they are. [`Storage`] is that promise; [`open_url`] and
//! [`open_backend`] choose the backend; [`fault::FaultyStorage`] breaks the promise on purpose.
//!
//! Invariants, proven by one conformance suite over all backends (`tests/it/conformance.rs`):
//!
//! * A reader sees the old object or the new one, never a part of either.
//! * When `put` or `put_new` returned `Ok`, the object survives a crash of process and machine.
//! * When they returned an error or were cancelled, the object may be there or not: the caller
//!   repeats the write or looks.
//! * Names cannot leave the archive: absolute names and `..` are refused before any I/O.
//! * No secret of a URL or of a [`pitr_proto::backup::StorageBackend`] shows up in an error or in
//!   [`Storage::uri`].

pub mod cloud;
mod durable_file;
pub mod error;
pub mod fault;
mod foreign;
#[doc(hidden)]
pub mod intercept;
mod keys;
mod local;
pub mod location;
mod memory;
mod name;
mod object_reader;
mod payload;
#[doc(hidden)]
pub mod private_files;
#[doc(hidden)]
pub mod redact;
mod shared_folder;
#[doc(hidden)]
pub mod single_writer;
mod size_limits;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

pub use error::{Cause, StorageError, StorageErrorKind, empty_if_oversized, if_exists};
pub use keys::{ArchiveKeys, SharedKeys, WriteKeys};
pub use location::{Location, backend_of_url, open_backend, open_existing_url, open_url};
pub use payload::{MAX_BUFFERED, MAX_PIECE, Payload, PayloadPart, Pieces, Segment};
pub use shared_folder::create_directory;
pub use size_limits::size_limit;

/// The answer of every storage call.
pub type Result<T> = std::result::Result<T, StorageError>;

/// A storage shared between tasks and threads.
pub type SharedStorage = Arc<dyn Storage>;

/// What a listing tells of one object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectInfo {
    /// Name relative to the root of the archive, `/` between parts, no leading `/`.
    pub path: String,
    /// Size in bytes.
    pub size: u64,
}

/// One object of a listing, and the version of its content.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectVersion {
    /// The object.
    pub object: ObjectInfo,
    /// A text that differs once the object was written again, also with the same size: in clouds the ETag and the time of
    /// the last write, in a directory the file's inode and the time of its last change. `None` = unknown.
    pub version: Option<String>,
}

/// Implements [`Storage::folders`] with a listing of all objects, for a backend that has no cheaper way.
pub async fn folders_by_listing(storage: &dyn Storage) -> Result<Vec<String>> {
    let listed = storage.list("").await?;
    let folder = |object: &ObjectInfo| Some(object.path.split_once('/')?.0.to_owned());
    let mut folders: Vec<_> = listed.iter().filter_map(folder).collect();
    folders.sort();
    folders.dedup();
    Ok(folders)
}

/// An archive's objects. All names are relative to its root; see the crate documentation for the
/// promises that hold for every backend.
///
/// No method has a default, so that a wrapper cannot hide what the inner storage can do.
#[async_trait]
pub trait Storage: Send + Sync {
    /// Writes the object, replacing one of the same name. Durable when it returns `Ok`.
    async fn put(&self, path: &str, data: Payload) -> Result<()>;

    /// Writes the object if none of that name exists, else [`StorageErrorKind::AlreadyExists`]
    /// and the old object is untouched. If the server rejects every condition, this [fails](StorageError::is_unconditional), except
    /// in an archive that has a `backup.lock` or a `backupmeta`: there, the check and the write are two steps.
    async fn put_new(&self, path: &str, data: Payload) -> Result<()>;

    /// Replaces the object if it holds exactly `expected`, else [`StorageErrorKind::AlreadyExists`] and it stays
    /// untouched: of several who try at once one succeeds. After an error that may have come behind the effect, read
    /// it. An oversized object counts as empty. A backend without such an operation, as a directory, returns [`StorageError::no_replace`].
    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()>;

    /// The whole object, unless it exceeds its [`size_limit`].
    async fn get(&self, path: &str) -> Result<Bytes>;

    /// Exactly the bytes of `range`; [`StorageErrorKind::OutOfRange`] if the object ends earlier.
    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes>;

    /// Name and size, or `None` if there is no such object.
    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>>;

    /// Every object whose name begins with `prefix` (any string, not only whole parts; empty =
    /// all), sorted by name. Unfinished writes and the files of other programs, such as `.DS_Store`, are never listed.
    /// A root that does not exist is
    /// [`StorageErrorKind::NotFound`], so that a mistyped archive is not taken for an empty one.
    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>>;

    /// The same listing with the version of each object, for readers that keep what they read. Costs no more than
    /// [`Storage::list`].
    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>>;

    /// The first objects of [`Storage::list_versions`] whose names sort behind `after`, for readers that know what lies before. Fewer
    /// than `most` are all that there are; more may be returned than asked for. Names are compared byte by byte.
    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>>;

    /// Names of the folders directly below the root, for a root that holds several archives. Clouds answer without a listing of all
    /// objects.
    async fn folders(&self) -> Result<Vec<String>>;

    /// Removes the object; it is no error if it does not exist.
    async fn delete(&self, path: &str) -> Result<()>;

    /// Where this is, without secrets: for messages and logs.
    fn uri(&self) -> String;

    /// Removes what writers left behind that died in the middle of a write, if not touched for
    /// `older_than`; returns how many. Backends that leave nothing behind have nothing to do.
    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64>;

    /// The keys that were given for the archive. The other methods always read and write the stored bytes.
    fn keys(&self) -> Option<SharedKeys>;
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
