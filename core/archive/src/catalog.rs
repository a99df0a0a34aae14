//! Reads and changes the [catalog] of an archive.
//!
//! Each generation is stored twice, and readers take the newer of both. So the loss of either object, an older version in its place, or a
//! listing that lags loses no change. A change is committed by the conditional write of its generation. In a copy, where nothing may be
//! overwritten, the second object is the [twin](catalog::twin_path) of the generation.
//!
//! The updates of one process run one at a time, so they do not depend on the condition. Those of different processes do.

mod generations;
mod loss;

use pitr_env::{Clock, back_off};
use pitr_format::catalog::{self, CATALOG_DIR, CURRENT, Catalog, CatalogError};
use pitr_storage::{Storage, empty_if_oversized};

pub(crate) use self::generations::contended;
use self::generations::{CATALOG, newest};
pub use self::generations::{Generations, Series};
#[doc(hidden)]
pub use self::loss::LOST_CATALOG_PIN;
use crate::damage::Damage;
use crate::error::ArchiveError;
use crate::fetch::{ATTEMPTS, get};
use crate::upgrade;

/// Attempts of a read or a change that other writers get in the way of.
const CONTENDED_ATTEMPTS: u32 = 16;

/// The catalog as it was found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCatalog {
    /// Its content: empty, with the generation 0, if the archive has none yet.
    pub catalog: Catalog,
    /// One of its two copies, if that is missing, damaged or outdated.
    pub bad_copy: Option<Damage>,
}

/// Reads the catalog in two requests. Fails if its newest generation is known to exist, and neither copy can be read.
pub async fn read(storage: &dyn Storage, clock: &dyn Clock) -> Result<StoredCatalog, ArchiveError> {
    let mut stored = read_newest(storage, clock).await?;
    if is_current(&stored.catalog) {
        return Ok(stored);
    }

    let has_additions = Box::pin(upgrade::adopt(storage, clock, &mut stored.catalog)).await?;
    let is_absent = stored.catalog.generation == 0;
    let has_marker = loss::has_marker(storage, clock).await?;
    if has_marker || (is_absent && has_additions) {
        // Another process may have committed a generation since, and deleted objects that were to be adopted.
        let newest = read_newest(storage, clock).await?;
        if is_current(&newest.catalog) {
            return Ok(newest);
        }
        loss::assume_the_worst(&mut stored.catalog, clock);
    }
    if has_marker && stored.catalog.is_outdated() {
        // The archive was migrated, so an older program has rebuilt this catalog, or it was put back from an earlier time.
        stored.catalog.make_current();
        stored.bad_copy = Some(Damage::new(CURRENT, "it is older than the migration"));
    }
    Ok(stored)
}

fn is_current(catalog: &Catalog) -> bool {
    catalog.generation > 0 && !catalog.is_outdated()
}

/// Brings an archive to the current format, after which older programs refuse it. It can be interrupted and repeated, and then also
/// writes a lost marker again. An archive without a catalog is migrated by its first [`update`].
pub async fn migrate(storage: &dyn Storage, clock: &dyn Clock) -> Result<(), ArchiveError> {
    if is_current(&update(storage, clock, upgrade::complete).await?) {
        finish_migration(storage).await?;
    }
    Ok(())
}

/// The marker comes first, because it replaces the guards of snapshots.
async fn finish_migration(storage: &dyn Storage) -> Result<(), ArchiveError> {
    loss::write_marker(storage).await?;
    if let Err(error) = upgrade::delete_superseded(storage).await {
        tracing::info!(%error, "an object that the catalog has superseded remains in the archive");
    }
    Ok(())
}

async fn read_newest(
    storage: &dyn Storage,
    clock: &dyn Clock,
) -> Result<StoredCatalog, ArchiveError> {
    let generations = Generations::of(storage, CATALOG);
    for _ in 0..CONTENDED_ATTEMPTS {
        // In this order, because writers use the other one.
        let current = read_copy(storage, clock, CURRENT).await?;
        let intact = current.as_ref().and_then(|current| current.as_ref().ok());
        let listed = generations
            .list(intact.map(|catalog| catalog.generation))
            .await?;
        let newest = newest(&listed);
        let has_twin = newest.is_some_and(|newest| listed.contains(&catalog::twin_path(newest)));
        let failed = match (current, newest) {
            (None, None) => return Ok(StoredCatalog::default()),
            (Some(Ok(catalog)), _) if Some(catalog.generation) >= newest => {
                let path = catalog::path(catalog.generation);
                let is_missing = Some(catalog.generation) > newest;
                let bad_copy = is_missing.then(|| Damage::new(path, "the object is missing"));
                return Ok(StoredCatalog { catalog, bad_copy });
            }
            (Some(Err(damage)), None) => damage,
            (_, newest) => {
                let path = catalog::path(newest.unwrap_or_default());
                let twin = catalog::twin_path(newest.unwrap_or_default());
                let (found, bad) = match read_copy(storage, clock, &path).await? {
                    Some(Ok(catalog)) if has_twin => (Some(Ok(catalog)), None),
                    Some(Ok(catalog)) if catalog.copy.is_some() => (Some(Ok(catalog)), Some(twin)),
                    _ if has_twin => (read_copy(storage, clock, &twin).await?, Some(path)),
                    found => (found, Some(CURRENT.to_owned())),
                };
                match found {
                    Some(Ok(catalog)) => {
                        let bad_copy = bad.map(|path| {
                            Damage::new(path, "the object is missing, damaged or outdated")
                        });
                        return Ok(StoredCatalog { catalog, bad_copy });
                    }
                    Some(Err(damage)) => damage,
                    // Several changes have followed since the listing.
                    None => continue,
                }
            }
        };
        let what = format!(
            "{}, and so is its copy. Recover one of them from an older version of the bucket, or delete `{CATALOG_DIR}`, which is \
             then rebuilt from the other objects. The log is then unproven up to the next snapshot",
            failed.what
        );
        return Err(Damage::new(failed.object, what).into());
    }
    Err(contended(storage, "read").into())
}

/// Applies `change` to the newest catalog, and stores the result unless it is the same and both copies are intact. `change` may be
/// called several times, also on its own result.
pub async fn update(
    storage: &dyn Storage,
    clock: &dyn Clock,
    change: impl Fn(&mut Catalog),
) -> Result<Catalog, ArchiveError> {
    let generations = Generations::of(storage, CATALOG);
    let _writer = generations.lock(clock).await?;
    for attempt in 0..CONTENDED_ATTEMPTS {
        let stored = read(storage, clock).await?;
        let mut next = stored.catalog.clone();
        change(&mut next);
        next.generation = stored.catalog.generation;
        if next == stored.catalog && stored.bad_copy.is_none() {
            return Ok(next);
        }
        if next.is_outdated() {
            upgrade::delete_released_pins(storage, &stored.catalog, &next).await?;
        }

        next.generation += 1;
        let current = next.copy.is_none().then_some(CURRENT);
        if generations
            .commit(next.generation, next.encode(), current)
            .await?
        {
            if !is_current(&stored.catalog) && is_current(&next) {
                Box::pin(finish_migration(storage)).await?;
            }
            return Ok(next);
        }
        back_off(clock, attempt.min(3)).await;
    }
    Err(contended(storage, "write").into())
}

/// `None` if the object does not exist.
async fn read_copy(
    storage: &dyn Storage,
    clock: &dyn Clock,
    path: &str,
) -> Result<Option<Result<Catalog, Damage>>, ArchiveError> {
    let bytes = match empty_if_oversized(get(storage, clock, path, ATTEMPTS).await) {
        Err(error) if error.is_not_found() => return Ok(None),
        read => read?,
    };
    match Catalog::decode(&bytes) {
        // An older generation in a known form must not stand in for it.
        Err(CatalogError::Newer) => Err(Damage::newer(path).into()),
        decoded => Ok(Some(decoded.map_err(|error| Damage::new(path, error)))),
    }
}
