//! Detects that checkpoints are missing. The log would then seem to end earlier, with everything in order.

use pitr_format::Ts;
use pitr_format::object_name::MetaName;

use crate::coverage::{self, ProofScope};
use crate::open::names::flushed_since;
use crate::open::{Archive, ArchiveError, ArchiveInfo};

/// Returns a time that the log has reached although no checkpoint covers it. This takes no request if the checkpoint is in order.
pub async fn lost_end(archive: &Archive) -> Result<Option<Ts>, ArchiveError> {
    let (info, catalog) = (&archive.info, archive.catalog());
    // A copy has the claim of its source, which is ahead of it.
    let is_original = catalog.copy.is_none() && archive.unconfirmed_checkpoint().is_none();
    let limit = archive.closed_at().unwrap_or(Ts::MAX);
    let claimed = match archive.claim() {
        Some(claim) if is_original => claim.checkpoint.min(limit),
        _ => Ts::ZERO,
    };
    let end = info.log_max.unwrap_or(info.log_min());
    if info.backup_meta.is_none() || (info.log_max.is_some() && claimed <= end) {
        return Ok(None);
    }
    let newest = newest_flush(archive, end)
        .await?
        .min(Some(limit))
        .unwrap_or_default();
    let reached = match info.log_max {
        // The claim has no checksum, so it does not count by itself.
        Some(_) => newest.min(claimed),
        None if catalog.seals.has_changes_after(end) => {
            newest.max(claimed).max(catalog.seals.until.min(limit))
        }
        None => newest.max(claimed),
    };
    if reached <= end {
        return Ok(None);
    }
    if info.log_max.is_none() {
        return Ok(Some(reached));
    }
    // A running log may have written a checkpoint since the archive was opened.
    let now = ArchiveInfo::read(archive.storage().as_ref(), archive.env().clock.as_ref()).await?;
    Ok((now.log_max <= info.log_max).then_some(reached))
}

/// Returns the archive with its checkpoint raised as far as chains or seals prove the log.
pub async fn with_proven_end(archive: &Archive) -> Result<Archive, ArchiveError> {
    let (info, catalog) = (&archive.info, archive.catalog());
    let end = info.log_max.unwrap_or(info.log_min());
    let newest = newest_flush(archive, end)
        .await?
        .unwrap_or(end)
        .max(catalog.seals.until);
    let limit = newest.min(archive.closed_at().unwrap_or(Ts::MAX));
    let assumed = archive.assuming(catalog.clone(), limit);
    let found = coverage::examine(&assumed, &ProofScope::up_to(limit), None)
        .await?
        .objects;
    // A gap that something proven follows is reported like any other.
    let open = pitr_format::ts::joined(
        found
            .holes
            .iter()
            .chain(&found.unproven)
            .map(|stretch| (stretch.from, stretch.to)),
    );
    let proven = open
        .last()
        .filter(|(_, to)| *to >= limit)
        .map_or(limit, |(from, _)| *from);
    Ok(if proven > end {
        archive.assuming(catalog.clone(), proven)
    } else {
        archive.clone()
    })
}

/// Returns the time of the newest flush, if any flush has records after `end`.
async fn newest_flush(archive: &Archive, end: Ts) -> Result<Option<Ts>, ArchiveError> {
    let paths = flushed_since(archive.storage(), end).await?;
    let names = paths.iter().filter_map(|path| MetaName::parse(path).ok());
    if !names.clone().any(|name| name.may_have_records_after(end)) {
        return Ok(None);
    }
    Ok(names
        .map(|name| name.flush_ts.max(name.max_ts).max(end.next()))
        .max())
}
