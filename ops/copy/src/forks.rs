//! Remembers that a source did not continue its copy. Retention and losses can remove the evidence of that later.
//!
//! `tikv-pitr/forks/<checkpoint>.json` in the copy holds its [`History`] at that time. The record no longer applies once the copy has
//! advanced, which it does if a repair of the source brings back the witness.

use pitr_archive::Archive;
use pitr_archive::lineage::evidence::{self, Depth};
use pitr_archive::lineage::{History, Lineage};
use pitr_failure::Failure;
use pitr_format::Ts;

use crate::transfer::Transfer;

fn path(copy: &Archive) -> String {
    format!(
        "tikv-pitr/forks/{}.json",
        copy.info.log_max.unwrap_or_default()
    )
}

/// Compares a copy with its source. After a recorded fork, the absence of a contradiction is not enough.
pub(crate) async fn compare(
    copy: &Archive,
    source: &Archive,
    depth: Depth,
) -> Result<Lineage, Failure> {
    let found = Box::pin(evidence::compare_archives(copy, source, depth)).await?;
    if !found.is_one_history() {
        return Ok(found);
    }
    let recorded: History =
        match pitr_storage::empty_if_oversized(copy.storage().get(&path(copy)).await) {
            Err(error) if error.is_not_found() => return Ok(found),
            read => serde_json::from_slice(&read?).unwrap_or_default(),
        };
    let is_continued = Box::pin(evidence::has_witness(&recorded, source)).await?;
    Ok(if is_continued {
        found
    } else {
        Lineage::Unknown
    })
}

/// Records that the source does not continue the copy as it is now.
pub(crate) async fn record(transfer: &Transfer, copy: &Archive) -> Result<(), Failure> {
    if copy.closed_at().is_some() || transfer.to.head(&path(copy)).await?.is_some() {
        return Ok(());
    }
    let history = evidence::record(copy, Ts::MAX, None).await?;
    let bytes = serde_json::to_vec(&history).map_err(Failure::internal)?;
    transfer.complete(&path(copy), bytes.into()).await
}
