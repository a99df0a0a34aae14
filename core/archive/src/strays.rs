//! Objects that suggest a loss where nothing proves one. Found by their names alone.

use std::collections::BTreeMap;

use pitr_format::Ts;
use pitr_format::object_name::{Generation, LOG_SUFFIX, MetaName, ROOT_DIR, log_folder};
use pitr_storage::StorageError;

use crate::open::Archive;
use crate::open::names::{Names, dated_since, flushed_since, undated_metas};

/// A store flushes once or twice beyond a checkpoint that advances.
const FLUSHES_AHEAD: usize = 4;
/// Sidecars may flush every second.
const LEAST_AHEAD_MS: u64 = 30 * 1000;
/// Several of TiKV's longest usual flush intervals.
const FAR_AHEAD_MS: u64 = 15 * 60 * 1000;

/// The newest flush, if the log reaches far beyond its checkpoint. Then the checkpoint is stuck, or a copy of the archive has an old one.
pub async fn flush_beyond_checkpoint(archive: &Archive) -> Result<Option<Ts>, StorageError> {
    let Some(checkpoint) = archive
        .info
        .log_max
        .filter(|_| archive.closed_at().is_none())
    else {
        return Ok(None);
    };
    let (mut flushes, mut newest) = (BTreeMap::<_, usize>::new(), checkpoint);
    for path in flushed_since(archive.storage(), checkpoint.next()).await? {
        // An idle flush has nothing that a restore could lack.
        let has_records = |name: &MetaName| name.may_have_records_after(checkpoint);
        if let Some(name) = MetaName::parse(&path).ok().filter(has_records) {
            newest = newest.max(name.date().unwrap_or_default());
            *flushes.entry(name.store_id).or_default() += 1;
        }
    }
    let is_repeated =
        |(store, count): (&Option<u64>, &usize)| store.is_some() && *count >= FLUSHES_AHEAD;
    let limit = if flushes.iter().any(is_repeated) {
        LEAST_AHEAD_MS
    } else {
        FAR_AHEAD_MS
    };
    Ok((checkpoint < newest.earlier(limit)).then_some(newest))
}

/// The log files that begin in these times, ascending, and that no meta of their store can name. Names of TiKV 8.5.2 and older do not
/// show that.
pub async fn logs_without_meta(
    archive: &Archive,
    times: &[(Ts, Ts)],
) -> Result<Vec<String>, StorageError> {
    let Some(since) = times.iter().map(|(from, _)| *from).min() else {
        return Ok(Vec::new());
    };
    let storage = archive.storage();
    let is_in_time =
        |first: Ts, last: Ts| times.iter().any(|(from, to)| *from < last && first <= *to);
    let mut logs = Names::of_logs(storage, &format!("{ROOT_DIR}2"), &log_folder(since))
        .paths_where(|log| {
            store_and_first_record(&log.path).is_some_and(|(_, first)| is_in_time(first, first))
        })
        .await?;
    let mut metas = dated_since(storage, since, |name| {
        name.generation < Generation::G2 || is_in_time(name.min_ts, name.max_ts)
    })
    .await?;
    let undated = undated_metas(storage, since).await?;
    metas.extend(undated.into_iter().map(|listed| listed.object.path));

    let mut spans = BTreeMap::<_, BTreeMap<Ts, Ts>>::new();
    for path in metas {
        match MetaName::parse(&path) {
            Ok(name) if name.generation >= Generation::G2 => {
                let last = spans
                    .entry(name.store_id)
                    .or_default()
                    .entry(name.min_ts)
                    .or_default();
                *last = name.max_ts.max(*last);
            }
            _ => return Ok(Vec::new()),
        }
    }
    for spans in spans.values_mut() {
        let mut reached = Ts::ZERO;
        for last in spans.values_mut() {
            reached = reached.max(*last);
            *last = reached;
        }
    }
    let is_named = |store, first: Ts| {
        let before = spans
            .get(&store)
            .and_then(|spans| spans.range(..=first).next_back());
        before.is_some_and(|(_, last)| first <= *last)
    };
    logs.retain(|path| {
        store_and_first_record(path)
            .is_some_and(|(store, first)| !is_named(Some(store), first) && !is_named(None, first))
    });
    Ok(logs)
}

/// By the path `v1/DATE/HOUR/STORE/[schema-meta/]MIN_TS-UUID.log`.
fn store_and_first_record(path: &str) -> Option<(u64, Ts)> {
    let mut parts = path.strip_suffix(LOG_SUFFIX)?.split('/');
    let store = parts.nth(3)?.parse().ok()?;
    let (first, _) = parts.next_back()?.split_once('-')?;
    Some((store, Ts::new(first.parse().ok()?)))
}
