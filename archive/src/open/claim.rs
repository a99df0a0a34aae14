//! The claim on an archive: the newest version of an object that may be replaced at any time
//! ([`pitr_format::claim`]).

use bytes::Bytes;
use pitr_format::claim::{self, Claim};
use pitr_storage::{Storage, StorageError, StorageErrorKind};

use crate::damage::Damage;
use crate::error::ArchiveError;

/// So often the newest version may be replaced while it is read.
const ATTEMPTS: u32 = 8;

/// A claim as it stands in the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandingClaim {
    /// Its version; those before it mean nothing any more.
    pub version: u64,
    /// The whole object.
    pub bytes: Bytes,
    /// What it says.
    pub claim: Claim,
}

impl StandingClaim {
    /// Reads the claim that counts; `None` if there is none.
    pub async fn read(storage: &dyn Storage) -> Result<Option<StandingClaim>, ArchiveError> {
        for _ in 0..ATTEMPTS {
            let Some(version) = StandingClaim::newest(storage).await? else {
                return Ok(None);
            };
            let path = claim::path(version);
            match storage.get(&path).await {
                Ok(bytes) => {
                    let claim = claim::decode(&bytes).map_err(|e| Damage::new(&path, e))?;
                    return Ok(Some(StandingClaim {
                        version,
                        bytes,
                        claim,
                    }));
                }
                // Replaced by a newer one between the two calls.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ArchiveError::Storage(StorageError {
            kind: StorageErrorKind::Transient,
            action: "read",
            path: claim::CLAIM_DIR.to_owned(),
            uri: storage.uri(),
            detail: "the claim on the archive changes faster than it can be read".to_owned(),
        }))
    }

    /// The newest version that there is.
    pub async fn newest(storage: &dyn Storage) -> Result<Option<u64>, StorageError> {
        match storage.list(claim::CLAIM_DIR).await {
            Ok(found) => {
                let versions = found.iter().filter_map(|o| claim::version_of(&o.path));
                Ok(versions.max())
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }
}
