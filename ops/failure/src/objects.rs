//! Finds the stored object that an error of a library is about.

use std::error::Error;

use pitr_archive::{ArchiveError, Damage};
use pitr_restore_worker::{PlanError, RestoreError};
use pitr_storage::StorageError;

/// The enums are listed too, because their transparent variants hide the inner error from [`Error::source`].
pub(crate) fn object_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a str> {
    if let Some(damage) = error.downcast_ref::<Damage>() {
        return Some(&damage.object);
    }
    if let Some(storage) = error.downcast_ref::<StorageError>() {
        return Some(&storage.path);
    }
    match (
        error.downcast_ref(),
        error.downcast_ref(),
        error.downcast_ref(),
    ) {
        (Some(ArchiveError::Damage(damage)), ..)
        | (_, Some(PlanError::Damage(damage)), _)
        | (.., Some(RestoreError::Damage(damage))) => Some(&damage.object),
        (Some(ArchiveError::Storage(storage)), ..)
        | (_, Some(PlanError::Storage(storage)), _)
        | (.., Some(RestoreError::Storage(storage))) => Some(&storage.path),
        _ => None,
    }
}
