//! A backup of tables, as `br backup full`, `db` and `table` write it. Source: pingcap/tidb `br/pkg/metautil`, `br/pkg/backup`.
//!
//! It has the schemas and the rows of some tables, and no keys that begin with `m`. So it is no [`Base`], from which all keys would be
//! restored: only a [`TableBase`] makes one, for key ranges that it covers.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use pitr_archive::snapshots::FileList;
use pitr_archive::snapshots::head::has_all;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::cipher::{DataKey, IV_LEN};
use pitr_format::object_name::BACKUP_META;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_proto::backup::{self, File, MetaFile};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::open::{ExternalSnapshot, OpenError};
use pitr_restore_worker::sst::Tables;
use pitr_storage::{ObjectInfo, SharedStorage};
use prost::Message;
use tokio::sync::OnceCell;

use super::field_numbers::{
    DATA_FILES, FILE_INDEX, FILES, LEAF_SCHEMAS, META_FILES, SCHEMA_INDEX, SCHEMAS,
};
use super::fields::{Fields, Value};
use super::header::Header;
use super::schema::{Schema, row_range};
use crate::open_failure::of_hook;

/// A longer list of files is read again for each selection of keys.
const MAX_CACHED_FILES: usize = 50_000;
/// A storage with one of these folders is a log, or a snapshot of this program.
const OTHER_FOLDERS: [&str; 2] = ["v1/", "tikv-pitr/"];

/// See the module.
pub struct TableBackup {
    storage: SharedStorage,
    /// Empty, or with a trailing slash.
    folder: String,
    meta: ObjectInfo,
    /// The key of all files, and the IV of `meta`.
    cipher: Option<(DataKey, [u8; IV_LEN])>,
    cluster_id: u64,
    ts: Ts,
    physical_ids: OnceCell<BTreeSet<i64>>,
    files: OnceLock<Vec<File>>,
}

impl TableBackup {
    pub(super) fn is_encrypted(&self) -> bool {
        self.cipher.is_some()
    }

    /// Returns `None` if the folder has no `backupmeta`, or that of a log or of a snapshot of transactional data. Refuses other kinds of
    /// backup. `key` is used only if the backup is encrypted.
    pub(super) async fn open(
        storage: &SharedStorage,
        folder: &str,
        key: Option<&DataKey>,
    ) -> Result<Option<Self>, Failure> {
        let Some(meta) = storage.head(&format!("{folder}{BACKUP_META}")).await? else {
            return Ok(None);
        };
        let mut header = Header::read(Fields::of(storage, &meta)).await?;
        let mut cipher = None;
        if let Some(key) = key
            && header.is_none()
            && meta.size > IV_LEN as u64
        {
            let iv = storage.get_range(&meta.path, 0..IV_LEN as u64).await?;
            let iv = <[u8; IV_LEN]>::try_from(&iv[..]).map_err(Failure::internal)?;
            let fields = Fields::of(storage, &meta).encrypted(key, iv, IV_LEN as u64);
            header = Header::read(fields).await?;
            cipher = Some((key.clone(), iv));
        }

        let place = format!("{} in {}", meta.path, storage.uri());
        let Some(header) = header else {
            for other in OTHER_FOLDERS {
                let prefix = format!("{folder}{other}");
                if !storage.list_after(&prefix, "", 1).await?.is_empty() {
                    return Ok(None);
                }
            }
            let what = match key {
                Some(_) => "the backup is encrypted with another key, or is damaged",
                None => "the backup is encrypted or damaged",
            };
            return Err(Failure::new(Code::BadKeyFile, what).at(place).action(
                "specify the key of `br backup` with `--crypter.method` and `--crypter.key-file`",
            ));
        };
        if header.is_log_or_snapshot() {
            return Ok(None);
        }
        if let Some(kind) = header.unsupported() {
            let what = format!("rows cannot be read from {kind}");
            return Err(Failure::new(Code::NotASnapshot, what)
                .at(place)
                .action("specify a backup of `br backup full` without `--lastbackupts`"));
        }
        Ok(Some(TableBackup {
            storage: storage.clone(),
            folder: folder.to_owned(),
            meta,
            cipher,
            cluster_id: header.cluster_id(),
            ts: Ts::new(header.end_version()),
            physical_ids: OnceCell::new(),
            files: OnceLock::new(),
        }))
    }

    /// Its point in time.
    pub fn ts(&self) -> Ts {
        self.ts
    }

    /// The cluster that it was taken of.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Where it is, without credentials.
    pub fn uri(&self) -> String {
        if self.folder.is_empty() {
            return self.storage.uri();
        }
        format!("{} in {}", self.folder, self.storage.uri())
    }

    /// Visits all schemas, in no order. A checksum is known only at the end of a metadata file, so a failure invalidates all of them.
    pub async fn schemas(
        &self,
        mut visit: impl FnMut(Schema) -> Result<(), Failure> + Send,
    ) -> Result<(), Failure> {
        let mut is_empty = true;
        let walking = self.walk(|stored: backup::Schema| {
            is_empty = false;
            visit(Schema::of(stored).map_err(|error| self.bad_schema(&error))?)
        });
        walking.await?;

        // `backupmeta` has no checksum, and is still a message if it is cut between two fields. The schemas follow the files.
        if is_empty {
            return Err(self.damaged(&self.meta.path, "the backup has no schemas"));
        }
        Ok(())
    }

    /// Returns whether it has only one database, as `br backup db` and `br backup table` write it. A full backup also has `mysql`.
    pub(super) async fn has_one_database(&self) -> Result<bool, Failure> {
        let (mut first, mut has_another) = (None, false);
        let reading = self.schemas(|schema| {
            has_another = *first.get_or_insert_with(|| schema.db.clone()) != schema.db;
            if has_another {
                // This ends the reading.
                return Err(Failure::new(Code::Internal, "it has several databases"));
            }
            Ok(())
        });
        match reading.await {
            Err(failure) if failure.exit() == Exit::TryAgain && !has_another => Err(failure),
            // Damage is reported when the backup is used.
            read => Ok(read.is_ok()),
        }
    }

    /// The tables and partitions whose rows it has, also if there were none.
    pub async fn physical_ids(&self) -> Result<&BTreeSet<i64>, Failure> {
        self.physical_ids
            .get_or_try_init(|| self.read_physical_ids())
            .await
    }

    async fn read_physical_ids(&self) -> Result<BTreeSet<i64>, Failure> {
        let mut ids = BTreeSet::new();
        let reading = self.schemas(|schema| {
            let own = schema.physical_ids();
            ids.extend(own.map_err(|error| self.bad_schema(&error))?);
            Ok(())
        });
        reading.await?;
        Ok(ids)
    }

    /// Selects by key range, because a file can span several tables.
    async fn files_of(&self, keys: &[RawRange]) -> Result<Vec<File>, Failure> {
        let is_wanted =
            |file: &File| ranges::overlap(keys, &(file.start_key.clone(), file.end_key.clone()));
        if let Some(all) = self.files.get() {
            return Ok(all.iter().filter(|file| is_wanted(file)).cloned().collect());
        }

        let (mut wanted, mut all) = (Vec::new(), Some(Vec::new()));
        let walking = self.walk(|mut file: File| {
            // `backupmeta` has no checksum, and a wrong time would skip a part of the log.
            if file.end_version != 0 && file.end_version != self.ts.get() {
                let what = "the time of the backup differs from that of its files";
                return Err(self.damaged(&self.meta.path, what));
            }
            // Such a file would never be selected, and its rows would seem not to exist.
            if !file.end_key.is_empty() && file.end_key <= file.start_key {
                let what = format!("the key range of the file {} is empty", file.name);
                return Err(self.damaged(&self.meta.path, &what));
            }
            file.table_metas = Vec::new();
            if is_wanted(&file) {
                wanted.push(file.clone());
            }
            match &mut all {
                Some(files) if files.len() < MAX_CACHED_FILES => files.push(file),
                _ => all = None,
            }
            Ok(())
        });
        walking.await?;
        if let Some(all) = all {
            self.files.get_or_init(|| all);
        }
        Ok(wanted)
    }

    /// Visits the entries in `backupmeta`, and those in the tree of metadata files below it.
    async fn walk<T: Entry>(
        &self,
        mut visit: impl FnMut(T) -> Result<(), Failure> + Send,
    ) -> Result<(), Failure> {
        let (mut unread, mut seen) = (Vec::new(), BTreeSet::new());
        self.read_node(None, &mut unread, &mut visit).await?;
        while let Some(node) = unread.pop() {
            if !seen.insert(node.name.clone()) {
                let path = format!("{}{}", self.folder, node.name);
                return Err(self.damaged(&path, "the metadata file is listed twice"));
            }
            self.read_node(Some(&node), &mut unread, &mut visit).await?;
        }
        Ok(())
    }

    /// Reads a metadata file, or else `backupmeta`.
    async fn read_node<T: Entry>(
        &self,
        node: Option<&File>,
        unread: &mut Vec<File>,
        visit: &mut (impl FnMut(T) -> Result<(), Failure> + Send),
    ) -> Result<(), Failure> {
        let object = match node {
            None => self.meta.clone(),
            Some(node) => {
                let path = format!("{}{}", self.folder, node.name);
                let object = self.storage.head(&path).await?;
                object.ok_or_else(|| self.damaged(&path, "the metadata file is missing"))?
            }
        };
        let plain = Fields::of(&self.storage, &object);
        let fields = match (node, &self.cipher) {
            (None, None) => plain,
            (None, Some((key, iv))) => plain.encrypted(key, *iv, IV_LEN as u64),
            (Some(node), None) => plain.checked(&node.sha256),
            (Some(node), Some((key, _))) => {
                let Ok(iv) = <[u8; IV_LEN]>::try_from(&node.cipher_iv[..]) else {
                    return Err(self.damaged(&object.path, "the IV of the file is invalid"));
                };
                plain.encrypted(key, iv, 0).checked(&node.sha256)
            }
        };
        let (entries, children) = match node {
            None => (T::IN_ROOT, T::INDEX),
            Some(_) => (T::IN_LEAF, META_FILES),
        };

        let (wanted, mut visited) = ([entries, children], Ok(()));
        let reading = fields.read(&wanted, |field, value| {
            let Value::Message(message) = value else {
                return true;
            };
            // Entries that were decoded from `Bytes` would hold on to the whole buffer.
            let message = &message[..];
            let found = if field == entries {
                T::decode(message).map(|entry| vec![entry])
            } else if node.is_some() {
                File::decode(message).map(|child| {
                    unread.push(child);
                    Vec::new()
                })
            } else {
                MetaFile::decode(message).map(|mut index| {
                    unread.append(&mut index.meta_files);
                    T::of_index(index)
                })
            };
            let Ok(found) = found else {
                return false;
            };
            visited = found.into_iter().try_for_each(&mut *visit);
            visited.is_ok()
        });
        let is_intact = reading.await?;
        visited?;
        if !is_intact {
            let what = "the metadata is malformed, or does not match its SHA-256";
            return Err(self.damaged(&object.path, what));
        }
        Ok(())
    }

    fn bad_schema(&self, error: &serde_json::Error) -> Failure {
        let what = format!("a schema of the backup cannot be read: {error}");
        self.damaged(&self.meta.path, &what)
    }

    fn damaged(&self, path: &str, what: &str) -> Failure {
        Failure::new(Code::ArchiveDamaged, what)
            .at(format!("{path} in {}", self.storage.uri()))
            .effect("no rows were read")
            .action("recover the object from a copy, or specify another full backup with `--snapshot URL`")
    }
}

/// What the metadata lists, with the numbers of its fields.
trait Entry: Message + Default + Send {
    /// In `BackupMeta`.
    const IN_ROOT: u32;
    /// The root of the tree, in `BackupMeta`.
    const INDEX: u32;
    /// In `MetaFile`.
    const IN_LEAF: u32;

    fn of_index(index: MetaFile) -> Vec<Self>;
}

impl Entry for File {
    const IN_ROOT: u32 = FILES;
    const INDEX: u32 = FILE_INDEX;
    const IN_LEAF: u32 = DATA_FILES;

    fn of_index(index: MetaFile) -> Vec<Self> {
        index.data_files
    }
}

impl Entry for backup::Schema {
    const IN_ROOT: u32 = SCHEMAS;
    const INDEX: u32 = SCHEMA_INDEX;
    const IN_LEAF: u32 = LEAF_SCHEMAS;

    fn of_index(index: MetaFile) -> Vec<Self> {
        index.schemas
    }
}

/// A backup of tables with which a read of rows begins. See [`BrArchive::rows`](crate::br::reader::BrArchive::rows).
#[derive(Clone)]
pub struct TableBase {
    pub(super) backup: Arc<TableBackup>,
    /// Tables and partitions that had no rows at its time.
    pub(super) new_ids: Arc<BTreeSet<i64>>,
}

#[async_trait]
impl ExternalSnapshot for TableBase {
    fn ts(&self) -> Ts {
        self.backup.ts
    }

    async fn open(&self, keys: &[RawRange], tables: Tables) -> Result<Base, OpenError> {
        self.files_of(keys, tables).await.map_err(of_hook)
    }
}

impl TableBase {
    /// Returns the files of these keys. Fails unless they are rows that the backup covers: others would seem not to exist.
    async fn files_of(&self, keys: &[RawRange], tables: Tables) -> Result<Base, Failure> {
        let backup = self.backup.as_ref();
        let ids = backup.physical_ids().await?;
        if keys.is_empty() {
            return Err(self.not_covered(&(Bytes::new(), Bytes::new())));
        }
        for range in keys {
            let is_covered = table_of_rows(range)
                .is_some_and(|id| ids.contains(&id) || self.new_ids.contains(&id));
            if !is_covered {
                return Err(self.not_covered(range));
            }
        }

        let meta = SnapshotMeta {
            cluster_id: backup.cluster_id,
            cluster_version: String::new(),
            ts: backup.ts,
            files: Box::pin(backup.files_of(keys)).await?,
        };
        let key = backup.cipher.as_ref().map(|(key, _)| key.clone());
        let list = FileList::new(meta, None);
        Ok(Base::of_list(
            &backup.storage,
            &backup.folder,
            list,
            key,
            tables,
        ))
    }

    fn not_covered(&self, range: &RawRange) -> Failure {
        let what = match table_of_rows(range) {
            Some(id) => format!(
                "the backup lacks the table or partition with the ID {id}, which was filtered out, dropped, or being reorganized at that time"
            ),
            None => format!(
                "only rows can be read from a backup of tables, not the keys {}",
                ranges::show(range)
            ),
        };
        Failure::new(Code::OtherRanges, what)
            .at(self.backup.uri())
            .effect("no rows were read")
            .action("specify a backup or a snapshot that has this data with `--snapshot URL`")
    }
}

/// The table or partition among whose rows a whole range lies.
fn table_of_rows(range: &RawRange) -> Option<i64> {
    tidb_keys::table_of(&range.0)
        .filter(|id| has_all(&[row_range(*id)], std::slice::from_ref(range)))
}
