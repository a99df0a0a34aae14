//! Repairs the long-term states: their index first, then their files and lists.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::{Archive, Damage};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::object_name::SNAPSHOT_HEAD;
use pitr_foundation::time;
use pitr_timeline::snapshot_folders::list_path;
use pitr_timeline::states::merging::rename_conflicts;
use pitr_timeline::states::recovery::{self, Unindexed};
use pitr_timeline::states::store::{self, INDEX_DIR};
use pitr_timeline::states::{Index, State, damage, record};

use super::{Repair, with_state_in_copy};
use crate::states::{copy_one, decode_list, exists, missing, optional_objects, raise_policy};
use crate::transfer::{Write, tolerate};

/// The files that were read, with the damage that remains.
type Checked = HashMap<String, Option<Damage>>;

/// `fork` is the time after which the copy has another history.
pub(super) async fn repair(
    repair: &Repair,
    archive: &Archive,
    fork: Option<Ts>,
) -> Result<(), Failure> {
    let storage = archive.storage();
    let of_copy = match store::read(&repair.transfer.from).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            Box::pin(recovery::rebuild(&repair.transfer.from)).await?
        }
        read => read?,
    };
    if of_copy == Index::default() && store::is_unused(storage).await? {
        return Ok(());
    }
    let mut index = repair_index(repair, &of_copy).await?;

    // A state that the policy or a name retains was lost, unless retention has deleted it.
    let mut offered = of_copy.states;
    offered.retain(|state| !index.expired.contains(&state.folder));
    for state in &mut offered {
        rename_conflicts(state, &index);
    }
    let lost = missing(&index, &offered, time::local_now(), |state| {
        state.is_discarded(archive)
            || state.is_discarded(&repair.copy)
            || fork.is_some_and(|fork| state.at > fork)
    });
    bring_back(repair, &lost).await?;
    if repair.write != Write::Never {
        index = store::read(storage).await?;
    }

    let (mut checked, mut intact, mut remaining) = (Checked::new(), HashSet::new(), Vec::new());
    for state in &index.states {
        let found = repair_state(repair, state, &index, &mut checked).await?;
        if found.is_empty() {
            intact.insert(state.folder.clone());
        } else if exists(storage, state).await.unwrap_or(true) {
            remaining.extend(found);
        }
    }
    remaining.sort();
    remaining.dedup();
    for found in &remaining {
        repair.note_unrepaired(found.clone());
    }
    if repair.write == Write::Never {
        return Ok(());
    }

    store::update(storage, |index| {
        for state in &mut index.states {
            if intact.contains(&state.folder) {
                state.damage = None;
            }
        }
        Ok(())
    })
    .await?;
    if !remaining.is_empty() {
        damage::record(storage, &remaining).await?;
    }
    Ok(())
}

/// Returns the repaired index.
async fn repair_index(repair: &Repair, of_copy: &Index) -> Result<Index, Failure> {
    let (storage, is_dry_run) = (&repair.transfer.to, repair.write == Write::Never);
    let mut index = match store::read(storage).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            let mut index = recovery::rebuild(storage).await?;
            if !of_copy.policy.is_empty() {
                raise_policy(&mut index, &of_copy.policy);
            }
            // Otherwise another repair was faster.
            if is_dry_run || store::write(storage, &index).await? {
                repair.note_repaired(Damage::new(INDEX_DIR, failure.what));
            }
            return Ok(index);
        }
        read => read?,
    };

    let was_lost = index.generation == 0;
    if !was_lost {
        let bytes = store::encode(&index);
        for path in store::paths(index.generation) {
            let found = match tolerate(repair.transfer.get(storage, &path).await)? {
                Ok(own) if store::decode::<Index>(&path, &own)?.is_some() => continue,
                Ok(_) => Damage::new(&path, "its SHA-256 does not match its content"),
                Err(found) => found,
            };
            if store::newest_generation(storage).await? == index.generation {
                rewrite(repair, found, bytes.clone()).await?;
            }
        }
    }

    let unindexed = Unindexed::find(storage, &index).await?;
    let mut lost_entries = unindexed.states.clone();
    if was_lost {
        lost_entries.extend_from_slice(&index.states);
    }
    let has_lost_entries = was_lost || !lost_entries.is_empty();
    let restore = |index: &mut Index| {
        if has_lost_entries && !of_copy.policy.is_empty() {
            raise_policy(index, &of_copy.policy);
        }
        unindexed.apply(index);
        Ok::<_, Failure>(())
    };
    if is_dry_run {
        restore(&mut index)?;
    } else {
        index = store::update(storage, restore).await?;
    }
    for state in &lost_entries {
        let what = "the index of the long-term states lacks this state";
        repair.note_repaired(Damage::new(&state.folder, what));
    }
    Ok(index)
}

/// Copies the states of which the archive has neither an entry nor a record.
async fn bring_back(repair: &Repair, states: &[State]) -> Result<(), Failure> {
    if states.is_empty() {
        return Ok(());
    }
    let mut sizes = store::sizes(&repair.transfer.to).await?;
    for state in states {
        let lost = Damage::new(&state.folder, "this long-term state is missing");
        if repair.write != Write::Never
            && let Err(in_copy) = tolerate(copy_one(&repair.transfer, state, &mut sizes).await)?
        {
            repair.note_unrepaired(with_state_in_copy(lost, &in_copy));
        } else {
            repair.note_repaired(lost);
        }
    }
    Ok(())
}

/// Returns the damage that remains in the list or the files of a state.
async fn repair_state(
    repair: &Repair,
    state: &State,
    index: &Index,
    checked: &mut Checked,
) -> Result<Vec<Damage>, Failure> {
    let (transfer, path) = (&repair.transfer, list_path(&state.folder));
    let own = tolerate(transfer.get(&transfer.to, &path).await)?;
    let files = match own.and_then(|bytes| decode_list(state, &bytes)) {
        Ok(files) => files,
        Err(found) => {
            let other = tolerate(transfer.get(&transfer.from, &path).await)?;
            match other.and_then(|bytes| Ok((decode_list(state, &bytes)?, bytes))) {
                Ok((files, bytes)) => {
                    rewrite(repair, found, bytes).await?;
                    files
                }
                Err(in_copy) => return Ok(vec![with_state_in_copy(found, &in_copy)]),
            }
        }
    };

    let mut unchecked = files.clone();
    unchecked.retain(|file| !checked.contains_key(&file.path));
    let results: Vec<_> = futures::stream::iter(unchecked)
        .map(|file| async move {
            let remaining = repair.object(&file).await?.err();
            Ok::<_, Failure>((file.path, remaining))
        })
        .buffer_unordered(transfer.options.concurrency)
        .try_collect()
        .await?;
    checked.extend(results);

    let head = format!("{}{SNAPSHOT_HEAD}", state.folder);
    let found = match tolerate(transfer.get(&transfer.to, &head).await)? {
        Ok(bytes) if is_same_json(&bytes, state.head.as_bytes()) => None,
        Ok(_) => Some(Damage::new(&head, "it does not describe this state")),
        Err(found) => Some(found),
    };
    if let Some(found) = found {
        rewrite(repair, found, Bytes::from(state.head.clone())).await?;
    }
    let record = record::read(&transfer.to, &state.folder).await?;
    if record.is_none() {
        let path = record::path(&state.folder);
        let found = Damage::new(path, "it is missing or damaged");
        rewrite(repair, found, record::encode(state, index)).await?;
    }
    if repair.write != Write::Never {
        for path in optional_objects(state) {
            transfer.optional(&path).await?;
        }
    }

    Ok(files
        .iter()
        .filter_map(|file| checked.get(&file.path)?.clone())
        .collect())
}

fn is_same_json(first: &[u8], second: &[u8]) -> bool {
    let parse = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).ok();
    parse(first) == parse(second)
}

async fn rewrite(repair: &Repair, found: Damage, bytes: Bytes) -> Result<(), Failure> {
    let transfer = &repair.transfer;
    transfer
        .put(&found.object, bytes.into(), repair.write)
        .await?;
    repair.note_repaired(found);
    Ok(())
}
