//! A fault of the archive itself: named by object, never repaired in silence.

use pitr_format::Class;
use pitr_storage::{StorageError, StorageErrorKind};

/// Why an object cannot be used, which decides what helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DamageKind {
    /// It is missing, cut or changed. A copy of it helps.
    Corrupt,
    /// It does not belong into the archive: a take-over had removed it, and it is back.
    Foreign,
    /// It is intact, and has a form that only a newer version reads.
    Newer,
    /// The storage delivers other objects, but not this one: it has a bad sector, or is in an archive tier.
    Unreadable,
}

/// An object of the archive is missing, cut, or does not hold what its metadata says.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{} archive: {object}: {what}; {}", self.adjective(), self.advice())]
#[non_exhaustive]
pub struct Damage {
    /// Name of the object, relative to the archive.
    pub object: String,
    /// What is wrong.
    pub what: String,
    /// Why the object cannot be used.
    pub kind: DamageKind,
}

impl Damage {
    /// Damage of `object`.
    pub fn new(object: impl Into<String>, what: impl ToString) -> Self {
        Damage {
            object: object.into(),
            what: what.to_string(),
            kind: DamageKind::Corrupt,
        }
    }

    pub(crate) fn foreign(object: &str) -> Self {
        Damage {
            kind: DamageKind::Foreign,
            ..Damage::new(
                object,
                "another cluster wrote it before `log start --take-over`",
            )
        }
    }

    pub(crate) fn newer(object: &str) -> Self {
        Damage {
            kind: DamageKind::Newer,
            ..Damage::new(object, "a newer version of tikv-pitr wrote it")
        }
    }

    /// The object that a failed read names, which the storage keeps refusing.
    pub fn unreadable(error: &StorageError) -> Self {
        Damage {
            kind: DamageKind::Unreadable,
            ..Damage::new(
                &error.path,
                format!("the object cannot be read: {}", error.detail),
            )
        }
    }

    /// Whether the object is intact, and needs a newer version.
    pub fn is_newer(&self) -> bool {
        self.kind == DamageKind::Newer
    }

    /// Whether the object does not belong into the archive, so that a copy of it would not help.
    pub fn is_foreign(&self) -> bool {
        self.kind == DamageKind::Foreign
    }

    fn adjective(&self) -> &'static str {
        match self.kind {
            DamageKind::Corrupt | DamageKind::Foreign | DamageKind::Unreadable => "damaged",
            DamageKind::Newer => "unsupported",
        }
    }

    fn advice(&self) -> &'static str {
        match self.kind {
            DamageKind::Corrupt | DamageKind::Unreadable => {
                "recover this object from a copy with `tikv-pitr archive repair -s URL --from COPY`, or restore to a time before it was written"
            }
            DamageKind::Foreign => "delete this object",
            DamageKind::Newer => "upgrade to that version",
        }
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
            _ if error.is_unreadable() => Ok(Damage::unreadable(&error)),
            _ if error.is_oversized() => Ok(Damage::new(object, error.detail)),
            StorageErrorKind::OutOfRange => {
                let what = format!("the object is truncated: {}", error.detail);
                Ok(Damage::new(object, what))
            }
            _ => Err(error),
        }
    }
}
