//! A snapshot as the beginning of a restore: SST files with the newest version of every key at one moment. Stock TiKV
//! writes them for `backup txn`; the log brings what came later.
//!
//! A file that is read whole is compared with its SHA-256, the checksums of its blocks, and its counts. One that has a
//! [summary](crate::restore::known_files::KnownFiles) passed those checks earlier, and only the target reads it again.

use std::sync::Arc;

use pitr_archive::encryption::require_keys;
use pitr_archive::snapshots::folders::list_path;
use pitr_archive::snapshots::{FileList, ListError, Snapshot};
use pitr_archive::table_file::{FileCipher, TableObject};
use pitr_format::cipher::{DataKey, IV_LEN};
use pitr_format::object_name::snapshot_file;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::backup::File;
use pitr_storage::SharedStorage;

use crate::sst::Tables;

/// Decrypts bytes of a file with this initial vector, from an offset on.
pub type Decrypt = Arc<dyn Fn(&[u8], u64, &mut [u8]) -> Result<(), String> + Send + Sync>;

/// A snapshot.
#[derive(Clone)]
pub struct Base {
    /// Where its files lie.
    pub storage: SharedStorage,
    /// What their names in the storage begin with: empty, or a folder with `/` at its end. See [`Base::path_of`].
    pub folder: String,
    /// The cluster that it was taken of.
    pub cluster_id: u64,
    /// Everything that was committed up to here is in it.
    pub ts: Ts,
    /// The files.
    pub files: Vec<File>,
    /// Encoded ranges that are taken of it; none = all. What lies outside of the log's ranges would come back as of
    /// another moment.
    pub ranges: Vec<EncodedRange>,
    /// Opens them.
    pub tables: Tables,
    /// For files that are encrypted.
    pub decrypt: Option<Decrypt>,
}

impl Base {
    /// Opens a snapshot of an archive, with the keys of its storage.
    pub async fn open(
        storage: &SharedStorage,
        snapshot: &Snapshot,
        tables: Tables,
    ) -> Result<Base, ListError> {
        let (folder, path) = (&snapshot.folder, list_path(&snapshot.folder));
        let list = snapshot.read_list(storage).await?;
        let key = match &list.key_id {
            Some(id) => Some(
                require_keys(storage.as_ref(), &path)?
                    .of_snapshot(&path, id)
                    .await?,
            ),
            None => None,
        };
        Ok(Base::of_list(storage, folder, list, key, tables))
    }

    /// The snapshot with these files. It is [locked](Base::is_locked) if they are encrypted and `key` is not theirs.
    pub fn of_list(
        storage: &SharedStorage,
        folder: &str,
        list: FileList,
        key: Option<DataKey>,
        tables: Tables,
    ) -> Base {
        let decrypt: Option<Decrypt> = match (key, &list.key_id) {
            (Some(key), id) if id.as_ref().is_none_or(|id| *id == key.id()) => {
                Some(Arc::new(move |iv, offset, data| {
                    key.apply(iv, offset, data)
                        .map_err(|error| error.to_string())
                }))
            }
            (_, Some(_)) => Some(Arc::new(|_, _, _| Err("there is no key".to_owned()))),
            _ => None,
        };
        Base {
            storage: storage.clone(),
            folder: folder.to_owned(),
            cluster_id: list.meta.cluster_id,
            ts: list.meta.ts,
            files: list.meta.files,
            ranges: Vec::new(),
            tables,
            decrypt,
        }
    }

    /// Where a file lies in the storage. A snapshot can refer to files of others: their names begin with `/`, and the folder of the snapshot
    /// is not theirs.
    pub fn path_of(&self, file: &File) -> String {
        snapshot_file(&self.folder, &file.name)
    }

    /// The object of a file, for reading parts of it.
    pub fn object_of(&self, file: &File) -> TableObject {
        let cipher = self.decrypt.clone().map(|decrypt| -> FileCipher {
            let iv = file.cipher_iv.clone();
            Arc::new(move |offset, data| decrypt(&iv, offset, data))
        });
        TableObject {
            path: self.path_of(file),
            size: file.size,
            cipher,
        }
    }

    /// Whether the files are encrypted, and it was opened without their key: then only its list can be used.
    pub fn is_locked(&self) -> bool {
        self.decrypt
            .as_ref()
            .is_some_and(|decrypt| decrypt(&[0; IV_LEN], 0, &mut []).is_err())
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }
}
