//! Whether an archive is complete: from its objects alone, without reading a record.
//!
//! Every record of the log was committed at some time on some key. So the whole log is a rectangle, the keys
//! of the task × the time from its start to its last checkpoint, and each meta covers a part of it. What
//! nobody covers is a hole. A removed meta, a truncated listing, a replica that lags, a life-cycle rule: all of
//! them end in one.
//!
//! `chains` reads the metas as their writers wrote them, `map` puts together what they cover, `outline` reads
//! one meta and remembers it, `past_log` reads the notes of what restores and other tools did. `seal_check` compares those of TiKV with their seals,
//! `late_commits` finds the
//! transactions that were open during a loss. `meta_proof` is the part of it that
//! needs metas alone, for plans that did not list all of them. `scope` ties a proof to the plan of a restore.

mod bounds;
mod chains;
mod late_commits;
mod map;
mod meta_proof;
mod name_map;
mod outline;
mod past_log;
mod proof;
mod scope;
mod seal_check;
mod times_in_use;
mod uncaptured;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt;
use pitr_format::object_name::{MetaName, oldest_record, unaffected_until};
use pitr_format::{EncodedRange, Ts, ts};

use self::bounds::begin_of;
pub use self::bounds::ranges_of;
pub use self::chains::MissingMetas;
use self::chains::{Chains, SeenMeta};
use self::late_commits::LateCommits;
use self::map::CoverageMap;
pub use self::map::Stretch;
pub(crate) use self::meta_proof::MetaProof;
use self::outline::{KeptOutlines, Logs, Outline, max_cached};
pub use self::past_log::PastLog;
pub use self::proof::{Completeness, Coverage, Proof};
pub use self::scope::ProofScope;
use self::seal_check::SealCheck;
use crate::compacted::CompactedLog;
use crate::damage::Damage;
use crate::meta_index::reader::{FoundMeta, Metas};
use crate::open::{Archive, ArchiveError, StandingClaim};

/// Metas that are read at a time, if there is memory for them: the storage's latency counts, not its speed.
const AT_A_TIME: usize = 256;

const MISSING: &str = "the object is missing, or cut short";
const MIXED: &str = "its writer had been replaced when it was written: two clusters wrote into this archive, and \
                     their data is mixed";

/// Looks whether everything up to `until` is there. `kept` is a file in which the outlines of metas are
/// kept from one call to the next.
pub async fn prove(
    archive: &Archive,
    until: Ts,
    kept: Option<&Path>,
) -> Result<Coverage, ArchiveError> {
    prove_scope(archive, &ProofScope::up_to(until), kept).await
}

/// [`prove`] for one restore. What is missing before its start may or may not be reported.
pub async fn prove_scope(
    archive: &Archive,
    scope: &ProofScope,
    kept: Option<&Path>,
) -> Result<Coverage, ArchiveError> {
    let proof = examine(archive, scope, kept).await?;
    let mut coverage = proof.objects;
    coverage.unproven.extend(proof.uncaptured);
    coverage.unproven.sort_by_key(|stretch| stretch.from);
    Ok(coverage)
}

/// [`prove_scope`], with the two causes of an unproven stretch reported separately.
pub async fn examine(
    archive: &Archive,
    scope: &ProofScope,
    kept: Option<&Path>,
) -> Result<Proof, ArchiveError> {
    let mut archive = archive.clone();
    loop {
        let coverage = match scope.confirm(&archive).await? {
            Some(coverage) => coverage,
            None => look_twice(&archive, scope, kept).await?,
        };
        if !archive.raise_safepoint().await? {
            return Ok(coverage);
        }
        // A truncation has begun meanwhile: what it removed is not missing.
    }
}

/// Returns the intervals in which the log is missing, damaged or unproven, if the truncate safepoint is disregarded. That has no checksum,
/// so this proof begins at the truncation point of the catalog.
pub async fn lacking_without_safepoint(archive: &Archive) -> Result<Vec<(Ts, Ts)>, ArchiveError> {
    let mut archive = archive.clone();
    archive.info.truncate_safepoint = archive.catalog().truncated_to;
    let scope = ProofScope::up_to(archive.info.log_max.unwrap_or_default());
    let proof = Box::pin(look_twice(&archive, &scope, None)).await?.objects;

    let stretches = proof.holes.iter().chain(&proof.unproven);
    let times = stretches.map(|stretch| (stretch.from, stretch.to));
    Ok(times.chain(proof.damage_times).collect())
}

/// Looks at what the index has. What is not proven by that may have been missing there alone.
pub(crate) async fn look_twice(
    archive: &Archive,
    scope: &ProofScope,
    kept: Option<&Path>,
) -> Result<Proof, ArchiveError> {
    let seals = &archive.catalog().seals;
    let is_sealed = begin_of(&archive.info).is_some_and(|begin| seals.proves(begin, scope.until));
    // A plan has read the metas anew, and a changed one may still have its version.
    let kept = kept.filter(|_| seals.is_empty() || !scope.is_limited());
    if !scope.is_limited() {
        if let Some(metas) = Metas::trusting(archive, is_sealed).await? {
            if let Some(coverage) = look(archive, metas, scope.until, kept).await? {
                return Ok(coverage);
            }
        }
    }
    loop {
        let mut metas = Metas::listing(archive).await?;
        if scope.is_limited() {
            metas.leave_out(|meta| scope.excludes(meta))?;
        }
        if let Some(coverage) = look(archive, metas, scope.until, kept).await? {
            return Ok(coverage);
        }
    }
}

/// `None`: the names of the metas were not listed, and these prove nothing without the others; or another tool took a part of the log
/// out of it meanwhile.
async fn look(
    archive: &Archive,
    metas: Metas,
    until: Ts,
    kept: Option<&Path>,
) -> Result<Option<Proof>, ArchiveError> {
    let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
    let is_trusting = metas.is_trusting();
    let compacted = CompactedLog::read(storage, clock, |table| table.damage.is_some()).await?;
    // The index still has what was taken out of the log.
    if is_trusting && !compacted.compactions.is_empty() {
        return Ok(None);
    }
    let kept = kept.filter(|_| metas.has_versions());
    let info = &archive.info;
    let start = begin_of(info);
    let from = start.unwrap_or(Ts::ZERO);
    // Listed later: a writer puts the logs of a meta first.
    let logs = Logs::list(
        archive.storage(),
        from,
        info.log_max.unwrap_or_default().max(until),
    )
    .await?;
    let mut known = load(archive, kept).await;
    let mut map = CoverageMap::new(ranges_of(info), from);
    let mut chains = Chains::new(from, compacted.compactions.clone());
    let gone_tables = compacted.tables.iter().filter_map(|table| {
        let info = &table.slice.info;
        let times = (Ts::new(info.min_ts).prev(), Ts::new(info.max_ts));
        Some((table.damage.clone()?, times))
    });
    let gone = gone_tables.chain(compacted.damage.iter().cloned());
    let (mut damage, mut damage_times): (Vec<_>, Vec<_>) = gone
        .filter(|(_, (after, up_to))| *after < until && from < *up_to)
        .unzip();
    let lost_tables = damage_times.clone();
    let (mut outlines, mut read) = (Vec::new(), 0);
    let mut room = max_cached(archive.env());
    let mut count = 0;
    let mut late = LateCommits::new(from);
    let mut sealed = SealCheck::new(archive);
    let budget = &archive.env().budget;
    let most = budget.limit() / 4;
    let outline = |found: FoundMeta| {
        let known = known.take(&found.listed);
        async move {
            let path = found.listed.object.path.clone();
            match known {
                Some(known) => Ok((path, false, Ok(known))),
                None => {
                    // Given back as soon as it is outlined, so that the first one in the row never waits for others.
                    let _room = budget.reserve(found.listed.object.size.min(most)).await;
                    let read = Outline::read(storage, clock, found).await;
                    read.map(|read| (path, true, read))
                }
            }
        }
    };
    let metas = metas.into_stream().map_ok(outline);
    let mut metas = Box::pin(metas.try_buffered(AT_A_TIME));
    while let Some((path, is_new, outline)) = metas.try_next().await? {
        count += 1;
        read += u64::from(is_new);
        late.add_meta(&path);
        match (&mut sealed, &outline) {
            (Some(sealed), Ok(outline)) => sealed.add(outline),
            (Some(sealed), Err(_)) => sealed.add_damaged(&path),
            (None, _) => {}
        }
        let seen = outline.and_then(|outline| {
            let mut seen = outline.seen(from, &compacted)?;
            if seen.is_in(&archive.catalog().moved_out) {
                // Without records it does no harm, as long as it proves nothing.
                return if outline.has_records() {
                    Err(Damage::foreign(&path))
                } else {
                    Ok(None)
                };
            }
            let missing = outline.missing_logs(&logs);
            for (log, (after, up_to)) in missing.filter(|(log, _)| !compacted.has_log(log)) {
                // One that was written later is not needed. A truncation may end before it takes an older one out of its meta.
                if after < until {
                    late.add_loss(up_to);
                }
                if after < until && from < up_to {
                    damage.push(Damage::new(log, MISSING));
                    damage_times.push((after, up_to));
                    let (first, last) = seen.lost.unwrap_or((after, up_to));
                    seen.lost = Some((first.min(after), last.max(up_to)));
                }
            }
            room = room.saturating_sub(outline.kept_size());
            match kept {
                Some(_) if room > 0 => outlines.push(outline),
                _ => outlines = Vec::new(),
            }
            Ok(Some(seen))
        });
        match seen {
            Ok(None) => {}
            Ok(Some(seen)) if is_trusting && seen.link.is_none() && sealed.is_none() => {
                return Ok(None);
            }
            Ok(Some(seen)) => {
                if chains.is_by_a_stranger(&seen) {
                    damage_times.push(times_of(&path));
                    damage.push(Damage::new(path, MIXED));
                }
                chains.add(&seen, &mut map);
            }
            // A truncation is removing it just now.
            Err(_) if is_below(&path, from) => late.add_loss(newest_record(&path)),
            Err(found) => {
                let (after, up_to) = times_of_unreadable(&path);
                // One that was written later is not needed.
                if after < until {
                    late.add_loss(up_to);
                    damage.push(found);
                    damage_times.push((after, up_to));
                } else if let Some(seen) = SeenMeta::of_name(&path) {
                    // Otherwise it would count as lost, and with it the time between the previous flush and its first record.
                    chains.add(&seen, &mut map);
                }
            }
        }
    }
    drop((metas, logs));
    late.add_loss(chains.removed_until);
    let uncaptured = chains.uncaptured.stretches(info, until);
    let missing = chains.finish(until, &mut map);
    // Stores that write the log themselves raise the checkpoint before there is a change, and write no meta then.
    if count == 0
        && StandingClaim::read(storage)
            .await?
            .is_some_and(|found| found.claim.by_stores)
    {
        let (range, to) = (EncodedRange::ALL, until);
        map.cover(&Stretch { range, from, to }, false);
    }
    if let Some(sealed) = sealed {
        let found = sealed
            .finish((late.needed_after(), until), from, &compacted)
            .await?;
        let counted = archive.catalog().seals.counted().into_iter();
        for (from, to) in counted.flat_map(|times| ts::without(times, &found.unchecked)) {
            map.prove(from, to);
        }
        late.add_loss(found.removed_until);
        for (lost, mut stretch) in found.lost {
            stretch.from = stretch.from.max(from);
            late.add_loss(stretch.to);
            map.lose(&stretch);
            damage_times.push((stretch.from, stretch.to));
            damage.push(lost);
        }
    }
    for metas in &missing {
        late.add_loss(metas.flush_ts);
    }
    for stretch in late.stretches(archive).await? {
        map.lose(&stretch);
    }
    if is_trusting && !(missing.is_empty() && damage.is_empty() && map.is_proven(until)) {
        return Ok(None);
    }
    // After the metas: other tools say it before they change them.
    let past_log = PastLog::of(archive).await?;
    if past_log.compactions != compacted.compactions {
        return Ok(None);
    }
    for stretch in past_log.stretches(from) {
        map.lose(&stretch);
    }
    for (from, to) in lost_tables {
        let range = EncodedRange::ALL;
        map.lose(&Stretch { range, from, to });
    }
    damage_times.extend(past_log.damage.iter().map(|_| (Ts::ZERO, Ts::MAX)));
    damage.extend(past_log.damage);
    // A restore to `until` needs nothing later.
    for (_, up_to) in &mut damage_times {
        *up_to = until.min(*up_to);
    }
    let ingested = past_log.ingested;
    let (mut holes, unproven) = map.finish(until);
    // What a meta held that is known to be gone, no writer without a proof can stand for.
    let is_hit = |stretch: &Stretch| {
        let mut flushes = missing.iter().map(|metas| metas.flush_ts);
        flushes.any(|flush_ts| stretch.from < flush_ts && flush_ts <= stretch.to)
    };
    let (hit, unproven) = unproven.into_iter().partition::<Vec<_>, _>(is_hit);
    holes.extend(hit);
    holes.sort_by_key(|hole| hole.from);
    if let Some(file) = kept.filter(|_| read > 0) {
        save(archive, file, outlines).await;
    }
    let objects = Coverage {
        start,
        until,
        metas: count,
        holes,
        unproven,
        missing,
        damage,
        damage_times,
        ingested,
    };
    Ok(Some(Proof {
        objects,
        uncaptured,
    }))
}

/// Whether the meta holds nothing after `start`, by its name.
fn is_below(path: &str, start: Ts) -> bool {
    let newest = newest_record(path);
    !newest.is_zero() && newest <= start
}

/// By the name of a meta; zero if that does not say it.
fn newest_record(path: &str) -> Ts {
    MetaName::parse(path).map_or(Ts::ZERO, |name| name.max_ts)
}

/// When the records of a meta were committed, by its name alone: any time, if that does not say it.
fn times_of(path: &str) -> (Ts, Ts) {
    let name = MetaName::parse(path).ok();
    // Older names have no ts of the flush.
    match name.filter(|name| name.store_id.is_some()) {
        Some(name) => (oldest_record(path).prev(), name.max_ts.max(name.flush_ts)),
        None => (Ts::ZERO, Ts::MAX),
    }
}

/// The commits that may be missing without a meta. If only this meta proved an interval, that also shows as a hole.
fn times_of_unreadable(path: &str) -> (Ts, Ts) {
    match MetaName::parse(path) {
        Ok(name) if name.has_no_records() || !name.min_begin_ts.is_zero() => {
            (unaffected_until(path), name.max_ts.max(name.flush_ts))
        }
        _ => times_of(path),
    }
}

async fn load(archive: &Archive, file: Option<&Path>) -> KeptOutlines {
    let Some(file) = file.map(PathBuf::from) else {
        return KeptOutlines::default();
    };
    let max_bytes = max_cached(archive.env());
    let loaded = archive
        .env()
        .unblock(move || KeptOutlines::load(&file, max_bytes));
    loaded.await.unwrap_or_default()
}

/// Without the file the next run takes longer, and that is all.
async fn save(archive: &Archive, file: &Path, outlines: Vec<Outline>) {
    let (file, shown) = (Arc::new(file.to_owned()), file.display());
    let path = file.clone();
    let saved = archive
        .env()
        .unblock(move || KeptOutlines::save(&path, outlines));
    if let Err(error) = saved.await.unwrap_or_else(Err) {
        tracing::info!(file = %shown, %error, "cannot cache the metadata that was read from the archive");
    }
}
