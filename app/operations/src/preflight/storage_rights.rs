//! What a storage allows, tried on one small object.
//!
//! * Whether it keeps two writers apart. `backup.lock` is written only if there is none (`archive::claim`); a storage that
//!   ignores that condition lets two tasks begin one archive, and their logs mix. So the object is written again and again
//!   under that condition: the second write has to fail. One that was left behind, because it could not be deleted, gives
//!   the answer at once and harms nobody.
//! * Whether it lets objects be replaced, as each flush does with the checkpoint of its store. A retention policy of a
//!   bucket forbids that, and would end the log at its second flush.
//! * Whether objects can be deleted.

use pitr_failure::{Code, Failure};
use pitr_format::object_name::LOCK_PROBE;
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind};

use super::{DELETABLE_OBJECTS, REPLACEABLE_OBJECTS, Requirement, SEPARATE_WRITERS};

const TEXT: &str = "tikv-pitr asked whether this storage writes an object only if there is none. Delete it at will.\n";

/// Writes under the condition. Somebody else may ask at the same time and delete what this one wrote, so one refusal
/// proves more than a write that succeeds.
const WRITES: usize = 4;

/// What may be done in a storage.
#[derive(Clone, Debug)]
pub struct Rights {
    /// The storage, without secrets.
    uri: String,
    /// It writes an object only if there is none, when asked to.
    keeps_writers_apart: bool,
    /// Why objects cannot be replaced; `None` if they can.
    overwrite_refused: Option<StorageError>,
    /// Objects can be deleted.
    deletes: bool,
}

impl Rights {
    /// What a log needs of its storage, and whether it is there.
    pub fn requirements(&self) -> [(&'static Requirement, Result<(), Failure>); 3] {
        [
            (&REPLACEABLE_OBJECTS, self.check_overwrites()),
            (&SEPARATE_WRITERS, self.check_writers()),
            (&DELETABLE_OBJECTS, self.check_deletes()),
        ]
    }

    /// Fails if no log can be written there.
    pub fn check_overwrites(&self) -> Result<(), Failure> {
        match &self.overwrite_refused {
            None => Ok(()),
            Some(error) => Err(Failure::from_error(Code::OverwriteForbidden, error).at(&error.uri)),
        }
    }

    fn check_writers(&self) -> Result<(), Failure> {
        if self.keeps_writers_apart {
            return Ok(());
        }
        let what = "the storage ignores conditional writes and replaces existing objects, so it cannot keep two tasks apart";
        Err(Failure::new(Code::NoExclusiveWrites, what).at(&self.uri))
    }

    fn check_deletes(&self) -> Result<(), Failure> {
        if self.deletes {
            return Ok(());
        }
        let what = "nothing can be deleted in the storage";
        let action = "allow deleting objects under the prefix: `--retention`, `log truncate` and `release` fail without that, so the archive \
                      keeps growing";
        Err(Failure::new(Code::StorageDenied, what)
            .at(&self.uri)
            .effect("the log can be written, but nothing expires")
            .action(action))
    }
}

/// Tries it.
pub async fn rights(storage: &SharedStorage) -> Result<Rights, StorageError> {
    let mut keeps_writers_apart = false;
    let mut is_new = false;
    for _ in 0..WRITES {
        match storage.put_new(LOCK_PROBE, TEXT.into()).await {
            Ok(()) => is_new = true,
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => {
                keeps_writers_apart = true;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    let overwrite_refused = try_overwrite(storage, is_new).await?;
    let deleted = storage.delete(LOCK_PROBE).await;
    if let Err(error) = &deleted {
        tracing::debug!(%error, "{LOCK_PROBE} stays");
    }
    Ok(Rights {
        uri: storage.uri(),
        keeps_writers_apart,
        overwrite_refused,
        deletes: deleted.is_ok(),
    })
}

/// Replaces the object. One that was left behind may be so old that its retention is over, so that replacing it says
/// nothing about those that a log replaces after minutes: then it is replaced once more.
async fn try_overwrite(
    storage: &SharedStorage,
    is_new: bool,
) -> Result<Option<StorageError>, StorageError> {
    let times = if is_new { 1 } else { 2 };
    for _ in 0..times {
        match storage.put(LOCK_PROBE, TEXT.into()).await {
            Ok(()) => {}
            Err(error) if error.kind == StorageErrorKind::PermissionDenied => {
                return Ok(Some(error));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use pitr_storage::{CloudOptions, Location};

    use super::*;

    #[tokio::test]
    async fn a_probe_that_was_left_behind_answers_too_and_none_is_left() {
        let storage = Location::parse("memory://").unwrap();
        let storage = storage.open(&CloudOptions::default()).unwrap();
        for _ in 0..2 {
            let rights = rights(&storage).await.unwrap();
            assert!(rights.keeps_writers_apart && rights.deletes);
            assert_eq!(rights.check_overwrites(), Ok(()));
            assert_eq!(storage.head(LOCK_PROBE).await.unwrap(), None);
            storage.put(LOCK_PROBE, TEXT.into()).await.unwrap();
        }
    }
}
