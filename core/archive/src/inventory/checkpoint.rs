//! Detects checkpoints that are missing or too late. The log would then seem to end at another time, with everything in order.

use pitr_format::Ts;
use pitr_format::object_name::{BACKUP_LOCK, Generation, MetaName};

use crate::coverage::{self, ProofScope};
use crate::open::names::visit_flushed_since;
use crate::open::{Archive, ArchiveError, ArchiveInfo};
use crate::verdict::{Cause, Facts, Gap};

/// TiDB writes every minute, and `serve` renews its claim as often.
const MAX_SILENCE_MS: u64 = 10 * 60 * 1000;
/// The oldest form of name has the resolved time of its flush, which lags by the flush interval and by long transactions.
const MAX_NAME_LAG_MS: u64 = 45 * 60 * 1000;

/// Adds what is wrong with the checkpoint to the facts.
pub async fn examine(archive: &Archive, facts: &mut Facts) -> Result<(), ArchiveError> {
    facts.lost_end = lost_end(archive).await?;
    let unsupported = unsupported_times(archive).await?;
    facts
        .gaps
        .extend(unsupported.map(|times| Gap::new(times, Cause::ImplausibleCheckpoint)));
    Ok(())
}

/// Returns the end of TiKV's own log, if neither a claim, a seal nor a flush comes near its checkpoint. Other logs have chains.
async fn unsupported_times(archive: &Archive) -> Result<Option<(Ts, Ts)>, ArchiveError> {
    let (info, catalog) = (&archive.info, archive.catalog());
    let claimed = match archive.claim() {
        // The claim of a copy is not renewed.
        Some(claim) if claim.by_stores && catalog.copy.is_none() => claim.checkpoint,
        None if info.start_probe.is_none() => Ts::ZERO,
        _ => return Ok(None),
    };
    let end = info.log_max.unwrap_or_default();
    let recent = end.earlier(MAX_SILENCE_MS);
    let mut reached = claimed.max(catalog.seals.until).max(info.log_min());
    // An embedder writes no lock, and may have its own time scale.
    if reached >= recent
        || last_flush(archive, recent).await?.is_some()
        || archive.storage().head(BACKUP_LOCK).await?.is_none()
    {
        return Ok(None);
    }
    if let Some(last) = last_flush(archive, reached).await? {
        reached = reached.max(last.date().unwrap_or(end));
        if last.generation < Generation::G2 && reached >= end.earlier(MAX_NAME_LAG_MS) {
            return Ok(None);
        }
    }
    Ok((reached < recent && info.migrations.is_empty()).then_some((reached, end)))
}

/// Returns the meta with the latest date, among those that were flushed since a time.
async fn last_flush(archive: &Archive, since: Ts) -> Result<Option<MetaName>, ArchiveError> {
    let mut last = None::<MetaName>;
    let visit = |name: MetaName| {
        if last.as_ref().is_none_or(|last| last.date() <= name.date()) {
            last = Some(name);
        }
    };
    visit_flushed_since(archive.storage(), since, visit).await?;
    Ok(last)
}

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
    let (mut newest, mut has_records) = (end.next(), false);
    let visit = |name: MetaName| {
        newest = newest.max(name.flush_ts).max(name.max_ts);
        has_records |= name.may_have_records_after(end);
    };
    visit_flushed_since(archive.storage(), end, visit).await?;
    Ok(has_records.then_some(newest))
}
