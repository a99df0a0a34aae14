//! A storage with many objects whose content is generated on each read, so that it takes no memory.
//!
//! Every listing is derived from `list_after`, and every read from `find`. The provided methods of
//! [`Storage`] are deliberately not forwarded: their defaults build on these, so a method that is added to
//! the trait sees the generated objects too.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage, StorageError,
    StorageErrorKind, folders_by_listing,
};

/// Read-only generated objects, in addition to those of another storage.
pub struct GeneratedStorage {
    storage: SharedStorage,
    /// Sorted by name, each with its number.
    objects: Vec<(ObjectInfo, u64)>,
    content: Box<dyn Fn(u64) -> Bytes + Send + Sync>,
}

impl GeneratedStorage {
    /// Adds `objects` to `storage`. `content` generates an object from its position in `objects`.
    pub fn new(
        storage: SharedStorage,
        objects: impl Iterator<Item = ObjectInfo>,
        content: impl Fn(u64) -> Bytes + Send + Sync + 'static,
    ) -> Self {
        let mut objects: Vec<_> = objects.zip(0..).collect();
        objects.sort();
        GeneratedStorage {
            storage,
            objects,
            content: Box::new(content),
        }
    }

    fn find(&self, path: &str) -> Option<&(ObjectInfo, u64)> {
        let position = self
            .objects
            .binary_search_by(|(object, _)| object.path.as_str().cmp(path));
        self.objects.get(position.ok()?)
    }

    fn generate(&self, path: &str) -> Option<Bytes> {
        self.find(path).map(|(_, number)| (self.content)(*number))
    }

    fn refuse_generated(&self, action: &'static str, path: &str) -> Result<()> {
        match self.find(path) {
            Some(_) => Err(self.error(StorageErrorKind::PermissionDenied, action, path)),
            None => Ok(()),
        }
    }

    fn error(&self, kind: StorageErrorKind, action: &'static str, path: &str) -> StorageError {
        StorageError {
            kind,
            cause: pitr_storage::Cause::Other,
            action,
            path: path.to_owned(),
            uri: self.uri(),
            detail: "the object is generated".to_owned(),
        }
    }
}

#[async_trait]
impl Storage for GeneratedStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        self.refuse_generated("write", path)?;
        self.storage.put(path, data).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.refuse_generated("write", path)?;
        self.storage.put_new(path, data).await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        self.refuse_generated("write", path)?;
        self.storage.replace(path, expected, data).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        match self.generate(path) {
            Some(bytes) => Ok(bytes),
            None => self.storage.get(path).await,
        }
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let Some(bytes) = self.generate(path) else {
            return self.storage.get_range(path, range).await;
        };
        match bytes.get(range.start as usize..range.end as usize) {
            Some(part) => Ok(bytes.slice_ref(part)),
            None => Err(self.error(StorageErrorKind::OutOfRange, "read", path)),
        }
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        match self.find(path) {
            Some((object, _)) => Ok(Some(object.clone())),
            None => self.storage.head(path).await,
        }
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        let listed = self.list_versions(prefix).await?;
        Ok(listed.into_iter().map(|entry| entry.object).collect())
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.list_after(prefix, "", usize::MAX).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        let mut listed = self.storage.list_after(prefix, after, most).await?;
        let first = self.objects.partition_point(|(object, _)| {
            object.path.as_str() < prefix || object.path.as_str() <= after
        });
        let generated = self.objects[first..]
            .iter()
            .take_while(|(object, _)| object.path.starts_with(prefix));
        listed.extend(generated.take(most).map(|(object, _)| ObjectVersion {
            object: object.clone(),
            version: Some("generated".to_owned()),
        }));
        listed.sort();
        listed.truncate(most);
        Ok(listed)
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.refuse_generated("delete", path)?;
        self.storage.delete(path).await
    }

    fn uri(&self) -> String {
        self.storage.uri()
    }

    async fn folders(&self) -> Result<Vec<String>> {
        folders_by_listing(self).await
    }

    async fn remove_leftovers(&self, _older_than: Duration) -> Result<u64> {
        Ok(0)
    }

    fn keys(&self) -> Option<SharedKeys> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pitr_storage::open_url;

    use super::*;
    use crate::changed_storage::{Change, ChangedStorage};

    struct Unchanged;

    impl Change for Unchanged {}

    fn content(number: u64) -> Bytes {
        format!("object {number}").into()
    }

    fn objects(listed: Result<Vec<ObjectVersion>>) -> Vec<ObjectInfo> {
        let entries = listed.unwrap().into_iter();
        entries.map(|entry| entry.object).collect()
    }

    #[tokio::test]
    async fn the_doubles_list_and_read_like_a_storage_that_holds_the_objects() {
        let (real, inner) = (
            open_url("memory://").unwrap(),
            open_url("memory://").unwrap(),
        );
        for storage in [&real, &inner] {
            storage.put("a/2", "stored".into()).await.unwrap();
        }
        let mut generated = Vec::new();
        for (path, number) in ["b/1", "a/3", "a/1"].into_iter().zip(0..) {
            real.put(path, content(number).into()).await.unwrap();
            generated.extend(real.head(path).await.unwrap());
        }
        let double = ChangedStorage {
            storage: Arc::new(GeneratedStorage::new(inner, generated.into_iter(), content)),
            change: Unchanged,
        };

        for prefix in ["", "a/", "b", "c"] {
            let expected = real.list(prefix).await.unwrap();
            assert_eq!(double.list(prefix).await.unwrap(), expected);
            assert_eq!(objects(double.list_versions(prefix).await), expected);
            assert_eq!(
                objects(double.list_after(prefix, "a/1", 10).await),
                objects(real.list_after(prefix, "a/1", 10).await)
            );
        }
        assert_eq!(double.folders().await.unwrap(), ["a", "b"]);
        let kind = |read: Result<Bytes>| read.map_err(|error| error.kind);
        for path in ["a/1", "a/2", "a/3", "b/1", "missing"] {
            assert_eq!(
                double.head(path).await.unwrap(),
                real.head(path).await.unwrap()
            );
            assert_eq!(kind(double.get(path).await), kind(real.get(path).await));
            for range in [1..4, 1..100] {
                assert_eq!(
                    kind(double.get_range(path, range.clone()).await),
                    kind(real.get_range(path, range).await)
                );
            }
        }
    }
}
