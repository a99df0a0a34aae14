//! Stores the findings of a copy outside its catalog, so that they outlast its loss and a released version that rewrites it.
//!
//! A pass overwrites nothing. [`ADDITIONS`] is written once, and each change adds an object with all of them to
//! [`FINDINGS_DIR`].

use pitr_archive::catalog::{FINDINGS_DIR, list_findings};
use pitr_failure::Failure;
use pitr_format::catalog::{ADDITIONS, Catalog};
use pitr_format::finding::Finding;
use pitr_timeline::catalog::read_optional;

use crate::destination::open_copy;
use crate::transfer::{Transfer, Write};

/// Stores the findings of `catalog`, unless the newest backup has them all.
pub(crate) async fn back_up(transfer: &Transfer, catalog: &Catalog) -> Result<(), Failure> {
    // Readers look for its successors, and notice a lost catalog, only if it exists.
    if transfer.to.head(ADDITIONS).await?.is_none() {
        let data = Catalog::default().encode().into();
        transfer.put(ADDITIONS, data, Write::New).await?;
    }

    let backup = backup_of(catalog);
    let findings = backup.findings();
    if findings.is_empty() {
        return Ok(());
    }

    let successors = list_findings(transfer.to.as_ref()).await?;
    let (number, newest) = match successors.last() {
        Some((number, path)) => (*number, path.as_str()),
        None => (0, ADDITIONS),
    };
    let stored = read(transfer, newest).await?;
    if findings.iter().all(|finding| stored.contains(finding)) {
        return Ok(());
    }

    let path = format!("{FINDINGS_DIR}{:016}", number.saturating_add(1));
    let data = backup.encode().into();
    transfer.put(&path, data, Write::New).await?;

    // As with the generations of the catalog, a refusal only leaves small objects behind.
    if let Err(failure) = delete(transfer, &successors).await {
        let reason = failure.one_line();
        tracing::debug!(reason, "cannot delete an old backup of the findings");
    }
    Ok(())
}

/// Removes the findings before the start of the log from the backup. Like the truncation that precedes it, this replaces an object.
pub(crate) async fn remove_expired(transfer: &Transfer) -> Result<(), Failure> {
    // Read before the catalog, which then has every finding of the objects that are deleted.
    let successors = list_findings(transfer.to.as_ref()).await?;
    let mut stored = read(transfer, ADDITIONS).await?;
    if let Some((_, newest)) = successors.last() {
        stored.extend(read(transfer, newest).await?);
    }
    if stored.is_empty() {
        return Ok(());
    }

    let copy = open_copy(transfer).await?;
    let start = copy.catalog().truncated_to;
    if stored.iter().all(|finding| finding.to > start) {
        return Ok(());
    }

    let data = backup_of(copy.catalog()).encode().into();
    transfer.put(ADDITIONS, data, Write::Replace).await?;
    delete(transfer, &successors).await
}

/// Open findings are left out, because the source may still withdraw them.
fn backup_of(catalog: &Catalog) -> Catalog {
    let mut backup = catalog.additions();
    backup.retain_findings(|finding| !finding.is_open());
    backup
}

/// Returns no findings if the object is missing or damaged.
async fn read(transfer: &Transfer, path: &str) -> Result<Vec<Finding>, Failure> {
    let bytes = read_optional(&transfer.to, path).await?;
    let backup = bytes.and_then(|bytes| Catalog::decode(&bytes).ok());
    Ok(backup.unwrap_or_default().findings().to_vec())
}

async fn delete(transfer: &Transfer, successors: &[(u64, String)]) -> Result<(), Failure> {
    for (_, path) in successors {
        transfer.to.delete(path).await?;
    }
    Ok(())
}
