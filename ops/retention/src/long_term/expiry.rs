//! Retires the long-term states that nothing retains, and deletes the files that no state uses.

use std::collections::{BTreeMap, HashSet};

use jiff::Timestamp;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::{Archive, Damage};
use pitr_catalog::base;
use pitr_catalog::running::Lock;
use pitr_catalog::snapshot_folders::list_path;
use pitr_catalog::states::{Index, damage, record, record_updates, store};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::{SharedStorage, if_exists};

use super::now;
use crate::promises;
use crate::removal::{Leftovers, delete_all};

/// A folder that has been unfinished for so long belongs to a process that was killed.
const ABANDONED_AFTER_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Retires expired states and abandoned folders, and drops expired names.
pub(super) fn expire(index: &mut Index, archive: &Archive) {
    promises::update(index, archive, Ts::ZERO);
    let now = now(archive);
    let reasons = index.reasons(now, |state| state.is_discarded(archive));
    let mut expired: Vec<_> = (index.states.iter().zip(reasons))
        .filter(|(_, reasons)| reasons.is_empty())
        .map(|(state, _)| state.folder.clone())
        .collect();
    index.note_expired(expired.iter().cloned());

    let abandoned_before = time::local_now().earlier(ABANDONED_AFTER_MS);
    for (folder, began) in &index.unfinished {
        // A copy receives all states of its source, even two of one time.
        let is_superseded = archive.catalog().copy.is_none()
            && index
                .states
                .iter()
                .any(|state| state.supersedes(folder) && !state.is_discarded(archive));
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
pub(crate) async fn remove_expired(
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
    record_updates::update_all(archive, &index).await;
    sweep(storage, &index, lock, leftovers).await
}

/// Deletes what is unused in retired folders, and expires nothing.
pub(super) async fn remove_retired(storage: &SharedStorage) -> Result<(), Failure> {
    let mut lock = Lock::take(storage, Timestamp::now()).await?;
    let mut leftovers = Leftovers::default();
    let swept = match store::read(storage).await {
        Ok(index) => sweep(storage, &index, &mut lock, &mut leftovers).await,
        Err(failure) => Err(failure),
    };
    lock.release(storage).await;
    swept?;
    leftovers.into_result()
}

/// `index` must have been read under the lock.
async fn sweep(
    storage: &SharedStorage,
    index: &Index,
    lock: &mut Lock,
    leftovers: &mut Leftovers,
) -> Result<(), Failure> {
    if index.unswept.is_empty() {
        return Ok(());
    }
    let Some(used) = leftovers.note(used_files(storage, index).await) else {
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
        let record = record::path(folder);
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

    let is_complete = used.is_some() && remaining.len() == index.retired.len();
    let swept = &index.unswept;
    let recorded = store::update(storage, |index| {
        if is_complete {
            index.unswept.retain(|folder| !swept.contains(folder));
        }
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

/// Returns the files of all states; `None` if a list is damaged, so that any file may be in use. That is recorded for `status`.
async fn used_files(
    storage: &SharedStorage,
    index: &Index,
) -> Result<Option<HashSet<String>>, Failure> {
    let mut used = HashSet::new();
    for state in &index.states {
        let list = match base::read_list(storage, &Snapshot::of_state(state)).await {
            Err(failure) if matches!(failure.code, Code::ArchiveDamaged | Code::ObjectArchived) => {
                let reason = failure.one_line();
                tracing::warn!(reason, "the files of expired long-term states remain");
                if failure.code == Code::ArchiveDamaged {
                    let found = [Damage::new(list_path(&state.folder), failure.what)];
                    Box::pin(damage::record(storage, &[], &found, Ts::ZERO)).await?;
                }
                return Ok(None);
            }
            list => list?,
        };
        used.extend(
            list.objects(&state.folder)
                .into_iter()
                .map(|file| file.path),
        );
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

#[cfg(test)]
mod tests {
    use pitr_catalog::snapshot_folders::publish;
    use pitr_catalog::states::{Name, STATE_RECORD, State, new_folder, recovery};
    use pitr_format::catalog::digest;
    use pitr_format::snapshot_meta::SnapshotMeta;
    use pitr_proto::backup::File;
    use pitr_storage::StorageErrorKind;
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
    use uuid::Uuid;

    use super::*;
    use crate::fixture;
    use crate::long_term::expire_without_cut;

    fn folder(number: u64) -> String {
        new_folder(Ts::new(number), Uuid::nil())
    }

    /// Stores a named state. Each of its files is given by the state that has written it, and its name.
    async fn put_state(storage: &SharedStorage, number: u64, files: &[(u64, &str)]) {
        let own = folder(number);
        let mut meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.4".to_owned(),
            ts: Ts::new(number),
            files: Vec::new(),
        };
        for &(owner, name) in files {
            let path = format!("{}{name}", folder(owner));
            storage.put(&path, "x".into()).await.unwrap();
            meta.files.push(File {
                name: if owner == number {
                    name.to_owned()
                } else {
                    format!("/{path}")
                },
                size: 1,
                ..File::default()
            });
        }
        publish(storage, &own, &meta, "test", None).await.unwrap();

        let index = store::read(storage).await.unwrap();
        let state = State {
            at: meta.ts,
            list_digest: digest(&storage.get(&list_path(&own)).await.unwrap()),
            folder: own,
            names: vec![Name {
                name: format!("state-{number}"),
                expires: None,
            }],
            ..State::default()
        };
        let written = record::write(storage, &state, &index).await;
        written.unwrap();
        recovery::adopt(storage).await.unwrap();
    }

    /// The second state shares two files with the first, and the third one of those.
    async fn three_states() -> SharedStorage {
        let storage = fixture::log(Ts::new(1), true, Default::default()).await;
        put_state(&storage, 1, &[(1, "a.sst"), (1, "b.sst"), (1, "c.sst")]).await;
        put_state(&storage, 2, &[(1, "a.sst"), (1, "b.sst"), (2, "d.sst")]).await;
        put_state(&storage, 3, &[(1, "a.sst"), (3, "e.sst")]).await;
        storage
    }

    async fn release(storage: &SharedStorage, number: u64) {
        let (timeline, name) = (fixture::open(storage).await, format!("state-{number}"));
        let released = crate::states::release(timeline.archive(), &name).await;
        assert_eq!(released, Ok(true));
    }

    async fn run(storage: &SharedStorage) -> Result<(), Failure> {
        let timeline = fixture::open(storage).await;
        Box::pin(expire_without_cut(timeline.archive())).await
    }

    async fn objects(storage: &SharedStorage, number: u64) -> Vec<String> {
        let folder = folder(number);
        let paths = list(storage, &folder).await.unwrap().into_keys();
        paths.map(|path| path[folder.len()..].to_owned()).collect()
    }

    async fn lose_index(storage: &SharedStorage) {
        for object in storage.list(store::INDEX_DIR).await.unwrap() {
            storage.delete(&object.path).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_shared_file_remains_until_its_last_state_expires() {
        let storage = three_states().await;
        release(&storage, 1).await;
        run(&storage).await.unwrap();
        assert_eq!(objects(&storage, 1).await, ["a.sst", "b.sst"]);
        let retired = store::read(&storage).await.unwrap().retired;
        assert_eq!(retired, BTreeMap::from([(folder(1), 2)]));

        lose_index(&storage).await;
        run(&storage).await.unwrap();
        assert_eq!(objects(&storage, 1).await, ["a.sst", "b.sst"]);

        release(&storage, 2).await;
        run(&storage).await.unwrap();
        assert_eq!(objects(&storage, 1).await, ["a.sst"]);
        assert!(objects(&storage, 2).await.is_empty());

        release(&storage, 3).await;
        run(&storage).await.unwrap();
        assert!(objects(&storage, 1).await.is_empty());
        assert!(store::read(&storage).await.unwrap().retired.is_empty());
    }

    #[tokio::test]
    async fn no_file_is_deleted_while_a_list_is_damaged() {
        let storage = three_states().await;
        let path = list_path(&folder(2));
        storage.put(&path, "damaged".into()).await.unwrap();
        release(&storage, 1).await;
        run(&storage).await.unwrap();
        assert_eq!(objects(&storage, 1).await, ["a.sst", "b.sst", "c.sst"]);

        let index = store::read(&storage).await.unwrap();
        assert_eq!(index.states[0].damage.as_ref().unwrap().object, path);
        assert!(index.states[1].is_sound() && !index.unswept.is_empty());
    }

    #[tokio::test]
    async fn a_sweep_reads_no_list_unless_a_folder_was_retired() {
        let storage = three_states().await;
        release(&storage, 1).await;
        run(&storage).await.unwrap();

        // A sweep that read this list would record its damage.
        storage.delete(&list_path(&folder(2))).await.unwrap();
        let before = store::read(&storage).await.unwrap();
        assert!(!before.retired.is_empty());
        remove_retired(&storage).await.unwrap();
        assert_eq!(store::read(&storage).await, Ok(before));
    }

    #[tokio::test]
    async fn the_folders_of_killed_creations_are_found_after_the_loss_of_the_index() {
        let storage = three_states().await;
        let repeated = new_folder(Ts::new(3), Uuid::from_u128(1));
        let paths = [
            list_path(&repeated),
            format!("{}a.sst", folder(4)),
            // This may be a state that has lost its record.
            list_path(&folder(5)),
        ];
        for path in &paths {
            storage.put(path, "x".into()).await.unwrap();
        }
        lose_index(&storage).await;
        run(&storage).await.unwrap();
        assert!(list(&storage, &repeated).await.unwrap().is_empty());
        assert_eq!(objects(&storage, 4).await, ["a.sst"]);

        let backdate = |index: &mut Index| {
            index.unfinished.values_mut().for_each(|began| *began = 0);
            Ok(())
        };
        store::update(&storage, backdate).await.unwrap();
        run(&storage).await.unwrap();
        assert!(objects(&storage, 4).await.is_empty());
        assert_eq!(objects(&storage, 5).await.len(), 1);
        assert_eq!(store::read(&storage).await.unwrap().states.len(), 3);
    }

    #[tokio::test]
    async fn no_file_is_deleted_before_the_record_and_a_later_sweep_continues() {
        let storage = three_states().await;
        release(&storage, 1).await;
        let before = objects(&storage, 1).await;
        let fault = Fault::Error(When::Before, StorageErrorKind::Transient);
        let rule = Rule::always(Call::Delete, fault).on_names(|path| path.ends_with(STATE_RECORD));
        let faulty: SharedStorage =
            FaultyStorage::new(storage.clone(), FaultPlan::none().with(rule));
        run(&faulty).await.unwrap_err();
        assert_eq!(objects(&storage, 1).await, before);

        remove_retired(&storage).await.unwrap();
        assert_eq!(objects(&storage, 1).await, ["a.sst", "b.sst"]);
    }

    #[tokio::test]
    async fn a_state_that_has_lost_a_file_is_adopted_as_damaged() {
        let storage = three_states().await;
        lose_index(&storage).await;
        let shared = format!("{}b.sst", folder(1));
        storage.delete(&shared).await.unwrap();

        let index = recovery::adopt(&storage).await.unwrap();
        let sound: Vec<_> = index.states.iter().map(State::is_sound).collect();
        assert_eq!(sound, [false, false, true]);
    }
}
