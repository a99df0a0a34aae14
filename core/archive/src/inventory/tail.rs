//! The unproven end of a log.
//!
//! A crash usually leaves a checkpoint that is some flushes ahead of the last proof. Giving those up costs seconds, and makes the result
//! exact, so `latest` means the time before them. A longer tail is too much to give up without asking.

use std::collections::BTreeMap;

use pitr_format::Ts;
use pitr_format::object_name::MetaName;
use pitr_storage::StorageError;

use crate::open::Archive;
use crate::open::names::flushed_since;
use crate::verdict::{Cause, Facts, Gap, Grade};

/// A tail of this length is short, however often the stores flush.
const SHORT_MS: u64 = 30 * 1000;
/// A longer one is short if no store has flushed more often in it,
const MAX_FLUSHES: usize = 8;
/// and it is no longer than a few of TiKV's default flush intervals.
const MAX_MS: u64 = 10 * 60 * 1000;

/// The flushes that a store may have made after the last reading of its metrics, if it has died since.
const MAX_BLIND_FLUSHES: usize = 4;

/// Returns the newest exact time, if `latest` is unproven only because of its last few flushes.
pub async fn proven_end(
    archive: &Archive,
    facts: &Facts,
    latest: Ts,
) -> Result<Option<Ts>, StorageError> {
    let Some(proven) = start_of_tail(archive, facts, latest) else {
        return Ok(None);
    };
    // The metrics of a store that dies are unreadable too. One that goes on flushing is alive, and an earlier time would hide that doubt.
    let is_blind = archive
        .catalog()
        .findings()
        .iter()
        .any(|it| it.to == Ts::MAX);
    if !is_blind && proven >= latest.earlier(SHORT_MS) {
        return Ok(Some(proven));
    }
    let max_flushes = if is_blind {
        MAX_BLIND_FLUSHES
    } else {
        MAX_FLUSHES
    };
    let is_short =
        proven >= latest.earlier(MAX_MS) && flushes_after(archive, proven).await? <= max_flushes;
    Ok(is_short.then_some(proven))
}

fn start_of_tail(archive: &Archive, facts: &Facts, latest: Ts) -> Option<Ts> {
    let catalog = archive.catalog();
    let is_being_sealed =
        !catalog.seals.is_empty() && archive.claim().is_some_and(|claim| claim.by_stores);
    let mut facts = facts.clone();
    if is_being_sealed && catalog.seals.until < latest {
        let unsealed = Gap::new((catalog.seals.until, latest), Cause::Unsealed);
        facts.gaps.push(unsealed);
    }

    let is_of_tail = |gap: &Gap| match gap.cause {
        Cause::Unsealed => is_being_sealed && gap.up_to >= latest,
        Cause::Unmonitored(_) => gap.up_to == Ts::MAX,
        _ => false,
    };
    let verdict = facts.judge(latest);
    if !verdict.gaps().all(is_of_tail) {
        return None;
    }
    let first_doubt = verdict.gaps().map(|gap| gap.after).min()?;
    let proven = first_doubt.max(verdict.origin()?.at);
    (facts.log_start < first_doubt && facts.judge(proven).grade == Grade::Exact).then_some(proven)
}

/// Returns how often the store with the most flushes has flushed after `time`.
async fn flushes_after(archive: &Archive, time: Ts) -> Result<usize, StorageError> {
    let mut counts = BTreeMap::<_, usize>::new();
    for path in flushed_since(archive.storage(), time.next()).await? {
        if let Ok(name) = MetaName::parse(&path) {
            *counts.entry(name.store_id).or_default() += 1;
        }
    }
    Ok(counts.into_values().max().unwrap_or_default())
}
