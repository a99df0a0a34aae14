//! Checks that a backup has every file that its `backupmeta` names. A failed copy or a lifecycle rule can leave only a part of them.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use pitr_buckets::listing::Listing;
use pitr_failure::{Exit, Failure};
use pitr_proto::backup::{File, MetaFile};
use pitr_storage::SharedStorage;
use prost::Message;

use super::field_numbers::{DATA_FILES, DDL_INDEX, FILE_INDEX, FILES, META_FILES, SCHEMA_INDEX};
use super::fields::{Fields, Value};

const BACKUP_META: &str = "backupmeta";

/// Returns the name of a file that is missing, has another size, or is metadata that cannot be read. Data files are not read.
pub(super) async fn find_damaged(
    storage: &SharedStorage,
    folder: &str,
) -> Result<Option<String>, Failure> {
    let mut check = Check::default();
    let mut listing = Listing::new(storage, folder);
    while let Some(object) = listing.next().await? {
        let name = object.path.strip_prefix(folder);
        if let Some(name) = name.filter(|name| name.ends_with(".sst")) {
            check.sizes.insert(check.hasher.hash_one(name), object.size);
        }
    }

    check.unread.push(BACKUP_META.to_owned());
    let mut seen = BTreeSet::new();
    while let Some(name) = check.unread.pop() {
        if !seen.insert(name.clone()) {
            continue;
        }
        match check.read(storage, folder, &name).await {
            Ok(true) => {}
            Err(failure) if failure.exit() == Exit::TryAgain => return Err(failure),
            Ok(false) | Err(_) => return Ok(Some(check.missing.unwrap_or(name))),
        }
    }
    Ok(None)
}

#[derive(Default)]
struct Check {
    hasher: RandomState,
    /// The sizes of the data files, by the hash of their name: the names would take ten times the memory.
    sizes: HashMap<u64, u64>,
    /// The names of metadata files.
    unread: Vec<String>,
    /// A data file that is absent, or has another size.
    missing: Option<String>,
}

impl Check {
    /// Returns whether a metadata file is readable, and its data files exist.
    async fn read(
        &mut self,
        storage: &SharedStorage,
        folder: &str,
        name: &str,
    ) -> Result<bool, Failure> {
        let Some(object) = storage.head(&format!("{folder}{name}")).await? else {
            return Ok(false);
        };
        let wanted: &[u32] = if name == BACKUP_META {
            &[FILES, FILE_INDEX, SCHEMA_INDEX, DDL_INDEX]
        } else {
            &[META_FILES, DATA_FILES]
        };
        Fields::of(storage, &object)
            .read(wanted, |field, value| self.visit(field, value))
            .await
    }

    fn visit(&mut self, field: u32, value: Value) -> bool {
        let Value::Message(message) = value else {
            return true;
        };
        match field {
            FILES | DATA_FILES => File::decode(message).is_ok_and(|file| self.has(&file)),
            META_FILES => File::decode(message)
                .map(|file| self.unread.push(file.name))
                .is_ok(),
            _ => MetaFile::decode(message).is_ok_and(|index| {
                let names = index.meta_files.into_iter().map(|file| file.name);
                self.unread.extend(names);
                index.data_files.iter().all(|file| self.has(file))
            }),
        }
    }

    fn has(&mut self, file: &File) -> bool {
        let size = self.sizes.get(&self.hasher.hash_one(file.name.as_str()));
        // Old versions record no size.
        let exists = size.is_some_and(|size| file.size == 0 || *size == file.size);
        if !exists {
            self.missing = Some(file.name.clone());
        }
        exists
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::BackupMeta;

    use super::*;

    fn file(name: &str) -> File {
        File {
            name: name.to_owned(),
            size: 3,
            ..File::default()
        }
    }

    fn index(name: &str) -> Option<MetaFile> {
        Some(MetaFile {
            meta_files: vec![file(name)],
            ..MetaFile::default()
        })
    }

    #[tokio::test]
    async fn every_file_that_the_metadata_or_its_indexes_name_must_exist_with_its_size() {
        let meta = BackupMeta {
            // More than one part.
            files: vec![
                File {
                    start_key: vec![0; 1000].into(),
                    ..file("1/a.sst")
                };
                5000
            ],
            file_index: index("backupmeta.datafile.1"),
            schema_index: index("backupmeta.schema.2"),
            ..BackupMeta::default()
        };
        let leaf = MetaFile {
            data_files: vec![file("2/b.sst")],
            ..MetaFile::default()
        };
        let objects = [
            ("backupmeta", meta.encode_to_vec()),
            ("backupmeta.datafile.1", leaf.encode_to_vec()),
            ("backupmeta.schema.2", Vec::new()),
            ("1/a.sst", b"sst".to_vec()),
            ("2/b.sst", b"sst".to_vec()),
        ];
        let storage = pitr_storage::open_url("memory://").unwrap();
        for (name, bytes) in &objects {
            let path = format!("full/{name}");
            storage.put(&path, bytes.clone().into()).await.unwrap();
        }

        for (name, bytes) in objects {
            assert_eq!(find_damaged(&storage, "full/").await, Ok(None));
            let (path, damaged) = (format!("full/{name}"), Ok(Some(name.to_owned())));
            storage.put(&path, "x".into()).await.unwrap();
            assert_eq!(find_damaged(&storage, "full/").await, damaged);
            storage.delete(&path).await.unwrap();
            assert_eq!(find_damaged(&storage, "full/").await, damaged);
            storage.put(&path, bytes.into()).await.unwrap();
        }
    }
}
