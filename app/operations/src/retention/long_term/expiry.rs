//! Retires the long-term states that nothing retains, and deletes the files that no state uses.

use std::collections::{BTreeMap, HashSet};

use jiff::Timestamp;
use pitr_archive::Archive;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::time;
use pitr_storage::{SharedStorage, if_exists};
use pitr_timeline::running::Lock;
use pitr_timeline::states::{Index, STATES_DIR, recovery, store};

use super::now;
use crate::retention::removal::{Leftovers, delete_all};

/// A folder that has been unfinished for so long belongs to a process that was killed.
const ABANDONED_AFTER_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Retires expired states and abandoned folders, and drops expired names.
pub(super) fn expire(index: &mut Index, archive: &Archive) {
    let now = now(archive);
    let reasons = index.reasons(now, |state| state.is_discarded(archive));
    let mut expired: Vec<_> = (index.states.iter().zip(reasons))
        .filter(|(_, reasons)| reasons.is_empty())
        .map(|(state, _)| state.folder.clone())
        .collect();

    let abandoned_before = time::local_now().earlier(ABANDONED_AFTER_MS);
    for (folder, began) in &index.unfinished {
        // A copy receives all states of its source, even two of one time.
        let is_superseded = archive.catalog().copy.is_none()
            && index.states.iter().any(|state| {
                folder.starts_with(&format!("{STATES_DIR}{}-", state.at))
                    && state.is_sound()
                    && !state.is_discarded(archive)
            });
        if is_superseded || Ts::new(*began) < abandoned_before {
            expired.push(folder.clone());
        }
    }

    for folder in expired {
        index.retire(&folder);
    }
    for state in &mut index.states {
        let names = &mut state.names;
        names.retain(|name| name.expires.is_none_or(|expires| now.get() < expires));
    }
}

/// Expires states, and then deletes what is unused in retired folders. Fails only if the lock is lost.
pub(in crate::retention) async fn remove_expired(
    archive: &Archive,
    lock: &mut Lock,
    leftovers: &mut Leftovers,
) -> Result<(), Failure> {
    let storage = archive.storage();
    lock.hold(storage, Timestamp::now()).await?;
    let expired = store::update(storage, |index| {
        expire(index, archive);
        Ok(())
    })
    .await;
    let Some(index) = leftovers.note(expired) else {
        return Ok(());
    };
    if index.retired.is_empty() {
        return Ok(());
    }
    let Some(used) = leftovers.note(used_files(storage, &index).await) else {
        return Ok(());
    };
    let is_used = |path: &str| match &used {
        Some(used) => used.contains(path),
        None => path.ends_with(".sst"),
    };

    let mut remaining = BTreeMap::new();
    for folder in index.retired.keys() {
        let Some(mut objects) = leftovers.note(list(storage, folder).await) else {
            continue;
        };
        let mut unused: Vec<_> = objects.keys().cloned().collect();
        unused.retain(|path| !is_used(path));

        // The record goes first, so that a rebuilt index has no state that lacks files.
        let record = recovery::record_path(folder);
        if objects.contains_key(&record) {
            unused.retain(|path| *path != record);
            if !delete_all(storage, lock, leftovers, &[record]).await? {
                continue;
            }
        }
        if delete_all(storage, lock, leftovers, &unused).await? {
            objects.retain(|path, _| is_used(path));
            let bytes = (!objects.is_empty()).then(|| objects.values().sum::<u64>());
            remaining.insert(folder.clone(), bytes);
        }
    }

    let recorded = store::update(storage, |index| {
        index
            .retired
            .retain(|folder, bytes| match remaining.get(folder) {
                Some(Some(left)) => {
                    *bytes = *left;
                    true
                }
                Some(None) => false,
                None => true,
            });
        Ok(())
    })
    .await;
    leftovers.note(recorded);
    Ok(())
}

/// Returns the files of all states; `None` if a list is damaged, so that any file may be in use.
async fn used_files(
    storage: &SharedStorage,
    index: &Index,
) -> Result<Option<HashSet<String>>, Failure> {
    let mut used = HashSet::new();
    for state in &index.states {
        let Some(files) = recovery::files(storage, state).await? else {
            tracing::warn!(
                folder = state.folder,
                "the file list of a long-term state is damaged: the files of expired states remain until `archive repair` has replaced it"
            );
            return Ok(None);
        };
        used.extend(files.into_iter().map(|file| file.path));
    }
    Ok(Some(used))
}

async fn list(storage: &SharedStorage, folder: &str) -> Result<BTreeMap<String, u64>, Failure> {
    let listed = if_exists(storage.list(folder).await)?.unwrap_or_default();
    Ok(listed
        .into_iter()
        .map(|object| (object.path, object.size))
        .collect())
}
