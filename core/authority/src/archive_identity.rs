//! Whether a storage is the archive of this cluster, and whether it is there at all: a directory whose disk is not mounted looks
//! like an empty one, and a log that is written into it would be split.

use pitr_archive::ArchiveError;
use pitr_archive::open::start_of_lost_head;
use pitr_env::SystemClock;
use pitr_format::{backup_meta, object_name};
use pitr_storage::{SharedStorage, empty_if_oversized};

use crate::claim::object;
use crate::error::AuthorityError;

/// Reads which cluster the archive belongs to. The catalog stands in for a damaged `backupmeta`.
pub async fn cluster_of(storage: &SharedStorage) -> Result<u64, AuthorityError> {
    match empty_if_oversized(storage.get(object_name::BACKUP_META).await) {
        Ok(bytes) => match (
            cluster_of_lost_head(storage).await?,
            backup_meta::decode(&bytes),
        ) {
            (Some(cluster_id), _) => Ok(cluster_id),
            (None, Ok(meta)) => Ok(meta.cluster_id),
            (None, Err(error)) => Err(AuthorityError::Head {
                place: format!("{} in {}", object_name::BACKUP_META, storage.uri()),
                error,
            }),
        },
        // It is as old as the log. The claim says the same and is renewed all the time.
        Err(error) if error.is_archived() => match object::read(storage).await? {
            Some(standing) => Ok(standing.claim.cluster_id),
            None => Err(error.into()),
        },
        Err(error) if error.is_not_found() => Err(no_backup_meta(storage)),
        Err(error) => Err(error.into()),
    }
}

/// The cluster that the catalog names, if `backupmeta` is lost or damaged.
pub(crate) async fn cluster_of_lost_head(
    storage: &SharedStorage,
) -> Result<Option<u64>, AuthorityError> {
    match start_of_lost_head(storage.as_ref(), &SystemClock::new()).await {
        Ok(start) => Ok(start.map(|start| start.cluster_id)),
        Err(ArchiveError::Storage(error)) if !error.is_archived() && !error.is_not_found() => {
            Err(error.into())
        }
        // The catalog proves nothing then, and `backupmeta` decides.
        Err(_) => Ok(None),
    }
}

/// Fails if the archive is not there. For one that [`cluster_of`] was asked about before: an object that never changes may be in an
/// archive tier by now, where nobody can read it.
pub async fn check_presence(storage: &SharedStorage) -> Result<(), AuthorityError> {
    match storage.head(object_name::BACKUP_META).await {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(no_backup_meta(storage)),
        Err(error) if error.is_not_found() => Err(no_backup_meta(storage)),
        Err(error) => Err(error.into()),
    }
}

fn no_backup_meta(storage: &SharedStorage) -> AuthorityError {
    AuthorityError::NoBackupMeta { uri: storage.uri() }
}
