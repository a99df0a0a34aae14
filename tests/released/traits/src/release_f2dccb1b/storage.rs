//! The traits of `pitr-storage`.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_format::cipher::DataKey;
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_storage::{
    ArchiveKeys, ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage,
    WriteKeys,
};

/// Forwards all methods.
pub struct ForwardingKeys(pub SharedKeys);

#[async_trait]
impl ArchiveKeys for ForwardingKeys {
    async fn of_slice(&self, object: &str, info: &FileEncryptionInfo) -> Result<DataKey> {
        self.0.of_slice(object, info).await
    }

    async fn of_snapshot(&self, object: &str, key_id: &str) -> Result<DataKey> {
        self.0.of_snapshot(object, key_id).await
    }

    async fn for_writing(&self) -> Result<WriteKeys> {
        self.0.for_writing().await
    }

    fn is_required(&self) -> bool {
        self.0.is_required()
    }
}

/// Forwards all methods.
pub struct CompleteStorage(pub SharedStorage);

#[async_trait]
impl Storage for CompleteStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        self.0.put(path, data).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.0.put_new(path, data).await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        self.0.replace(path, expected, data).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.0.get(path).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.0.get_range(path, range).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.0.head(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.0.list(prefix).await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.0.list_versions(prefix).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.0.list_after(prefix, after, most).await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.0.folders().await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.0.delete(path).await
    }

    fn uri(&self) -> String {
        self.0.uri()
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        self.0.remove_leftovers(older_than).await
    }

    fn keys(&self) -> Option<SharedKeys> {
        self.0.keys()
    }
}
