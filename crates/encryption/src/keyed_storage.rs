//! A storage that has keys, and is otherwise the same.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage,
};

pub(crate) struct KeyedStorage {
    pub inner: SharedStorage,
    pub keys: SharedKeys,
}

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl Storage for KeyedStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        self.inner.put(path, data).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.inner.put_new(path, data).await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        self.inner.replace(path, expected, data).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.inner.get(path).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.inner.get_range(path, range).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.inner.head(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.inner.list(prefix).await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.inner.list_versions(prefix).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.inner.list_after(prefix, after, most).await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.inner.folders().await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.inner.delete(path).await
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        self.inner.remove_leftovers(older_than).await
    }

    fn uri(&self) -> String {
        self.inner.uri()
    }

    fn keys(&self) -> Option<SharedKeys> {
        Some(self.keys.clone())
    }
}
