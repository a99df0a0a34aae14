//! Snapshots from which a restore can begin: those in an archive itself, and others at a URL.
//!
//! Those in an archive have all of their files, or refer to files of others: see [`snapshot_folders`].

use pitr_archive::Archive;
use pitr_archive::encryption::{key_rings, require_keys};
use pitr_archive::snapshots::head::Head;
pub use pitr_archive::snapshots::head::has_all;
use pitr_archive::snapshots::{FileList, ListError};
pub use pitr_archive::snapshots::{Snapshot, SnapshotState, expected};
use pitr_failure::{Code, Failure};
use pitr_format::cipher::DataKey;
use pitr_format::object_name::{BACKUP_LOCK, SNAPSHOT_HEAD};
use pitr_format::{Ts, lock};
use pitr_notation::time;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use super::snapshot_folders::{self, list_path};
use crate::snapshot_folders::read_optional;

/// A snapshot from which a restore begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BaseReport {
    /// Its moment.
    pub at: time::Shown,
    /// Its files.
    pub files: usize,
    /// Their size.
    pub stored_bytes: u64,
}

impl BaseReport {
    /// Describes it.
    pub fn of(base: &Base) -> Self {
        BaseReport {
            at: time::show(base.ts),
            files: base.files.len(),
            stored_bytes: base.bytes(),
        }
    }
}

/// Moments of the finished snapshots in an archive, ascending, with their folders. Some may be damaged.
pub async fn list(archive: &SharedStorage) -> Result<Vec<(Ts, String)>, Failure> {
    Ok(snapshot_folders::finished(
        &snapshot_folders::objects(archive).await?,
    ))
}

/// Reads the head of a snapshot with which a restore of `log` begins. Without one, a snapshot counts as having all keys, as those of BR do.
pub async fn head_for(base: &Base, log: &Archive) -> Result<Option<Head>, Failure> {
    if base.folder.is_empty() {
        return require_own_head(&base.storage).await;
    }
    if base.storage.uri() == log.storage().uri() {
        return Ok(Head::of_archive(log, &base.folder).await?);
    }
    Ok(Head::read(&base.storage, &base.folder).await?)
}

/// Reads the head of a snapshot in a storage of its own. Fails if it is one of ours, which may have only some keys, and has lost it.
async fn require_own_head(storage: &SharedStorage) -> Result<Option<Head>, Failure> {
    let head = Head::read(storage, "").await?;
    if head.is_some() {
        return Ok(head);
    }

    let text = read_optional(storage, BACKUP_LOCK).await?;
    if text.as_deref() != Some(lock::SNAPSHOT_TEXT.as_bytes()) {
        return Ok(None);
    }

    let what = format!("`{SNAPSHOT_HEAD}` is missing, so the keys of the snapshot are unknown");
    Err(Failure::new(Code::NotASnapshot, what)
        .at(storage.uri())
        .action(format!(
            "recover the object, or use another snapshot. If this one has all keys of the log, delete its `{BACKUP_LOCK}` to use it"
        )))
}

/// Opens a snapshot of an archive for reading its files. Fails if the list of its files is not the one that the catalog knows.
pub async fn open_in(archive: &Archive, folder: &str) -> Result<Base, Failure> {
    let snapshot = Snapshot::of_catalog(archive, Ts::ZERO, folder);
    let opened = Base::open(archive.storage(), &snapshot, Tables::rocks()).await;
    opened.map_err(|error| list_failure(error, archive.storage(), folder))
}

/// Reads the file list of a snapshot, which takes no key.
pub async fn read_list(storage: &SharedStorage, snapshot: &Snapshot) -> Result<FileList, Failure> {
    let list = snapshot.read_list(storage).await;
    list.map_err(|error| unreadable(error, storage, snapshot))
}

/// Other snapshots may have been removed by hand or by older versions.
pub fn unreadable(error: ListError, storage: &SharedStorage, snapshot: &Snapshot) -> Failure {
    let is_damage = snapshot.long_term.is_some() && !matches!(error, ListError::Storage(_));
    let failure = list_failure(error, storage, &snapshot.folder);
    if !is_damage {
        return failure;
    }
    let time = time::line(snapshot.at);
    let what = format!("the long-term state of {time} is damaged: {}", failure.what);
    Failure::new(Code::ArchiveDamaged, what)
        .at(failure.place)
        .of_object(&snapshot.folder)
}

/// The key of an encrypted snapshot in an archive.
pub async fn key_in(
    archive: &SharedStorage,
    folder: &str,
    key_id: &str,
) -> Result<DataKey, Failure> {
    let path = list_path(folder);
    Ok(require_keys(archive.as_ref(), &path)?
        .of_snapshot(&path, key_id)
        .await?)
}

/// The key of the encrypted snapshots of an archive; `None` if it has no key ring.
pub async fn data_key(archive: &Archive) -> Result<Option<DataKey>, Failure> {
    let rings = key_rings(archive.storage().as_ref(), archive.env().clock.as_ref()).await?;
    match rings.first() {
        Some(ring) => Ok(Some(key_in(archive.storage(), "", &ring.key_id).await?)),
        None => Ok(None),
    }
}

/// Opens a finished snapshot without a key.
pub async fn open(storage: &SharedStorage, folder: &str) -> Result<Base, Failure> {
    let list = FileList::read(storage, folder, None).await;
    let (base, _) = base_of(list, storage, folder, None)?;
    Ok(base)
}

/// Opens a snapshot in a storage of its own for reading its files.
pub async fn open_alone(storage: &SharedStorage, key: Option<&DataKey>) -> Result<Base, Failure> {
    let (base, key_id) = base_of(FileList::read(storage, "", key).await, storage, "", key)?;
    if !base.is_locked() {
        return Ok(base);
    }
    let what = format!(
        "the snapshot is encrypted with the data key with the ID {}",
        key_id.unwrap_or_default().escape_debug()
    );
    Err(Failure::new(Code::BadKeyFile, what).at(storage.uri()).action(
        "specify that key with `--crypter.method` and `--crypter.key-file`. If the snapshot is part of an archive with a master key, \
         restore the archive with `tikv-pitr restore point`, or copy the snapshot out with `tikv-pitr snapshot export`",
    ))
}

fn base_of(
    list: Result<FileList, ListError>,
    storage: &SharedStorage,
    folder: &str,
    key: Option<&DataKey>,
) -> Result<(Base, Option<String>), Failure> {
    let list = list.map_err(|error| list_failure(error, storage, folder))?;
    let key_id = list.key_id.clone();
    Ok((
        Base::of_list(storage, folder, list, key.cloned(), Tables::rocks()),
        key_id,
    ))
}

fn list_failure(error: ListError, storage: &SharedStorage, folder: &str) -> Failure {
    let code = match error {
        ListError::Missing(_) => Code::NoBackupMeta,
        ListError::Invalid(_) => Code::NotASnapshot,
        ListError::Storage(error) => return error.into(),
    };
    Failure::from_error(code, &error)
        .at(format!("{} in {}", list_path(folder), storage.uri()))
        .of_object(list_path(folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_snapshot_of_ours_without_its_head_does_not_pass_for_one_of_all_keys() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        storage.put(BACKUP_LOCK, "of BR".into()).await.unwrap();
        assert_eq!(require_own_head(&storage).await, Ok(None));

        let text = lock::SNAPSHOT_TEXT.into();
        storage.put(BACKUP_LOCK, text).await.unwrap();
        let refusal = require_own_head(&storage).await.unwrap_err();
        assert_eq!(refusal.code, Code::NotASnapshot);

        let head = Head::new(7, Ts::new(9), &[]);
        head.write(&storage).await.unwrap();
        assert_eq!(require_own_head(&storage).await, Ok(Some(head)));
    }

    #[tokio::test]
    async fn finished_snapshots_are_found_by_their_moments() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        assert_eq!(list(&archive).await, Ok(Vec::new()));
        for path in [
            "bases/20/backupmeta",
            "bases/9/backupmeta",
            "bases/30/1/2_write.sst",
            "bases/x/backupmeta",
        ] {
            archive.put(path, "x".into()).await.unwrap();
        }
        let found = list(&archive).await.unwrap();
        assert_eq!(
            found.iter().map(|(ts, _)| ts.get()).collect::<Vec<_>>(),
            [9, 20]
        );
        assert_eq!(found[1].1, "bases/20/");
    }
}
