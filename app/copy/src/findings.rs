//! Stores the findings of a copy outside its catalog, so that they outlast its loss and a released version that rewrites it.

use pitr_failure::Failure;
use pitr_format::catalog::{ADDITIONS, Catalog};

use crate::transfer::Transfer;

/// The source updates this object with each audit. A copy replaces it only when its findings change, and where the bucket allows it.
pub(crate) async fn back_up(transfer: &Transfer, catalog: &Catalog) -> Result<(), Failure> {
    let mut additions = catalog.additions();
    additions.retain_findings(|finding| !finding.is_open());
    if additions.findings().is_empty() {
        return Ok(());
    }

    let stored = match transfer.to.get(ADDITIONS).await {
        Ok(bytes) => Catalog::decode(&bytes).ok(),
        Err(error) if error.is_not_found() || error.is_archived() => None,
        Err(error) => return Err(error.into()),
    };
    if stored.is_some_and(|stored| stored.findings() == additions.findings()) {
        return Ok(());
    }

    if let Err(error) = transfer.to.put(ADDITIONS, additions.encode().into()).await {
        tracing::warn!(%error, "the newest findings of the copy are only in its catalog");
    }
    Ok(())
}
