//! Which key opens what, before and after a rotation.

use bytes::Bytes;
use pitr_format::catalog::CATALOG_DIR;
use pitr_format::key_ring::KEYS_DIR;
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::{SharedStorage, StorageError, open_url};
use tempfile::TempDir;

use crate::{Keys, MasterKey, read_data_key, rotation, sharing};

struct Archive {
    dir: TempDir,
    storage: SharedStorage,
}

/// What a writer has left.
struct Written {
    slice: FileEncryptionInfo,
    snapshot_key_id: String,
}

impl Archive {
    fn new() -> Self {
        Archive {
            dir: tempfile::tempdir().unwrap(),
            storage: open_url("memory://").unwrap(),
        }
    }

    fn master(&self, number: u8) -> MasterKey {
        let file = self.dir.path().join(number.to_string());
        std::fs::write(&file, hex::encode([number; 32]) + "\n").unwrap();
        MasterKey::of_file(&file).unwrap()
    }

    fn keys(&self, numbers: &[u8]) -> Keys {
        Keys {
            masters: numbers.iter().map(|number| self.master(*number)).collect(),
            ..Keys::default()
        }
    }

    async fn write(&self, keys: &Keys) -> Written {
        let keys = keys
            .open(self.storage.clone())
            .keys()
            .unwrap()
            .for_writing()
            .await
            .unwrap();
        let slice = keys
            .slices
            .encrypt(Default::default(), &mut [Bytes::from_static(b"data")]);
        Written {
            slice,
            snapshot_key_id: keys.snapshots.id(),
        }
    }

    async fn read(&self, keys: &Keys, written: &Written) -> Result<(), StorageError> {
        let keys = keys.open(self.storage.clone()).keys().unwrap();
        keys.of_snapshot("list", &written.snapshot_key_id).await?;
        keys.of_slice("log", &written.slice).await.map(drop)
    }

    async fn delete(&self, folder: &str) {
        for object in self.storage.list(folder).await.unwrap() {
            self.storage.delete(&object.path).await.unwrap();
        }
    }
}

#[tokio::test]
async fn both_keys_open_everything_until_one_is_removed() {
    let archive = Archive::new();
    let (old, new) = (archive.keys(&[1]), archive.keys(&[2]));
    let before = archive.write(&old).await;
    let refused = archive.read(&new, &before).await.unwrap_err().to_string();
    assert!(
        refused.contains(&archive.master(1).to_string()),
        "{refused}"
    );

    rotation::enroll(&archive.storage, &archive.keys(&[2, 1]))
        .await
        .unwrap();
    let after = archive.write(&new).await;
    archive.read(&new, &before).await.unwrap();
    archive.read(&old, &before).await.unwrap();
    archive.read(&old, &after).await.unwrap();

    rotation::remove(&archive.storage, &old, &archive.master(1))
        .await
        .unwrap_err();
    let ring = rotation::remove(&archive.storage, &new, &archive.master(1))
        .await
        .unwrap();
    assert_eq!(ring.wrapped.len(), 1);
    archive.read(&old, &before).await.unwrap_err();
    archive.read(&old, &after).await.unwrap_err();
    archive.read(&new, &before).await.unwrap();
    archive.read(&new, &after).await.unwrap();
    // An entry for the ring would be opened by the removed key and an old generation.
    let slice = archive.write(&new).await.slice;
    assert!(
        matches!(slice.mode, Some(Mode::MasterKeyBased(keys)) if keys.data_key_encrypted_content.len() == 1)
    );
    rotation::remove(&archive.storage, &new, &archive.master(2))
        .await
        .unwrap_err();
}

#[tokio::test]
async fn either_copy_of_the_key_ring_is_enough() {
    for lost in [KEYS_DIR, CATALOG_DIR] {
        let archive = Archive::new();
        let written = archive.write(&archive.keys(&[1])).await;
        archive.delete(lost).await;
        archive.read(&archive.keys(&[1]), &written).await.unwrap();
        assert!(
            rotation::check(&archive.storage, &Keys::default())
                .await
                .is_err()
        );
        assert!(
            rotation::check(&archive.storage, &archive.keys(&[2]))
                .await
                .is_err()
        );
    }
}

#[tokio::test]
async fn sidecars_find_a_plain_data_key_that_is_not_in_the_task() {
    let archive = Archive::new();
    let file = archive.dir.path().join("data");
    std::fs::write(&file, "5a".repeat(16)).unwrap();
    let given = Keys {
        data: read_data_key("AES128-CTR", &file).unwrap(),
        data_file: Some(file),
        ..Keys::default()
    };
    rotation::enroll(&archive.storage, &given).await.unwrap();
    let task = pitr_proto::backup::StreamBackupTaskInfo {
        security_config: given.security_config(false).unwrap(),
        ..Default::default()
    };
    let of_task = Keys::of_task(&task, &Default::default()).unwrap();
    assert!(of_task.data.is_none() && of_task.is_required);
    let written = archive.write(&of_task).await;
    archive.read(&given, &written).await.unwrap();

    rotation::add(&archive.storage, &given, &archive.master(1))
        .await
        .unwrap();
    archive.read(&archive.keys(&[1]), &written).await.unwrap();
    let with_master = archive.write(&archive.keys(&[1])).await;
    archive.read(&given, &with_master).await.unwrap();

    for old in [1, 2] {
        let new = archive.keys(&[old + 1]);
        rotation::add(&archive.storage, &archive.keys(&[old]), &new.masters[0])
            .await
            .unwrap();
        rotation::remove(&archive.storage, &new, &archive.master(old))
            .await
            .unwrap();
        archive
            .read(&given, &archive.write(&new).await)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_master_key_is_stored_in_the_ring_only_for_a_writer_that_needs_it() {
    let archive = Archive::new();
    let (first, second) = (archive.keys(&[1]), archive.keys(&[2]));
    rotation::enroll(&archive.storage, &archive.keys(&[1, 2]))
        .await
        .unwrap();
    // TiKV writes only the first entry, and BR reads only that, without the ring.
    let mut slice = archive.write(&second).await.slice;
    let Some(Mode::MasterKeyBased(wrapped)) = &mut slice.mode else {
        panic!("{slice:?}")
    };
    wrapped.data_key_encrypted_content.truncate(1);
    let without_ring = second.open(Archive::new().storage).keys().unwrap();
    let data_key = without_ring.of_slice("log", &slice).await.unwrap();

    let running_reader = first.open(archive.storage.clone()).keys().unwrap();
    running_reader.of_slice("log", &slice).await.unwrap_err();
    sharing::share_key_files(&archive.storage, &second)
        .await
        .unwrap();
    assert_eq!(
        running_reader.of_slice("log", &slice).await.unwrap(),
        data_key
    );
}
