//! Gives the errors of storages, archives and keys their codes.

use std::error::Error;

use pitr_archive::ArchiveError;
use pitr_archive::fetch::FetchError;
use pitr_archive::verify::VerifyError;
use pitr_encryption::KeyError;
use pitr_format::Class;
use pitr_storage::{StorageError, StorageErrorKind};

use crate::{Code, Failure, code_of};

/// The code that a storage error means.
pub fn code_of_storage(error: &StorageError) -> Code {
    if error.is_archived() {
        return Code::ObjectArchived;
    }
    if error.is_retained() {
        return Code::OverwriteForbidden;
    }
    match error.kind {
        _ if error.is_unconditional() => Code::NoExclusiveWrites,
        _ if error.cause == pitr_storage::Cause::Http(413) => Code::StorageUnsuitable,
        _ if error.is_no_key() => Code::UnsupportedArchive,
        StorageErrorKind::InvalidConfig if error.is_of_key() => Code::BadKeyFile,
        StorageErrorKind::NotFound => Code::ObjectNotFound,
        StorageErrorKind::PermissionDenied => Code::StorageDenied,
        StorageErrorKind::AlreadyExists => Code::ObjectExists,
        StorageErrorKind::InvalidConfig => Code::BadStorageUrl,
        StorageErrorKind::OutOfRange => Code::ArchiveDamaged,
        StorageErrorKind::InvalidPath => Code::Internal,
        StorageErrorKind::NoSpace => Code::StorageFull,
        StorageErrorKind::Transient => Code::StorageUnreachable,
        _ => code_of(error.class()),
    }
}

/// The code of an error that may come from a storage, however deep: a refused credential is no fault
/// of ours because a flush met it.
pub fn code_of_cause(error: &(dyn Error + 'static), class: Class) -> Code {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(storage) = error.downcast_ref::<StorageError>() {
            return code_of_storage(storage);
        }
        next = error.source();
    }
    code_of(class)
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Storage(error) => error.into(),
            KeyError::Damage(damage) => FetchError::Damage(damage).into(),
            _ if error.class() == Class::Retry => {
                Failure::from_error(Code::StorageUnreachable, &error)
                    .action("check that the KMS is reachable, and try again")
            }
            _ => Failure::from_error(Code::BadKeyFile, &error),
        }
    }
}

impl From<FetchError> for Failure {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Storage(error) => error.into(),
            FetchError::Damage(damage) => Failure::new(Code::ArchiveDamaged, damage.what)
                .at(&damage.object)
                .of_object(damage.object),
        }
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Failure::from_error(code_of_storage(&error), &error).at(error.uri.clone())
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        let code = match &error {
            ArchiveError::NotALog { .. } => Code::NotALog,
            ArchiveError::Damage(damage) if damage.is_newer() => Code::NewerArchive,
            ArchiveError::Damage(_) => Code::ArchiveDamaged,
            ArchiveError::Storage(error) => code_of_storage(error),
            other => code_of(other.class()),
        };
        Failure::from_error(code, &error)
    }
}

impl From<VerifyError> for Failure {
    fn from(error: VerifyError) -> Self {
        match error {
            VerifyError::Storage(error) => error.into(),
            _ => Failure::from_error(Code::Internal, &error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Exit;

    #[test]
    fn a_storage_that_refuses_us_is_an_authorisation_failure() {
        let exit = |kind| {
            code_of_storage(&StorageError {
                kind,
                cause: pitr_storage::Cause::Other,
                action: "read",
                path: String::new(),
                uri: String::new(),
                detail: String::new(),
            })
            .exit()
        };
        assert_eq!(exit(StorageErrorKind::PermissionDenied), Exit::Auth);
        assert_eq!(exit(StorageErrorKind::Transient), Exit::TryAgain);
    }
}
