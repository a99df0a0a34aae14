//! Opens a long-term state for reading. The index is to it what the catalog is to other snapshots.

use pitr_archive::Damage;
use pitr_archive::snapshots::FileList;
use pitr_archive::stored::StoredObject;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::catalog::digest;
use pitr_foundation::time;
use pitr_restore_worker::base::Base;
use pitr_storage::{SharedStorage, if_exists};

use super::index::State;
use crate::Timeline;
use crate::base::key_in;
use crate::snapshot_folders::{decode, key_id, list_path};
use crate::snapshot_head::Head;

/// Reads the file list of a state, which takes no key. Fails with [`Code::ArchiveDamaged`] if it is missing or has changed.
pub async fn list(storage: &SharedStorage, state: &State) -> Result<FileList, Failure> {
    let examined = examine_list(storage, state).await?;
    examined.map_err(|damage| damaged(storage, state, &damage))
}

/// Like [`list`], but only the storage can fail this.
pub(super) async fn examine_list(
    storage: &SharedStorage,
    state: &State,
) -> Result<Result<FileList, Damage>, Failure> {
    let (folder, path) = (&state.folder, list_path(&state.folder));
    let Some(bytes) = if_exists(storage.get(&path).await)? else {
        return Ok(Err(Damage::new(path, "the file list is missing")));
    };
    if digest(&bytes) != state.list_digest {
        let what = "the file list has changed: its SHA-256 does not match the index";
        return Ok(Err(Damage::new(path, what)));
    }

    Ok(match decode(folder, &bytes) {
        Ok(meta) if meta.ts == state.at => Ok(FileList::new(meta, key_id(folder, &bytes))),
        Ok(_) => Err(Damage::new(path, "the file list is that of another time")),
        Err(error) => Err(Damage::new(path, error)),
    })
}

/// Returns the files that a state needs, including shared ones; `None` if its list is missing or damaged.
pub async fn files(
    storage: &SharedStorage,
    state: &State,
) -> Result<Option<Vec<StoredObject>>, Failure> {
    let Ok(list) = examine_list(storage, state).await? else {
        return Ok(None);
    };
    let stored = |file| StoredObject::of_snapshot_file(&state.folder, file);
    Ok(Some(list.meta.files.iter().map(stored).collect()))
}

/// Opens a state for reading its files, with the key of the archive.
pub async fn base(timeline: &Timeline, state: &State) -> Result<Base, Failure> {
    let storage = timeline.storage();
    let list = list(storage, state).await?;
    let key = match &list.key_id {
        Some(id) => Some(key_in(storage, &state.folder, id).await?),
        None => None,
    };
    let tables = timeline.tables.clone();
    Ok(Base::of_list(storage, &state.folder, list, key, tables))
}

/// Decodes the head of a state, which says which keys it has.
pub fn head(storage: &SharedStorage, state: &State) -> Result<Head, Failure> {
    serde_json::from_str(&state.head).map_err(|error| {
        let what = format!("its head in the index cannot be decoded: {error}");
        damaged(storage, state, &Damage::new(state.folder.as_str(), what))
    })
}

fn damaged(storage: &SharedStorage, state: &State, damage: &Damage) -> Failure {
    let what = format!(
        "the long-term state of {} is damaged: {}",
        time::line(state.at),
        damage.what
    );
    Failure::new(Code::ArchiveDamaged, what)
        .at(format!("{} in {}", damage.object, storage.uri()))
        .action(advice![
            "recover the object with ",
            NextCommand::archive_repair(),
            " or from an older version of the bucket"
        ])
}
