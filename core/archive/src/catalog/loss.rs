//! Detects that the whole catalog was lost, and stands in for what only the catalog knew.
//!
//! The [`MARKER`] lies outside the folder of the catalog, and is written after the first generation. If it exists without any generation,
//! the pins, the findings and the records of imports, range deletes and ingests are gone.

use std::time::UNIX_EPOCH;

use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, HoldEntry, MARKER};
use pitr_format::finding::{Finding, FindingKind};
use pitr_storage::{Storage, StorageError, StorageErrorKind, empty_if_oversized, if_exists};

use crate::fetch::{ATTEMPTS, get};

/// The pin that retains the whole log after the catalog was lost. The user releases it after checking the other pins.
pub const LOST_CATALOG_PIN: &str = "catalog-lost";
/// Programs that take the marker for a pin expect a number, and show this text instead.
const MARKER_TEXT: &str = r#"{"at":"the archive has format 2: do not delete this object, use a newer version of tikv-pitr"}"#;

/// Makes the log up to now unproven, and pins it.
pub(super) fn assume_the_worst(catalog: &mut Catalog, clock: &dyn Clock) {
    let elapsed = clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = Ts::compose(elapsed.as_millis() as u64, 0);
    let detail = "the catalog was lost, with its record of the changes that bypassed the log";
    let finding = Finding::new(FindingKind::Unmonitored, (Ts::ZERO, now), detail);
    catalog.put_finding(&finding);
    catalog.holds.push(HoldEntry {
        name: LOST_CATALOG_PIN.to_owned(),
        at: Ts::ZERO,
        made: now,
    });
}

/// Only its existence matters, so one that cannot be read counts.
pub(super) async fn has_marker(
    storage: &dyn Storage,
    clock: &dyn Clock,
) -> Result<bool, StorageError> {
    match empty_if_oversized(get(storage, clock, MARKER, ATTEMPTS).await) {
        Err(error) if error.is_archived() => Ok(true),
        read => Ok(if_exists(read)?.is_some()),
    }
}

/// Writes the marker, unless it exists.
pub(super) async fn write_marker(storage: &dyn Storage) -> Result<(), StorageError> {
    if storage.head(MARKER).await?.is_some() {
        return Ok(());
    }
    match storage.put_new(MARKER, MARKER_TEXT.into()).await {
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => Ok(()),
        written => written,
    }
}
