//! Finds the [witnesses](Witness) of a history, and looks them up in an archive. The log is proven only if one is missing.

use pitr_format::Ts;
use pitr_format::catalog::SnapshotEntry;
use pitr_format::meta_index::position;
use pitr_format::object_name::{Generation, META_DIR, MetaName, UNDATED_PREFIXES};
use pitr_storage::StorageError;

use super::{History, Lineage, Witness, compare, take_overs};
use crate::coverage::{self, Coverage, MissingMetas, PastLog, ProofScope, Stretch};
use crate::fetch::{ATTEMPTS, get};
use crate::open::names::date_of;
use crate::open::{Archive, ArchiveError, MetaNames};
use crate::packed_list::PackedList;
use crate::seals::parts::name_hash;
use crate::snapshots::folders::list_path;

const MINUTE_MS: u64 = 60 * 1000;
/// How far back each attempt lists. TiKV writes no meta while a cluster is idle.
const LOOKBACKS_MS: [u64; 3] = [10 * MINUTE_MS, 24 * 60 * MINUTE_MS, u64::MAX];
/// A flush that is this much later than its records is not used as their witness.
const FLUSH_DELAY_MS: u64 = 60 * MINUTE_MS;

/// How many flushes [`compare_archives`] examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// The newest ones.
    Recent,
    /// All that both should have. This also finds a copy that already contains two histories.
    Full,
}

/// A meta, by its name.
struct Flush {
    path: String,
    date: Ts,
    name: MetaName,
}

impl Flush {
    fn of(path: &str) -> Option<Self> {
        let name = MetaName::parse(path).ok()?;
        Some(Flush {
            path: path.to_owned(),
            date: name.date()?,
            name,
        })
    }

    fn has_records(&self) -> bool {
        self.name.generation < Generation::G2 || !self.name.max_ts.is_zero()
    }

    /// The times of its oldest and newest record; its date if the name does not have them.
    fn times(&self) -> (Ts, Ts) {
        if self.name.max_ts.is_zero() {
            (self.date, self.date)
        } else {
            (self.name.min_ts, self.name.max_ts)
        }
    }
}

/// Returns the history that a reader of the time `until` depends on. With the result for an `earlier` time, only newer metas are listed.
pub async fn record(
    archive: &Archive,
    until: Ts,
    earlier: Option<&History>,
) -> Result<History, StorageError> {
    let flushes = match earlier {
        Some(earlier) => {
            let mut flushes = list_witnesses(archive, Ts::new(earlier.end), until).await?;
            let known = earlier.last_change.iter().chain(&earlier.last_flush);
            flushes.extend(known.filter_map(|path| Flush::of(path)));
            flushes.sort_by_key(|flush| flush.date);
            flushes
        }
        None => list_until_found(archive, until, Flush::has_records).await?,
    };
    Ok(with_witnesses(
        History::of(archive).up_to(until),
        archive,
        &flushes,
        until,
    ))
}

/// Compares a [recorded](record) history with an archive. This takes one request at most if the archive continues it.
pub async fn compare_recorded(
    recorded: &History,
    archive: &Archive,
) -> Result<Lineage, ArchiveError> {
    let mut current = History::of(archive);
    current.take_overs = Some(take_overs(archive));
    Ok(compare(
        recorded,
        &current,
        look_up(recorded, None, archive).await?,
    ))
}

/// Returns whether an archive has the newest witness of a recorded history, or has lost exactly that.
pub async fn has_witness(recorded: &History, archive: &Archive) -> Result<bool, ArchiveError> {
    if recorded.last_snapshot.is_some() {
        return Ok(look_up_snapshot(recorded, archive).await? == Witness::Present);
    }
    Ok(matches!(
        look_up(recorded, None, archive).await?,
        Witness::Present | Witness::Lost
    ))
}

/// Compares two archives. `first` is the one that is expected to be behind, such as a copy.
pub async fn compare_archives(
    first: &Archive,
    second: &Archive,
    depth: Depth,
) -> Result<Lineage, ArchiveError> {
    let found = compare_by_first(first, second, depth).await?;
    // Only the archive that reaches further can contradict a witness of the other.
    if found == Lineage::Ahead {
        if let fork @ Lineage::ForkedAt(_) = compare_by_first(second, first, depth).await? {
            return Ok(fork);
        }
    }
    Ok(found)
}

/// Compares two archives by the witnesses of the first.
async fn compare_by_first(
    first: &Archive,
    second: &Archive,
    depth: Depth,
) -> Result<Lineage, ArchiveError> {
    let (own, other) = (History::of(first), History::of(second));
    let at_best = compare(&own, &other, Witness::Present);
    if !at_best.is_one_history() {
        return Ok(at_best);
    }
    // Objects after the checkpoint count too, because a later checkpoint would make them readable.
    let until = first.closed_at().unwrap_or(Ts::MAX);
    if depth == Depth::Recent {
        let flushes = list_until_found(first, until, |_| true).await?;
        let recent = with_witnesses(own.clone(), first, &flushes, until);
        if flushes.is_empty() || has_last_flush(&recent, second).await? {
            return Ok(compare(
                &recent,
                &other,
                look_up(&recent, Some(first), second).await?,
            ));
        }
    }
    let since = second.info.log_min();
    let (mut paths, mut witnesses) = (PackedList::default(), Vec::new());
    visit_flushes(first, second.catalog().truncated_to, until, |flush| {
        paths.push(flush.path.clone())?;
        add_witness(&mut witnesses, flush);
        Ok(())
    })
    .await?;
    paths.sort_by_key(|path| date_of(path))?;
    let own = with_witnesses(own, first, &witnesses, until);
    let mut witness = look_up(&own, Some(first), second).await?;

    let mut shared = Vec::with_capacity(paths.len());
    visit_flushes(second, since, until, |flush| {
        shared.push(name_hash(&flush.path));
        Ok(())
    })
    .await?;
    shared.sort_unstable();
    let (mut last_unshared, mut shared_until) = (None, None);
    for page in paths.pages() {
        for flush in page?.iter().filter_map(|path| Flush::of(path)) {
            let is_shared = shared.binary_search(&name_hash(&flush.path)).is_ok();
            if is_shared && last_unshared.is_none() {
                shared_until = Some(flush.date);
            } else if !is_shared && flush.has_records() && flush.times().1 > since {
                last_unshared = Some(flush);
            }
        }
    }
    drop((paths, shared));

    if let Some(older) = &last_unshared {
        if witness == Witness::Present || Some(&older.path) != own.last_change.as_ref() {
            if let found @ Witness::Contradicted(_) =
                look_up_flush(older, Some(first), second).await?
            {
                witness = found;
            }
        }
    }
    if let Witness::Contradicted(common) = &mut witness {
        *common = shared_until.unwrap_or(*common);
    }
    Ok(compare(&own, &other, witness))
}

fn with_witnesses(history: History, archive: &Archive, flushes: &[Flush], until: Ts) -> History {
    let (catalog, last) = (archive.catalog(), flushes.last());
    let is_witness = |entry: &&SnapshotEntry| {
        // The source does not know a snapshot that was created in its copy.
        let is_of_source = catalog
            .copy
            .as_ref()
            .is_none_or(|copy| copy.snapshots.contains(&entry.folder));
        is_of_source
            && entry.list_digest.is_some()
            && entry.at <= until
            && last.is_none_or(|flush| flush.date < entry.at)
    };
    History {
        last_flush: last.map(|flush| flush.path.clone()),
        last_change: flushes
            .iter()
            .rfind(|flush| flush.has_records())
            .map(|flush| flush.path.clone()),
        last_snapshot: catalog
            .snapshots
            .iter()
            .rfind(is_witness)
            .map(|entry| (entry.at.get(), entry.folder.clone())),
        ..history
    }
}

/// Lists further and further back, until a flush is wanted.
async fn list_until_found(
    archive: &Archive,
    until: Ts,
    is_wanted: fn(&Flush) -> bool,
) -> Result<Vec<Flush>, StorageError> {
    let end = archive.info.log_max.unwrap_or_default().min(until);
    let mut flushes = Vec::new();
    for since in LOOKBACKS_MS.map(|ms| end.earlier(ms)) {
        flushes = list_witnesses(archive, since, until).await?;
        if flushes.iter().any(is_wanted) || since <= archive.info.log_min() {
            break;
        }
    }
    Ok(flushes)
}

/// Adds a flush, and retains only the newest one, preceded by the newest other one that has records.
fn add_witness(witnesses: &mut Vec<Flush>, flush: Flush) {
    witnesses.push(flush);
    witnesses.sort_by_key(|flush| flush.date);
    let newest = witnesses.pop();
    let older = witnesses.drain(..).rfind(Flush::has_records);
    witnesses.extend(older.into_iter().chain(newest));
}

/// Returns what [`add_witness`] retains of [these flushes](visit_flushes).
async fn list_witnesses(
    archive: &Archive,
    since: Ts,
    until: Ts,
) -> Result<Vec<Flush>, StorageError> {
    let mut witnesses = Vec::new();
    visit_flushes(archive, since, until, |flush| {
        add_witness(&mut witnesses, flush);
        Ok(())
    })
    .await?;
    Ok(witnesses)
}

/// Visits the flushes since a time that concern times up to `until`, in any order.
async fn visit_flushes(
    archive: &Archive,
    since: Ts,
    until: Ts,
    mut visit: impl FnMut(Flush) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let last = Ts::new(
        until
            .get()
            .saturating_add(Ts::compose(FLUSH_DELAY_MS, 0).get()),
    );
    // Names begin with the time in hex, which has a leading zero. TiKV 8.5.2 and older write it in decimal.
    let decimal = format!("{META_DIR}1");
    let ranges = [
        (position(since), Some(position(last).min(decimal.clone()))),
        (
            decimal.max(format!("{META_DIR}{since}")),
            (last < Ts::MAX).then(|| format!("{META_DIR}{last}")),
        ),
    ];
    for (after, before) in ranges {
        let mut names = MetaNames::between(archive.storage(), after, before);
        while let Some(listed) = names.next().await? {
            if let Some(flush) =
                Flush::of(&listed.object.path).filter(|flush| flush.times().0 <= until)
            {
                visit(flush)?;
            }
        }
    }
    // Only TiKV writes names that do not begin with their date.
    if archive.claim().is_none_or(|claim| claim.by_stores) {
        let [_, with_record_times] = UNDATED_PREFIXES;
        let listed = archive
            .storage()
            .list(&format!("{META_DIR}{with_record_times}"))
            .await?;
        let undated = listed.iter().filter_map(|object| Flush::of(&object.path));
        undated
            .filter(|flush| since <= flush.date && flush.times().0 <= until)
            .try_for_each(visit)?;
    }
    Ok(())
}

async fn has_last_flush(history: &History, archive: &Archive) -> Result<bool, StorageError> {
    match &history.last_flush {
        Some(path) => Ok(archive.storage().head(path).await?.is_some()),
        None => Ok(false),
    }
}

/// `holder` is the archive that has the witnesses, if it can be read.
async fn look_up(
    history: &History,
    holder: Option<&Archive>,
    archive: &Archive,
) -> Result<Witness, ArchiveError> {
    let of_snapshot = look_up_snapshot(history, archive).await?;
    if of_snapshot == Witness::Present {
        return Ok(of_snapshot);
    }
    let of_log = if has_last_flush(history, archive).await? {
        Witness::Present
    } else if let Some(flush) = history.last_change.as_deref().and_then(Flush::of) {
        // No proof needs a meta without records, so only one with records can be contradicted.
        look_up_flush(&flush, holder, archive).await?
    } else {
        Witness::Unavailable
    };
    Ok(match (of_log, of_snapshot) {
        (Witness::Present | Witness::Unavailable, Witness::Absent | Witness::NotReached) => {
            of_snapshot
        }
        _ => of_log,
    })
}

async fn look_up_snapshot(history: &History, archive: &Archive) -> Result<Witness, StorageError> {
    let Some((at, folder)) = &history.last_snapshot else {
        return Ok(Witness::Unavailable);
    };
    let (at, catalog) = (Ts::new(*at), archive.catalog());
    if has_expired(at, archive).await? {
        return Ok(Witness::Unavailable);
    }
    if catalog.snapshot(folder).is_some()
        || !archive
            .storage()
            .list_after(folder, folder, 1)
            .await?
            .is_empty()
    {
        return Ok(Witness::Present);
    }
    let is_new_writer = History::of(archive)
        .terms
        .iter()
        .any(|term| term.from < at && !history.terms.contains(term));
    let has_newer = catalog.snapshots.iter().any(|entry| entry.at > at);
    Ok(if is_new_writer {
        Witness::Absent
    } else if at.get() <= history.end {
        // The log is the witness then. Older versions delete a snapshot within the log together with its catalog entry.
        Witness::Unavailable
    } else if archive.info.log_max < Some(at) && !has_newer {
        Witness::NotReached
    } else {
        Witness::Absent
    })
}

/// Returns whether a truncation has passed a snapshot. The safepoint has no checksum, so an older snapshot that remains overrules it.
async fn has_expired(at: Ts, archive: &Archive) -> Result<bool, StorageError> {
    let catalog = archive.catalog();
    let older = catalog
        .snapshots
        .iter()
        .rfind(|entry| entry.at < at && entry.list_digest.is_some());
    match older {
        Some(older) if (catalog.truncated_to..archive.info.log_min()).contains(&at) => Ok(archive
            .storage()
            .head(&list_path(&older.folder))
            .await?
            .is_none()),
        _ => Ok(at < archive.info.log_min()),
    }
}

/// Finds out why an archive lacks a flush that has records.
async fn look_up_flush(
    flush: &Flush,
    holder: Option<&Archive>,
    archive: &Archive,
) -> Result<Witness, ArchiveError> {
    if archive.storage().head(&flush.path).await?.is_some() {
        return Ok(Witness::Unavailable);
    }
    let mut archive = archive.clone();
    archive.raise_safepoint().await?;
    let past_log = PastLog::of(&archive).await?;
    let (oldest, newest) = flush.times();
    let end = archive.info.log_max.unwrap_or_default();
    let (from, to) = (
        oldest.prev(),
        if flush.name.max_ts.is_zero() {
            Ts::MAX
        } else {
            newest
        },
    );
    if past_log
        .compactions
        .iter()
        .any(|compaction| compaction.times.meets(from, to))
    {
        return Ok(Witness::Unavailable);
    }
    let contradicted =
        Witness::Contradicted(Ts::new(History::of(&archive).start.unwrap_or_default()));
    let found = if newest <= archive.info.log_min() {
        if end <= newest || !is_complete_before_safepoint(&archive, (from, newest)).await? {
            return Ok(Witness::Unavailable);
        }
        contradicted
    } else if end <= newest {
        let later = list_witnesses(&archive, flush.date, Ts::MAX).await?;
        if later.is_empty() {
            Witness::NotReached
        } else {
            Witness::Absent
        }
    } else {
        let proof = Box::pin(coverage::examine(&archive, &ProofScope::up_to(end), None))
            .await?
            .objects;
        let overlaps = |(after, up_to): &(Ts, Ts)| *after < to && from < *up_to;
        let is_in = |stretches: &[Stretch]| {
            stretches
                .iter()
                .any(|stretch| overlaps(&(stretch.from, stretch.to)))
        };
        // The loss of another flush of that time shows nothing: it may be the one that has replaced this one after a rollback.
        let may_include_it = |metas: &MissingMetas| {
            metas.flush_ts == flush.date || (metas.count > 1 && metas.flush_ts > flush.date)
        };
        let has_lost_others = proof.damage_times.iter().any(overlaps)
            || (proof.missing.iter().any(|metas| metas.flush_ts > from) && is_in(&proof.holes));
        if proof
            .damage
            .iter()
            .any(|damage| damage.object == flush.path)
            || (proof.missing.iter().any(may_include_it) && is_in(&proof.holes))
        {
            Witness::Lost
        } else if has_lost_others || is_in(&past_log.stretches(Ts::ZERO)) {
            Witness::Absent
        } else if is_in(&proof.holes) {
            if is_skipped(flush, &proof, &archive).await? {
                return Ok(Witness::Skipped);
            }
            Witness::Absent
        } else if is_in(&proof.unproven) {
            Witness::Absent
        } else {
            contradicted
        }
    };
    match holder {
        Some(holder) if has_log_file(flush, holder, &archive).await? => Ok(Witness::Lost),
        _ => Ok(found),
    }
}

/// Returns whether an interval is still proven although the safepoint has passed it. The safepoint has no checksum, and may be damaged.
async fn is_complete_before_safepoint(
    archive: &Archive,
    (from, to): (Ts, Ts),
) -> Result<bool, ArchiveError> {
    let head = archive.info.backup_meta.as_ref();
    let started = head.map_or(Ts::ZERO, |head| head.start_ts);
    if to <= started.max(archive.catalog().truncated_to) {
        return Ok(false);
    }

    Ok(coverage::lacking_without_safepoint(archive)
        .await?
        .into_iter()
        .all(|(after, up_to)| to <= after || up_to <= from))
}

/// Returns whether the hole at the time of a flush has no other explanation than that flush.
async fn is_skipped(
    flush: &Flush,
    proof: &Coverage,
    archive: &Archive,
) -> Result<bool, StorageError> {
    let damaged = proof.damage_times.iter().map(|(_, up_to)| *up_to);
    let losses: Vec<_> = damaged
        .chain(proof.missing.iter().map(|metas| metas.flush_ts))
        .collect();
    // An earlier loss also leaves a hole where the transactions commit that were open then.
    let needs_lost_values = |other: &Flush| {
        let begin = other.name.min_begin_ts;
        !begin.is_zero() && losses.iter().any(|loss| (begin..flush.date).contains(loss))
    };
    // A later loss voids what its writer has covered since the previous flush.
    let is_before_loss = |hole: &Stretch| {
        hole.from < flush.date
            && losses
                .iter()
                .any(|loss| (flush.times().0..=hole.to).contains(loss))
    };
    if proof.holes.iter().any(is_before_loss) {
        return Ok(false);
    }
    let (mut has_later, mut is_explained) = (false, false);
    visit_flushes(archive, flush.times().0, Ts::MAX, |other| {
        has_later |= other.date >= flush.date;
        is_explained |= needs_lost_values(&other);
        Ok(())
    })
    .await?;
    // A damaged checkpoint leaves a hole too, but no flush follows that hole.
    Ok(has_later && !is_explained)
}

/// Log files have random names, so an archive that has one of a flush has only lost the meta.
async fn has_log_file(
    flush: &Flush,
    holder: &Archive,
    archive: &Archive,
) -> Result<bool, StorageError> {
    let bytes = match get(
        holder.storage().as_ref(),
        holder.env().clock.as_ref(),
        &flush.path,
        ATTEMPTS,
    )
    .await
    {
        Err(error) if error.is_not_found() => return Ok(false),
        read => read?,
    };
    for log in pitr_format::meta::outline(&bytes)
        .map(|(_, logs)| logs)
        .unwrap_or_default()
    {
        if archive.storage().head(&log.path).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
