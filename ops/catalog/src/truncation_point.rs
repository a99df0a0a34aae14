//! Decides how far a truncation has really come. The safepoint has no checksum, so a catalog adopts it only as far as the objects confirm it.

use pitr_archive::truncation::Truncation;
use pitr_archive::{Archive, coverage};
use pitr_failure::Failure;
use pitr_format::Ts;

use crate::base;
use crate::time_gate::Limit;

/// Returns the truncation point for a new catalog: that of this archive, or that of a copy.
pub async fn for_new_catalog(archive: &Archive) -> Result<Ts, Failure> {
    let recorded = archive.catalog().truncated_to;
    let safepoint = archive.info.truncate_safepoint;
    if safepoint <= recorded || archive.info.log_max.is_none() {
        return Ok(recorded);
    }
    if is_confirmed(archive, &base::list(archive.storage()).await?).await? {
        return Ok(safepoint);
    }

    // Either the safepoint is damaged, or a truncation has left objects behind. In both cases, the log counts as far back as it is proven.
    let lacking = coverage::lacking_without_safepoint(archive).await?;
    Ok(lacking
        .into_iter()
        .filter(|(after, _)| *after < safepoint)
        .map(|(_, up_to)| up_to.min(safepoint))
        .fold(recorded, Ts::max))
}

/// Returns whether the safepoint is ahead of the catalog, and the log and the `finished` snapshots before it are really gone.
pub(crate) async fn is_confirmed(
    archive: &Archive,
    finished: &[(Ts, String)],
) -> Result<bool, Failure> {
    let safepoint = archive.info.truncate_safepoint;
    Ok(safepoint > archive.catalog().truncated_to
        && Limit::Checkpoint(&archive.info).allows(safepoint)
        && !has_objects_before(archive, finished, safepoint).await?)
}

/// Whether a snapshot or a flush exists that a truncation to `until` removes.
pub(crate) async fn has_objects_before(
    archive: &Archive,
    finished: &[(Ts, String)],
    until: Ts,
) -> Result<bool, Failure> {
    let known = &archive.catalog().snapshots;
    let is_used = |folder: &String| {
        known
            .iter()
            .any(|entry| entry.at >= until && entry.uses.contains(folder))
    };
    // Its list may be lost.
    for entry in known
        .iter()
        .filter(|entry| entry.at < until && !is_used(&entry.folder))
    {
        if !archive.storage().list(&entry.folder).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(finished.iter().any(|(at, _)| *at < until)
        || !Truncation::plan(archive, until).await?.metas.is_empty())
}
