//! Copies the long-term states. The copy has its own index, from which a pass never removes anything.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::Damage;
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::stored::StoredObject;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::digest;
use pitr_format::object_name::{FILE_DIGESTS, SNAPSHOT_HEAD};
use pitr_foundation::time;
use pitr_storage::SharedStorage;
use pitr_timeline::running::running;
use pitr_timeline::snapshot_folders::{self, list_path};
use pitr_timeline::states::merging::merge;
use pitr_timeline::states::{
    Index, KeepPolicy, PolicyChange, State, damage, folder_of, record, store,
};
use pitr_timeline::summary;
use tokio::time::sleep;

use crate::destination;
use crate::transfer::{Transfer, TransferError, Write, tolerate, unless_refused};

/// How long a pass waits for a truncation of the copy, in seconds.
const MAX_WAIT: u32 = 600;

/// The sizes of the objects at the destination, by their paths.
pub(crate) type Sizes = HashMap<String, u64>;

/// The result of one pass.
#[derive(Default)]
pub(crate) struct Pass {
    /// The objects of the source that have kept states from being copied.
    pub damage: Vec<Damage>,
    /// What the copy has lost and could not recover, if the pass has checked that.
    pub lost: Option<Vec<Damage>>,
}

/// Copies the states that the copy lacks and would retain. `is_full`: also checks those that it has.
pub(crate) async fn copy_all(transfer: &Transfer, is_full: bool) -> Result<Pass, Failure> {
    let source = store::read(&transfer.from).await?;
    let mut pass = Pass::default();
    if source.generation == 0 && source.states.is_empty() {
        return Ok(pass);
    }
    let pair = destination::prepare(transfer, false, Depth::Recent).await?;
    let checkpoint = pair.source.info.log_max.unwrap_or_default();
    let now = checkpoint.min(time::local_now());
    let index = store::update(&transfer.to, |index| {
        raise_policy(index, &source.policy);
        for state in &source.states {
            merge(index, state, now);
        }
        Ok(())
    })
    .await?;

    let wanted = missing(&index, &source.states, now, |state| {
        state.is_discarded(&pair.source) || state.is_discarded(&pair.copy)
    });
    let mut has_copied = false;
    if !wanted.is_empty() {
        let mut sizes = store::sizes(&transfer.to).await?;
        for state in &wanted {
            match tolerate(copy_one(transfer, state, &mut sizes).await)? {
                Ok(()) => has_copied = true,
                Err(found) if exists(&transfer.from, state).await? => pass.damage.push(found),
                Err(_) => {}
            }
        }
    }

    if has_copied {
        wait_for_truncation(&transfer.to).await?;
    }
    if has_copied || is_full {
        pass.lost = Some(recover(transfer).await?);
    }
    Ok(pass)
}

/// Raises each count to that of another policy, and adopts its time zone.
pub(crate) fn raise_policy(index: &mut Index, other: &KeepPolicy) {
    let counts = [other.weekly, other.monthly, other.yearly].map(Some);
    let change = PolicyChange::raising(counts, Some(other.timezone.as_str()));
    index.policy = change.apply(&index.policy);
}

/// Returns those of the `offered` states that `index` lacks and would retain, oldest first.
pub(crate) fn missing(
    index: &Index,
    offered: &[State],
    now: Ts,
    is_discarded: impl Fn(&State) -> bool,
) -> Vec<State> {
    let mut merged = index.clone();
    for state in offered {
        if index.state(&state.folder).is_none() && !is_discarded(state) {
            merged.insert(state.clone());
        }
    }
    let reasons = merged.reasons(now, is_discarded);
    (merged.states.into_iter().zip(reasons))
        .filter(|(state, reasons)| !reasons.is_empty() && index.state(&state.folder).is_none())
        .map(|(state, _)| state)
        .collect()
}

/// Returns whether retention has not deleted a state meanwhile.
pub(crate) async fn exists(storage: &SharedStorage, state: &State) -> Result<bool, Failure> {
    Ok(store::read(storage).await?.state(&state.folder).is_some())
}

/// Copies a state and enters it. The caller checks its files afterwards, because a truncation may have been deleting shared ones.
pub(crate) async fn copy_one(
    transfer: &Transfer,
    state: &State,
    sizes: &mut Sizes,
) -> Result<(), TransferError> {
    let (folder, began) = (&state.folder, time::local_now());
    store::update(&transfer.to, |index| {
        if index.state(folder).is_none() {
            index.retired.remove(folder);
            (index.unfinished.entry(folder.clone())).or_insert(began.get());
        }
        Ok(())
    })
    .await?;

    let mut shared = BTreeMap::<String, u64>::new();
    for file in fill(transfer, state, sizes).await? {
        if let Some(other) = folder_of(&file.path) {
            *shared.entry(other.to_owned()).or_default() += file.size;
        }
    }
    // Every file has matched its digest. The merge adds the names, which another state may have.
    let entry = State {
        names: Vec::new(),
        damage: None,
        ..state.clone()
    };
    let index = store::update(&transfer.to, |index| {
        if index.commit(&entry, None) {
            merge(index, state, Ts::ZERO);
        }
        for (other, bytes) in &shared {
            index.retire_shared(other, *bytes);
        }
        Ok(())
    })
    .await?;

    let Some(committed) = index.state(folder) else {
        let what = "a truncation of the destination removed it while it was being copied";
        return Err(Damage::new(folder, what).into());
    };
    let path = record::path(folder);
    let record = record::encode(committed, &index);
    Ok(transfer.put(&path, record.into(), Write::New).await?)
}

/// Checks the list of a state, and returns its files.
pub(crate) fn decode_list(state: &State, bytes: &[u8]) -> Result<Vec<StoredObject>, Damage> {
    let path = list_path(&state.folder);
    if digest(bytes) != state.list_digest {
        let what = "its SHA-256 does not match the index of the long-term states";
        return Err(Damage::new(path, what));
    }
    let meta =
        snapshot_folders::decode(&state.folder, bytes).map_err(|error| Damage::new(path, error))?;
    let stored = |file| StoredObject::of_snapshot_file(&state.folder, file);
    Ok(meta.files.iter().map(stored).collect())
}

/// Transfers the objects of a state that are missing or truncated at the destination, and its list last. Returns its files.
async fn fill(
    transfer: &Transfer,
    state: &State,
    sizes: &mut Sizes,
) -> Result<Vec<StoredObject>, TransferError> {
    let path = list_path(&state.folder);
    let own = tolerate(transfer.get(&transfer.to, &path).await)?;
    let (files, list) = match own.and_then(|bytes| decode_list(state, &bytes)) {
        Ok(files) => (files, None),
        Err(_) => {
            let bytes = transfer.get(&transfer.from, &path).await?;
            (decode_list(state, &bytes)?, Some(bytes))
        }
    };

    let write_of = |path: &str| match sizes.get(path) {
        Some(_) => Write::Replace,
        None => Write::New,
    };
    let missing: Vec<_> = (files.iter())
        .filter(|file| sizes.get(&file.path) != Some(&file.size))
        .map(|file| (file.clone(), write_of(&file.path)))
        .collect();
    futures::stream::iter(missing)
        .map(|(file, write)| async move { transfer.object(&file, write).await })
        .buffer_unordered(transfer.options.concurrency)
        .try_collect::<()>()
        .await?;

    let head = format!("{}{SNAPSHOT_HEAD}", state.folder);
    if sizes.get(&head) != Some(&(state.head.len() as u64)) {
        let bytes = Bytes::from(state.head.clone());
        transfer.complete(&head, bytes).await?;
    }
    for optional in optional_objects(state) {
        if !sizes.contains_key(&optional) {
            transfer.optional(&optional).await?;
        }
    }
    if let Some(list) = list {
        transfer.put(&path, list.into(), write_of(&path)).await?;
    }
    sizes.extend(files.iter().map(|file| (file.path.clone(), file.size)));
    Ok(files)
}

/// The objects of a state that a restore can do without.
pub(crate) fn optional_objects(state: &State) -> [String; 2] {
    let folder = &state.folder;
    [format!("{folder}{FILE_DIGESTS}"), summary::path(folder)]
}

/// A truncation that began before a state was entered does not know which files that needs.
async fn wait_for_truncation(storage: &SharedStorage) -> Result<(), Failure> {
    let mut waited = 0;
    while let Some(truncation) = running(storage).await? {
        if waited == MAX_WAIT {
            return Err(truncation.refusal().at(storage.uri()));
        }
        sleep(Duration::from_secs(1)).await;
        waited += 1;
    }
    Ok(())
}

/// Copies again what the states of the copy have lost. Returns what stays lost, and records it in the index.
async fn recover(transfer: &Transfer) -> Result<Vec<Damage>, Failure> {
    let index = store::read(&transfer.to).await?;
    let (mut sizes, mut lost) = (store::sizes(&transfer.to).await?, Vec::new());
    for state in &index.states {
        let found = match unless_refused(tolerate(fill(transfer, state, &mut sizes).await))? {
            Some(Ok(_)) => None,
            Some(Err(found)) => Some(found),
            None => Some(Damage::new(
                &state.folder,
                "the storage refuses to replace a damaged object of this long-term state",
            )),
        };
        let record = record::path(&state.folder);
        if (found.is_none() && sizes.contains_key(&record)) || !exists(&transfer.to, state).await? {
            continue;
        }
        lost.extend(found);
        if !sizes.contains_key(&record) {
            let bytes = record::encode(state, &index);
            transfer.put(&record, bytes.into(), Write::New).await?;
        }
    }

    lost.sort();
    lost.dedup();
    if !lost.is_empty() {
        damage::record(&transfer.to, &lost).await?;
    }
    Ok(lost)
}
