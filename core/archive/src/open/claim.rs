//! The claim on an archive: the newest version of an object that may be replaced at any time
//! ([`pitr_format::claim`]).
//!
//! If the object is lost or damaged, the record in the catalog stands in for it. So neither frees the archive for another cluster.

use bytes::Bytes;
use pitr_env::SystemClock;
use pitr_format::catalog::Catalog;
use pitr_format::claim::{self, Claim};
use pitr_storage::{Storage, StorageError, StorageErrorKind, empty_if_oversized};

use crate::catalog;
use crate::error::ArchiveError;

/// So often the newest version may be replaced while it is read.
const ATTEMPTS: u32 = 8;

/// A claim as it stands in the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandingClaim {
    /// Its version; those before it mean nothing any more. Zero if the object is lost.
    pub version: u64,
    /// The whole object, which may be damaged.
    pub bytes: Bytes,
    /// What it says.
    pub claim: Claim,
}

impl StandingClaim {
    /// Reads the claim that counts; `None` if there is none.
    pub async fn read(storage: &dyn Storage) -> Result<Option<StandingClaim>, ArchiveError> {
        let stored = StandingClaim::read_object(storage).await?;
        let (version, bytes) = stored.unwrap_or_default();
        let claim = match claim::decode(&bytes) {
            Ok(claim) => Some(claim),
            Err(_) => recorded(&catalog::read(storage, &SystemClock::new()).await?.catalog),
        };
        Ok(claim.map(|claim| StandingClaim {
            version,
            bytes,
            claim,
        }))
    }

    /// Reads the newest version and its bytes, whatever they are.
    pub async fn read_object(storage: &dyn Storage) -> Result<Option<(u64, Bytes)>, ArchiveError> {
        for _ in 0..ATTEMPTS {
            let Some(version) = StandingClaim::newest(storage).await? else {
                return Ok(None);
            };
            match empty_if_oversized(storage.get(&claim::path(version)).await) {
                Ok(bytes) => return Ok(Some((version, bytes))),
                // Replaced by a newer one between the two calls.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ArchiveError::Storage(StorageError {
            kind: StorageErrorKind::Transient,
            cause: pitr_storage::Cause::Other,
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

/// The claim of an archive with this object and this catalog.
pub(super) fn of(stored: Option<(u64, Bytes)>, catalog: &Catalog) -> Option<Claim> {
    let Some((version, bytes)) = stored else {
        return recorded(catalog);
    };

    claim::decode(&bytes)
        .inspect_err(|error| tracing::warn!("{} is ignored: {error}", claim::path(version)))
        .ok()
        .or_else(|| recorded(catalog))
}

fn recorded(catalog: &Catalog) -> Option<Claim> {
    let mut claim = catalog.claim.clone()?;
    if let Some(end) = catalog.closed_at() {
        claim.closed = true;
        claim.checkpoint = end;
    }
    Some(claim)
}
