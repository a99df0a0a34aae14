//! A fault of the archive itself: named by object, never repaired in silence.

use pitr_format::Class;
use pitr_storage::{StorageError, StorageErrorKind};

const FOREIGN: &str = "another cluster wrote it before `log start --take-over`";
const NEWER: &str = "a newer version of tikv-pitr wrote it";

/// An object of the archive is missing, cut, or does not hold what its metadata says.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{} archive: {object}: {what}; {}", self.adjective(), self.advice())]
pub struct Damage {
    /// Name of the object, relative to the archive.
    pub object: String,
    /// What is wrong.
    pub what: String,
}

impl Damage {
    /// Damage of `object`.
    pub fn new(object: impl Into<String>, what: impl ToString) -> Self {
        Damage {
            object: object.into(),
            what: what.to_string(),
        }
    }

    /// An object that a take-over had removed is back.
    pub(crate) fn foreign(object: &str) -> Self {
        Damage::new(object, FOREIGN)
    }

    /// An intact object has a form that this version cannot read. Released error types have no variant for that.
    pub(crate) fn newer(object: &str) -> Self {
        Damage::new(object, NEWER)
    }

    /// Whether the object is intact, and needs a newer version.
    pub fn is_newer(&self) -> bool {
        self.what == NEWER
    }

    fn adjective(&self) -> &'static str {
        if self.is_newer() {
            "unsupported"
        } else {
            "damaged"
        }
    }

    fn advice(&self) -> &'static str {
        if self.is_newer() {
            return "upgrade to that version";
        }
        if self.is_foreign() {
            return "delete this object";
        }
        "recover this object from a copy with `tikv-pitr archive repair -s URL --from COPY`, or restore to a time before it was written"
    }

    /// Whether the object does not belong into the archive, so that a copy of it would not help.
    pub fn is_foreign(&self) -> bool {
        self.what == FOREIGN
    }

    /// Damage does not go away.
    pub fn class(&self) -> Class {
        Class::Permanent
    }

    /// The damage behind a failed read of an object that metadata refers to; other failures are
    /// the storage's.
    pub fn from_read(object: &str, error: StorageError) -> Result<Damage, StorageError> {
        match error.kind {
            StorageErrorKind::NotFound => Ok(Damage::new(object, "the object is missing")),
            _ if error.is_oversized() => Ok(Damage::new(object, error.detail)),
            StorageErrorKind::OutOfRange => {
                let what = format!("the object is truncated: {}", error.detail);
                Ok(Damage::new(object, what))
            }
            _ => Err(error),
        }
    }
}
