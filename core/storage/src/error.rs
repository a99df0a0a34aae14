//! The one error of all storage calls: what was tried, on which object, where, why it failed and
//! what to do. Used by every crate above; the binary maps [`StorageErrorKind`] to exit codes.

use std::error::Error as StdError;
use std::io;

use bytes::Bytes;
use pitr_format::Class;

/// Why a storage call failed, as far as a caller has to tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StorageErrorKind {
    /// No such object, or the archive's root does not exist.
    #[error("not found")]
    NotFound,
    /// The backend refuses this user: mode bits, read-only file system, credentials.
    #[error("permission denied")]
    PermissionDenied,
    /// `put_new` found an object of that name.
    #[error("an object of that name exists already")]
    AlreadyExists,
    /// The URL or `StorageBackend` cannot be used.
    #[error("invalid storage configuration")]
    InvalidConfig,
    /// The name is none an archive may hold, or a directory stands where the object should.
    #[error("invalid object name")]
    InvalidPath,
    /// The object ends before the wanted range does, or exceeds its [size limit](crate::size_limit).
    #[error("the object is shorter than the wanted range")]
    OutOfRange,
    /// The device or a quota is full.
    #[error("no space left")]
    NoSpace,
    /// Anything that may go away by itself: I/O errors, timeouts, throttling.
    #[error("the storage failed")]
    Transient,
}

/// What is known about an error beyond its kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Nothing.
    #[default]
    Other,
    /// The server answered with this status, and no other cause applies.
    Http(u16),
    /// See [`StorageError::is_archived`].
    Archived,
    /// See [`StorageError::is_retained`].
    Retained,
    /// See [`StorageError::is_unconditional`].
    Unconditional,
    /// See [`StorageError::is_oversized`].
    Oversized,
    /// See [`StorageError::is_unreadable`].
    Unreadable,
    /// See [`StorageError::no_key`].
    NoKey,
    /// See [`StorageError::of_key`].
    Key,
}

/// A failed storage call. The message begins with the reason, because names of objects are long. `Clone`, so that one failure can
/// be told to several waiters.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}{detail}: cannot {action} {} in {uri}", reason(*kind, *cause), shown(path))]
pub struct StorageError {
    /// What a caller may want to tell apart.
    pub kind: StorageErrorKind,
    /// For the few callers that need more.
    pub cause: Cause,
    /// The verb: "write", "read", "list", "delete", "open".
    pub action: &'static str,
    /// The object's name, or the prefix of a listing; empty when the storage as a whole is meant.
    pub path: String,
    /// The storage, without secrets.
    pub uri: String,
    /// The backend's own words.
    pub detail: String,
}

/// Omits the kind where it would mislead. A key, for example, is not a property of the storage.
fn reason(kind: StorageErrorKind, cause: Cause) -> String {
    match cause {
        Cause::Other | Cause::Http(_) => format!("{kind}: "),
        _ => String::new(),
    }
}

fn shown(path: &str) -> &str {
    if path.is_empty() { "the storage" } else { path }
}

/// `None` if the object or the directory does not exist.
pub fn if_exists<T>(result: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// For the read of a record that is never empty, so that its reader treats an oversized or unreadable one like any other damage.
pub fn empty_if_oversized(read: Result<Bytes, StorageError>) -> Result<Bytes, StorageError> {
    match read {
        Err(error) if error.is_oversized() || error.is_unreadable() => {
            tracing::warn!("{error}");
            Ok(Bytes::new())
        }
        read => read,
    }
}

impl StorageError {
    /// The answer of [`Storage::get`](crate::Storage::get) for an object of `size` bytes that exceeds its `limit`.
    pub fn oversized(path: &str, uri: String, size: u64, limit: u64) -> Self {
        StorageError {
            kind: StorageErrorKind::OutOfRange,
            cause: Cause::Oversized,
            action: "read",
            path: path.to_owned(),
            uri,
            detail: format!(
                "the object is too large: it has {size} bytes, and the limit for its kind is {limit}; move it out of the archive, which then treats it as lost"
            ),
        }
    }

    /// The answer of [`Storage::replace`](crate::Storage::replace) where the backend has no such operation. `uri`: where the
    /// storage is.
    pub fn no_replace(path: &str, uri: String) -> Self {
        StorageError {
            kind: StorageErrorKind::InvalidConfig,
            cause: Cause::Other,
            action: "replace",
            path: path.to_owned(),
            uri,
            detail: "this storage cannot replace an object on a condition".to_owned(),
        }
    }

    /// An encrypted object was met, and the storage has no [keys](crate::Storage::keys).
    pub fn no_key(path: &str, uri: String) -> Self {
        let detail = "the archive is encrypted, and no key was specified".to_owned();
        StorageError {
            cause: Cause::NoKey,
            ..StorageError::of_key(Class::Permanent, path, uri, detail)
        }
    }

    /// A key is wrong or cannot be obtained. `class` says whether that may pass.
    pub fn of_key(class: Class, path: &str, uri: String, detail: String) -> Self {
        let kind = if class == Class::Retry {
            StorageErrorKind::Transient
        } else {
            StorageErrorKind::InvalidConfig
        };
        StorageError {
            kind,
            cause: Cause::Key,
            action: "decrypt",
            path: path.to_owned(),
            uri,
            detail,
        }
    }

    /// Whether [`StorageError::no_key`] or [`StorageError::of_key`] made it.
    pub fn is_of_key(&self) -> bool {
        matches!(self.cause, Cause::Key | Cause::NoKey)
    }

    /// Whether [`StorageError::no_key`] made it.
    pub fn is_no_key(&self) -> bool {
        self.cause == Cause::NoKey
    }

    /// What the caller can do about it.
    pub fn class(&self) -> Class {
        match self.kind {
            StorageErrorKind::NoSpace | StorageErrorKind::Transient => Class::Retry,
            StorageErrorKind::NotFound
            | StorageErrorKind::PermissionDenied
            | StorageErrorKind::AlreadyExists
            | StorageErrorKind::InvalidConfig
            | StorageErrorKind::InvalidPath
            | StorageErrorKind::OutOfRange => Class::Permanent,
        }
    }

    /// Whether this is [`StorageErrorKind::NotFound`].
    pub fn is_not_found(&self) -> bool {
        self.kind == StorageErrorKind::NotFound
    }

    /// Whether the object is there and in an archive tier, from which it has to be brought back before it can be read.
    pub fn is_archived(&self) -> bool {
        self.cause == Cause::Archived
    }

    /// Whether `put_new` wrote nothing because the server supports no condition.
    pub fn is_unconditional(&self) -> bool {
        self.cause == Cause::Unconditional
    }

    /// Whether the object exceeds its [size limit](crate::size_limit), and was not read.
    pub fn is_oversized(&self) -> bool {
        self.cause == Cause::Oversized
    }

    /// Whether reads of this object keep failing while the storage delivers others, as with a bad sector.
    pub fn is_unreadable(&self) -> bool {
        self.cause == Cause::Unreadable
    }

    /// Whether the object cannot be replaced or deleted because of a retention policy or a hold.
    pub fn is_retained(&self) -> bool {
        self.cause == Cause::Retained
    }
}

/// Builds errors of one storage call: the parts that are known before anything fails.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) action: &'static str,
    pub(crate) path: &'a str,
    pub(crate) uri: &'a str,
}

impl<'a> Context<'a> {
    /// For errors that are about the storage as a whole, before it is used.
    pub(crate) fn open(uri: &'a str) -> Self {
        Context {
            action: "open",
            path: "",
            uri,
        }
    }

    pub(crate) fn fail(self, kind: StorageErrorKind, detail: impl ToString) -> StorageError {
        StorageError {
            kind,
            cause: Cause::Other,
            action: self.action,
            path: self.path.to_owned(),
            uri: self.uri.to_owned(),
            detail: detail.to_string(),
        }
    }

    pub(crate) fn io(self, error: &io::Error) -> StorageError {
        self.fail(self.kind_of_io(error.kind()), error)
    }

    pub(crate) fn object_store(self, error: &object_store::Error) -> StorageError {
        use object_store::Error as E;
        let kind = match error {
            E::NotFound { .. } => Some(StorageErrorKind::NotFound),
            // A 409 or 412 of any cause. Only a write can find that something exists already.
            E::AlreadyExists { .. } | E::Precondition { .. } if !self.is_write() => {
                Some(StorageErrorKind::Transient)
            }
            E::AlreadyExists { .. } | E::Precondition { .. } => {
                Some(StorageErrorKind::AlreadyExists)
            }
            E::InvalidPath { .. } => Some(StorageErrorKind::InvalidPath),
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => {
                Some(StorageErrorKind::PermissionDenied)
            }
            other => find_cause::<io::Error>(other).map(|cause| self.kind_of_io(cause.kind())),
        };
        #[cfg(feature = "cloud")]
        return self.cloud(error, kind);
        #[cfg(not(feature = "cloud"))]
        self.fail(
            kind.unwrap_or(StorageErrorKind::Transient),
            with_causes(error),
        )
    }

    fn is_write(self) -> bool {
        matches!(self.action, "write" | "replace")
    }

    fn kind_of_io(self, kind: io::ErrorKind) -> StorageErrorKind {
        use io::ErrorKind as K;
        match kind {
            K::NotFound => StorageErrorKind::NotFound,
            K::PermissionDenied | K::ReadOnlyFilesystem => StorageErrorKind::PermissionDenied,
            K::AlreadyExists => StorageErrorKind::AlreadyExists,
            K::StorageFull | K::QuotaExceeded | K::FileTooLarge => StorageErrorKind::NoSpace,
            // Rust 1.86 has no stable name for this kind.
            _ if kind == rustix::io::Errno::NAMETOOLONG.kind() => StorageErrorKind::InvalidPath,
            K::Unsupported => StorageErrorKind::InvalidConfig,
            // A name of which a part is a plain file, or that is itself a directory: no object of
            // that name exists, and none can be written.
            K::NotADirectory | K::IsADirectory if self.action == "read" => {
                StorageErrorKind::NotFound
            }
            // A plain file stands where the storage or one of its folders should be: whoever runs this can move it.
            K::NotADirectory if self.is_write() => StorageErrorKind::InvalidConfig,
            K::NotADirectory | K::IsADirectory | K::DirectoryNotEmpty => {
                StorageErrorKind::InvalidPath
            }
            _ => StorageErrorKind::Transient,
        }
    }
}

/// The error and its causes, outermost first.
pub(crate) fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// `object_store` wraps the answer of the operating system or the network several times.
pub(crate) fn find_cause<'a, E: StdError + 'static>(
    error: &'a (dyn StdError + 'static),
) -> Option<&'a E> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

pub(crate) fn with_causes(error: &(dyn StdError + 'static)) -> String {
    let mut text = error.to_string();
    for cause in causes(error).skip(1) {
        let words = cause.to_string();
        // Many messages quote their cause already.
        if !text.contains(&words) {
            text.push_str(": ");
            text.push_str(&words);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Context<'_> = Context {
        action: "write",
        path: "v1/a.log",
        uri: "local:///archive",
    };

    #[test]
    fn the_message_names_the_cause_the_object_and_the_place() {
        let error = WRITE.io(&io::Error::from_raw_os_error(13));
        assert_eq!(
            error.to_string(),
            "permission denied: Permission denied (os error 13): cannot write v1/a.log in local:///archive"
        );
        assert_eq!(error.class(), Class::Permanent);
    }

    #[test]
    fn refusals_of_the_operating_system_are_permission_denied() {
        // EPERM, EACCES, EROFS
        for code in [1, 13, 30] {
            let error = WRITE.io(&io::Error::from_raw_os_error(code));
            assert_eq!(
                error.kind,
                StorageErrorKind::PermissionDenied,
                "errno {code}"
            );
        }
    }

    #[test]
    fn a_full_disk_and_an_io_error_may_be_repeated() {
        // ENOSPC, EDQUOT, EIO, ETIMEDOUT
        for code in [28, 122, 5, 110] {
            let error = WRITE.io(&io::Error::from_raw_os_error(code));
            assert_eq!(error.class(), Class::Retry, "errno {code}");
        }
    }

    #[test]
    fn the_operating_systems_answer_is_found_below_the_wrappers() {
        let wrapped = object_store::Error::Generic {
            store: "LocalFileSystem",
            source: Box::new(object_store::Error::Generic {
                store: "inner",
                source: Box::new(io::Error::from_raw_os_error(30)),
            }),
        };
        let error = WRITE.object_store(&wrapped);
        assert_eq!(error.kind, StorageErrorKind::PermissionDenied);
        assert!(error.detail.contains("os error 30"), "{}", error.detail);
    }
}
