//! Finds the objects of the log that are missing or truncated in the copy, and copies them again. If that is not possible, the catalog
//! of the copy records the gap.
//!
//! Only a full pass proves the whole copy. The others list its recent objects, and schedule a full pass if one of them was lost.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use pitr_archive::coverage::{self, Coverage, ProofScope};
use pitr_archive::open::MetaNames;
use pitr_archive::{Archive, Damage};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::meta_index::position;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, log_folder};
use pitr_format::seal::SEALS_DIR;
use pitr_format::ts::{self, joined};
use pitr_notation::time;
use pitr_storage::{SharedStorage, StorageError};

use crate::checkpoint::{holes_of, missed, set_missed};
use crate::destination::{Pair, update_catalog};
use crate::log::{CheckedMeta, times_of};
use crate::transfer::{Transfer, Write, tolerate, unless_refused};

/// How far before the checkpoint each pass watches the objects.
const WATCHED_MS: u64 = 60 * 60 * 1000;
/// Objects of each kind that are watched. Requested flushes write at most 9,000 log files into the folders of two hours.
const MAX_WATCHED: usize = 10_000;
/// The folders of log files are named after days.
const LOG_PREFIX: &str = "v1/2";

/// The sizes of the recent objects of a copy.
pub(crate) struct RecentObjects {
    checkpoint: Ts,
    sizes: HashMap<String, u64>,
}

impl RecentObjects {
    pub async fn list(copy: &SharedStorage, checkpoint: Ts) -> Result<Self, StorageError> {
        let since = checkpoint.earlier(WATCHED_MS);
        let mut sizes = HashMap::new();
        for (prefix, after) in [
            (LOG_PREFIX, log_folder(since)),
            (META_DIR, position(since)),
            (SEALS_DIR, format!("{SEALS_DIR}{:016X}", since.get())),
        ] {
            let listed = copy
                .list_after(prefix, &after, MAX_WATCHED)
                .await?
                .into_iter();
            sizes.extend(
                listed
                    .take(MAX_WATCHED)
                    .map(|listed| (listed.object.path, listed.object.size)),
            );
        }
        Ok(RecentObjects { checkpoint, sizes })
    }

    /// Returns whether one of them has disappeared or was truncated.
    pub async fn have_shrunk(&self, copy: &SharedStorage) -> Result<bool, StorageError> {
        let now = RecentObjects::list(copy, self.checkpoint).await?;
        for (path, size) in &self.sizes {
            // A new log file of one store pushes those of the next stores off the page.
            if now.sizes.get(path) < Some(size)
                && copy
                    .head(path)
                    .await?
                    .is_none_or(|found| found.size < *size)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Proves the copy, and recovers what it can. Returns what remains lost. The missing metas have been copied already.
pub(crate) async fn recover(
    transfer: &Transfer,
    pair: &Pair,
    cache: Option<&Path>,
) -> Result<Vec<Damage>, Failure> {
    // Metas after the checkpoint are not copied again, so their log files are checked too.
    let Some(until) = pair.source.info.log_max.max(pair.copy.info.log_max) else {
        return Ok(Vec::new());
    };
    let (copy, scope) = (
        pair.copy.assuming(pair.copy.catalog().clone(), until),
        ProofScope::up_to(until),
    );
    let mut proof = coverage::examine(&copy, &scope, cache).await?.objects;
    let written = transfer.progress.objects.load(Relaxed);
    copy_seals(transfer, &copy).await?;
    copy_log_files(transfer, &proof).await?;
    if transfer.progress.objects.load(Relaxed) != written {
        proof = coverage::examine(&copy, &scope, cache).await?.objects;
    }
    record_gaps(transfer, &pair.copy, proof).await
}

async fn copy_seals(transfer: &Transfer, copy: &Archive) -> Result<(), Failure> {
    for part in &copy.catalog().seals.parts {
        if transfer.get_seal(&transfer.to, part).await?.is_err()
            && let Ok(bytes) = transfer.get_seal(&transfer.from, part).await?
        {
            let path = part.path();
            unless_refused(transfer.put(&path, bytes.into(), Write::Replace).await)?;
        }
    }
    Ok(())
}

async fn copy_log_files(transfer: &Transfer, proof: &Coverage) -> Result<(), Failure> {
    let mut wanted = BTreeMap::new();
    for (damage, times) in proof.damage.iter().zip(&proof.damage_times) {
        if damage.object.ends_with(LOG_SUFFIX)
            && transfer.from.head(&damage.object).await?.is_some()
        {
            wanted.insert(damage.object.clone(), *times);
        }
    }
    // Their digests are in their metas.
    let mut names = MetaNames::all(&transfer.to);
    let times = joined(wanted.values().copied());
    while !wanted.is_empty()
        && let Some(listed) = names.next().await?
    {
        let path = listed.object.path;
        let (from, to) = times_of(&path);
        if !times
            .iter()
            .any(|(after, up_to)| *after < to && from < *up_to)
        {
            continue;
        }
        let meta = tolerate(transfer.get(&transfer.to, &path).await)?
            .and_then(|bytes| CheckedMeta::decode(&path, bytes));
        for log in meta.map(|meta| meta.logs).unwrap_or_default() {
            if wanted.remove(&log.path).is_some() {
                tracing::warn!(
                    object = log.path,
                    "an object of the copy is missing or truncated; copying it again"
                );
                unless_refused(tolerate(transfer.object(&log, Write::Replace).await))?;
            }
        }
    }
    Ok(())
}

/// Records the holes before the checkpoint, so that no command offers their times. The checkpoint stops at later ones.
async fn record_gaps(
    transfer: &Transfer,
    copy: &Archive,
    proof: Coverage,
) -> Result<Vec<Damage>, Failure> {
    let (begin, end) = (copy.info.log_min(), copy.info.log_max.unwrap_or_default());
    let known = missed(copy.catalog());
    let unrecorded = |(from, to): (Ts, Ts)| {
        let mut parts = ts::without((from.max(begin), to.min(end)), &known);
        parts.retain(|(from, to)| from < to);
        parts
    };
    let holes = joined(
        holes_of(copy, &proof)
            .await?
            .into_iter()
            .flat_map(unrecorded),
    );
    // A meta in a recorded gap may never have been copied.
    let damage = proof.damage.into_iter().zip(proof.damage_times);
    let mut lost: Vec<_> = damage
        .filter(|(damage, times)| {
            damage.object.ends_with(LOG_SUFFIX) || !unrecorded(*times).is_empty()
        })
        .map(|(damage, _)| damage)
        .collect();
    let Some((from, to)) = holes.first() else {
        return Ok(lost);
    };
    if lost.is_empty() {
        lost.push(Damage::new(
            META_DIR,
            format!(
                "metas are missing between {} and {}",
                time::line(*from),
                time::line(*to)
            ),
        ));
    }
    update_catalog(transfer, |catalog| {
        set_missed(catalog, [missed(catalog), holes.clone()].concat());
    })
    .await?;
    Ok(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_object_that_leaves_the_watched_page_is_lost_only_if_it_is_gone() {
        let copy = pitr_storage::open_url("memory://").unwrap();
        let checkpoint = Ts::compose(1_790_000_000_000, 0);
        let path = |number: usize| format!("{}1/{number:04}.log", log_folder(checkpoint));
        for number in 1..=MAX_WATCHED {
            copy.put(&path(number), "x".into()).await.unwrap();
        }
        let watched = RecentObjects::list(&copy, checkpoint).await.unwrap();

        copy.put(&path(0), "x".into()).await.unwrap();
        assert!(!watched.have_shrunk(&copy).await.unwrap());
        copy.delete(&path(MAX_WATCHED)).await.unwrap();
        assert!(watched.have_shrunk(&copy).await.unwrap());
    }
}
