//! A storage whose calls a benchmark counts or delays, or whose writes it changes. Listings and reads always return what the
//! storage behind it has; [`crate::generated_storage`] adds objects.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_storage::{ObjectInfo, ObjectVersion, Payload, Result, SharedStorage, Storage};

/// What differs from the storage behind.
#[async_trait]
pub trait Change: Send + Sync {
    /// What is stored instead of `data`.
    fn write(&self, _path: &str, data: Payload) -> Payload {
        data
    }

    /// Called before each read or listing, including those that fail.
    async fn request(&self) {}

    /// Sees how many objects a listing has returned.
    async fn listed(&self, _objects: usize) {}

    /// Waits as long as the transfer of so many bytes takes.
    async fn transfer(&self, _path: &str, _bytes: usize) {}

    /// The same for a write.
    async fn upload(&self, _bytes: u64) {}
}

/// `change` in front of `storage`.
pub struct ChangedStorage<C> {
    pub storage: SharedStorage,
    pub change: C,
}

#[async_trait]
impl<C: Change> Storage for ChangedStorage<C> {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        self.change.upload(data.len()).await;
        self.storage.put(path, self.change.write(path, data)).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.change.upload(data.len()).await;
        let data = self.change.write(path, data);
        self.storage.put_new(path, data).await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        let data = self.change.write(path, data);
        self.storage.replace(path, expected, data).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.change.request().await;
        let bytes = self.storage.get(path).await?;
        self.change.transfer(path, bytes.len()).await;
        Ok(bytes)
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.change.request().await;
        let bytes = self.storage.get_range(path, range).await?;
        self.change.transfer(path, bytes.len()).await;
        Ok(bytes)
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.change.request().await;
        self.storage.head(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.change.request().await;
        let found = self.storage.list(prefix).await?;
        self.change.listed(found.len()).await;
        Ok(found)
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.change.request().await;
        let found = self.storage.list_versions(prefix).await?;
        self.change.listed(found.len()).await;
        Ok(found)
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.change.request().await;
        let found = self.storage.list_after(prefix, after, most).await?;
        self.change.listed(found.len()).await;
        Ok(found)
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.storage.delete(path).await
    }

    fn keys(&self) -> Option<pitr_storage::SharedKeys> {
        self.storage.keys()
    }

    fn uri(&self) -> String {
        self.storage.uri()
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.change.request().await;
        self.storage.folders().await
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        self.storage.remove_leftovers(older_than).await
    }
}
