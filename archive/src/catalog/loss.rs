//! Detects that the whole catalog was lost, and stands in for what only the catalog knew.
//!
//! [`ADDITIONS`] lies outside the folder of the catalog, and is written after the first generation. If it exists without any generation,
//! the records of range deletes and ingests are gone, and so are the pins whose objects were lost too.

use std::time::UNIX_EPOCH;

use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::catalog::{ADDITIONS, Catalog, HoldEntry};
use pitr_format::finding::{Finding, FindingKind};
use pitr_storage::{Storage, StorageError, StorageErrorKind};

/// The pin that retains the whole log after the catalog was lost. The user releases it after checking the other pins.
pub const LOST_CATALOG_PIN: &str = "catalog-lost";

/// Makes the log up to now unproven, and pins it.
pub(super) fn assume_the_worst(catalog: &mut Catalog, clock: &dyn Clock) {
    let elapsed = clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = Ts::compose(elapsed.as_millis() as u64, 0);
    let detail = "the catalog was lost, with its record of range deletes and ingested files";
    let finding = Finding::new(FindingKind::Unmonitored, (Ts::ZERO, now), detail);
    catalog.put_finding(&finding);
    catalog.holds.push(HoldEntry {
        name: LOST_CATALOG_PIN.to_owned(),
        at: Ts::ZERO,
        made: now,
    });
}

/// Writes the object that reveals a later loss of `catalog`, unless it exists.
pub async fn guard_against_loss(
    storage: &dyn Storage,
    catalog: &Catalog,
) -> Result<(), StorageError> {
    if catalog.generation == 0 || storage.head(ADDITIONS).await?.is_some() {
        return Ok(());
    }
    let additions = catalog.additions().encode();
    match storage.put_new(ADDITIONS, additions.into()).await {
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => Ok(()),
        written => written,
    }
}
