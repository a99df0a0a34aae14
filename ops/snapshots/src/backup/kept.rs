//! What a snapshot that is being taken leaves in its storage, so that the same command can go on with it after any end:
//! its [`Head`](pitr_catalog::snapshot_head::Head) says of which moment and which keys it is, and stays; the answers of the stores lie in [`ANSWERS`] until
//! `backupmeta` has them all.

use std::collections::BTreeMap;

use pitr_buckets::storage::if_exists;
use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::backup::{BackupRange, File, MetaFile};
use pitr_storage::{SharedStorage, StorageError};
use prost::Message;

use super::answered::Answered;

/// Folder of the answers.
const ANSWERS: &str = "tikv-pitr/snapshot-answers/";

/// Keeps answers, some at a time.
#[derive(Default)]
pub(super) struct Keeper {
    objects: u64,
    pending: Vec<BackupRange>,
}

impl Keeper {
    /// Reads what was kept before, as far as its files are there and belong to this moment.
    pub async fn load(
        storage: &SharedStorage,
        ts: Ts,
        answered: &mut Answered,
    ) -> Result<Self, Failure> {
        let mut keeper = Keeper::default();
        let all = storage.list("").await?;
        let sizes: BTreeMap<_, _> = all.iter().map(|o| (o.path.as_str(), o.size)).collect();
        let is_there = |file: &File| {
            let size = sizes.get(file.name.as_str());
            size == Some(&file.size) && file.end_version == ts.get()
        };
        for object in listed(storage).await? {
            let bytes = storage.get(&object).await?;
            // The stores are asked again for the ranges of a damaged record.
            let kept = MetaFile::decode(bytes).unwrap_or_default();
            for range in kept.backup_ranges {
                if !range.files.iter().all(is_there) {
                    continue;
                }
                answered.add(
                    EncodedRange::new(range.start_key, range.end_key),
                    range.files,
                );
            }
            keeper.objects += 1;
        }
        Ok(keeper)
    }

    /// Takes an answer, by encoded keys.
    pub fn add(&mut self, range: &EncodedRange, files: &[File]) {
        self.pending.push(BackupRange {
            start_key: range.start.clone(),
            end_key: range.end.clone(),
            files: files.to_vec(),
        });
    }

    /// Writes what came since the last time.
    pub async fn flush(&mut self, storage: &SharedStorage) -> Result<(), StorageError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let kept = MetaFile {
            backup_ranges: self.pending.clone(),
            ..MetaFile::default()
        };
        let path = format!("{ANSWERS}{:08}", self.objects);
        storage.put(&path, kept.encode_to_vec().into()).await?;
        self.objects += 1;
        self.pending.clear();
        Ok(())
    }

    /// Removes everything; what stays means nothing any more.
    pub async fn remove(storage: &SharedStorage) {
        for object in listed(storage).await.unwrap_or_default() {
            if let Err(error) = storage.delete(&object).await {
                tracing::debug!(%error, "cannot delete a progress record of a finished snapshot");
            }
        }
    }
}

async fn listed(storage: &SharedStorage) -> Result<Vec<String>, StorageError> {
    let found = if_exists(storage.list(ANSWERS).await)?.unwrap_or_default();
    Ok(found.into_iter().map(|object| object.path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_the_stores_answered_is_known_to_the_next_process() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        let mut keeper = Keeper::default();
        let file = File {
            name: "a".to_owned(),
            size: 1,
            end_version: 9,
            ..File::default()
        };
        storage.put("a", "x".into()).await.unwrap();
        for (start, end) in [("a", "c"), ("c", "d")] {
            keeper.add(&EncodedRange::new(start, end), std::slice::from_ref(&file));
            keeper.flush(&storage).await.unwrap();
        }
        keeper.flush(&storage).await.unwrap();
        let mut answered = Answered::default();
        let again = Keeper::load(&storage, Ts::new(9), &mut answered).await;
        let again = again.unwrap();
        assert_eq!(again.objects, 2);
        let all = [EncodedRange::new("a", "e")];
        assert_eq!(answered.gaps(&all), [EncodedRange::new("d", "e")]);
        assert_eq!(answered.into_files(), [file.clone(), file]);
        // Files of another moment, or files that are gone, are asked for again.
        let mut other = Answered::default();
        Keeper::load(&storage, Ts::new(8), &mut other)
            .await
            .unwrap();
        storage.delete("a").await.unwrap();
        Keeper::load(&storage, Ts::new(9), &mut other)
            .await
            .unwrap();
        assert_eq!(other.gaps(&all), all);
        Keeper::remove(&storage).await;
        assert_eq!(listed(&storage).await.unwrap(), Vec::<String>::new());
    }
}
