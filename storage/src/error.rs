//! The one error of all storage calls: what was tried, on which object, where, why it failed and
//! what to do. Used by every crate above; the binary maps [`StorageErrorKind`] to exit codes.

use std::error::Error as StdError;
use std::io;

use bytes::Bytes;
use pitr_format::Class;

use crate::refusal::{self, ARCHIVED, RETAINED};

/// Why a storage call failed, as far as a caller has to tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StorageErrorKind {
    /// No such object, or the archive's root does not exist.
    #[error("not found")]
    NotFound,
    /// The backend refuses this user: mode bits, read-only file system, credentials.
    #[error(
        "permission denied (check the credentials, or the owner, mode and mount of the storage)"
    )]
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
    #[error("no space left (free some or raise the quota; the write is repeated)")]
    NoSpace,
    /// Anything that may go away by itself: I/O errors, timeouts, throttling.
    #[error("the storage failed (the call may be repeated)")]
    Transient,
}

/// A failed storage call. The message begins with the reason, because names of objects are long. `Clone`, so that one failure can
/// be told to several waiters.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}{detail}: cannot {action} {} in {uri}", reason(*kind, action, detail), shown(path))]
pub struct StorageError {
    /// What a caller may want to tell apart.
    pub kind: StorageErrorKind,
    /// The verb: "write", "read", "list", "delete", "open".
    pub action: &'static str,
    /// The object's name, or the prefix of a listing; empty when the storage as a whole is meant.
    pub path: String,
    /// The storage, without secrets.
    pub uri: String,
    /// The backend's own words.
    pub detail: String,
}

/// The action of errors that are about a key.
const DECRYPT: &str = "decrypt";
const NO_KEY: &str = "the archive is encrypted, and no key was specified";

/// The detail of [`StorageError::is_unconditional`].
pub(crate) const UNCONDITIONAL: &str =
    "the storage rejects conditional writes, as Alibaba OSS does in a bucket with versioning";
/// How the detail of [`StorageError::is_oversized`] begins.
const OVERSIZED: &str = "the object is too large";

/// Omits the kind where it would mislead. A key, for example, is not a property of the storage.
fn reason(kind: StorageErrorKind, action: &str, detail: &str) -> String {
    if action == DECRYPT || detail == UNCONDITIONAL || detail.starts_with(OVERSIZED) {
        String::new()
    } else {
        format!("{kind}: ")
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

/// For the read of a record that is never empty, so that its reader treats an oversized one like any other damage.
pub fn empty_if_oversized(read: Result<Bytes, StorageError>) -> Result<Bytes, StorageError> {
    match read {
        Err(error) if error.is_oversized() => {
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
            action: "read",
            path: path.to_owned(),
            uri,
            detail: format!(
                "{OVERSIZED}: it has {size} bytes, and the limit for its kind is {limit}; move it out of the archive, which then treats it as lost"
            ),
        }
    }

    /// The answer of [`Storage::replace`](crate::Storage::replace) where the backend has no such operation. `uri`: where the
    /// storage is.
    pub fn no_replace(path: &str, uri: String) -> Self {
        StorageError {
            kind: StorageErrorKind::InvalidConfig,
            action: "replace",
            path: path.to_owned(),
            uri,
            detail: "this storage cannot replace an object on a condition".to_owned(),
        }
    }

    /// An encrypted object was met, and the storage has no [keys](crate::Storage::keys).
    pub fn no_key(path: &str, uri: String) -> Self {
        StorageError::of_key(Class::Permanent, path, uri, NO_KEY.to_owned())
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
            action: DECRYPT,
            path: path.to_owned(),
            uri,
            detail,
        }
    }

    /// Whether [`StorageError::no_key`] or [`StorageError::of_key`] made it.
    pub fn is_of_key(&self) -> bool {
        self.action == DECRYPT
    }

    /// Whether [`StorageError::no_key`] made it.
    pub fn is_no_key(&self) -> bool {
        self.is_of_key() && self.detail == NO_KEY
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
        self.detail.starts_with(ARCHIVED)
    }

    /// Whether `put_new` wrote nothing because the server supports no condition.
    pub fn is_unconditional(&self) -> bool {
        self.detail == UNCONDITIONAL
    }

    /// Whether the object exceeds its [size limit](crate::size_limit), and was not read.
    pub fn is_oversized(&self) -> bool {
        self.detail.starts_with(OVERSIZED)
    }

    /// Whether the object cannot be replaced or deleted because of a retention policy or a hold.
    pub fn is_retained(&self) -> bool {
        self.detail.starts_with(RETAINED)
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
        let text = with_causes(error);
        let text = without_request(&text).to_owned();
        if let Some(known) = refusal::find(&text) {
            return match known.explanation {
                "" => self.fail(known.kind, text),
                explanation => self.fail(known.kind, format!("{explanation}: {text}")),
            };
        }
        let kind = match error {
            E::NotFound { .. } => StorageErrorKind::NotFound,
            // A 409 or 412 of any cause. Only a write can find that something exists already.
            E::AlreadyExists { .. } | E::Precondition { .. } if !self.is_write() => {
                StorageErrorKind::Transient
            }
            E::AlreadyExists { .. } | E::Precondition { .. } => StorageErrorKind::AlreadyExists,
            E::InvalidPath { .. } => StorageErrorKind::InvalidPath,
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => {
                StorageErrorKind::PermissionDenied
            }
            other => match find_cause::<io::Error>(other) {
                Some(cause) => self.kind_of_io(cause.kind()),
                None => kind_of_answer(&text),
            },
        };
        self.fail(kind, text)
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

/// What a server's answer means where `object_store` has no kind of its own for it, as for listings:
/// only the text has the status. What is not known here may go away by itself.
fn kind_of_answer(text: &str) -> StorageErrorKind {
    const STATUS: &str = "status code: ";
    if text.contains("incorrectly configured region") {
        return StorageErrorKind::InvalidConfig;
    }
    let status = text.split_once(STATUS).and_then(|(_, rest)| rest.get(..3));
    // What became of one deletion in Azure's answer to a batch; the object's name stands before it.
    let in_batch = || {
        text.rsplit_once("(code: ")
            .and_then(|(_, rest)| rest.get(..3))
    };
    let status = status.or_else(in_batch);
    match status {
        Some("401" | "403") => StorageErrorKind::PermissionDenied,
        // S3 answers so to keys that have expired.
        Some("400") if text.contains("ExpiredToken") || text.contains("InvalidToken") => {
            StorageErrorKind::PermissionDenied
        }
        Some("404") => StorageErrorKind::NotFound,
        Some("507") => StorageErrorKind::NoSpace,
        Some("501") => StorageErrorKind::InvalidConfig,
        _ => StorageErrorKind::Transient,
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

/// The words of `object_store` without the request, whose URL repeats the name of the object.
fn without_request(text: &str) -> &str {
    let request = text.find("Error performing ");
    let answer = request.and_then(|at| text[at..].split_once(" - "));
    answer.map_or(text, |(_, answer)| answer)
}

fn with_causes(error: &(dyn StdError + 'static)) -> String {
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
    fn the_message_names_object_place_cause_and_remedy() {
        let error = WRITE.io(&io::Error::from_raw_os_error(13));
        assert_eq!(
            error.to_string(),
            "permission denied (check the credentials, or the owner, mode and mount of the storage): \
             Permission denied (os error 13): cannot write v1/a.log in local:///archive"
        );
        assert_eq!(error.class(), Class::Permanent);
    }

    #[test]
    fn the_reason_stands_before_the_request_and_the_name() {
        let text = "Generic S3 error: Error performing PUT http://h:1/b/v1/a.log in 2.1s - HTTP error: no answer within 2s";
        assert_eq!(without_request(text), "HTTP error: no answer within 2s");
        assert_eq!(without_request("a - b"), "a - b");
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
    fn the_status_of_an_answer_tells_what_can_be_done() {
        use StorageErrorKind as K;
        for (text, kind) in [
            ("non-2xx status code: 403 Forbidden: x", K::PermissionDenied),
            (
                "status code: 400 Bad Request: <Code>ExpiredToken",
                K::PermissionDenied,
            ),
            (
                "status code: 400 Bad Request: <Code>RequestTimeout",
                K::Transient,
            ),
            ("status code: 404 Not Found", K::NotFound),
            ("status code: 501 Not Implemented", K::InvalidConfig),
            ("status code: 503 Slow Down", K::Transient),
            ("status code: 4", K::Transient),
            (
                "failed for key a (code: 503): Forbidden (code: 403)",
                K::PermissionDenied,
            ),
            ("failed for key a: Busy (code: 503)", K::Transient),
            ("connection reset", K::Transient),
            (
                "redirect, an incorrectly configured region",
                K::InvalidConfig,
            ),
        ] {
            assert_eq!(kind_of_answer(text), kind, "{text}");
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
