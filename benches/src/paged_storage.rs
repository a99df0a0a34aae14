//! A storage in memory that lists a page in a time that does not depend on the other names, as a cloud does. `memory://` reads all names
//! for each listing, which would dominate a benchmark with many objects.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage,
    folders_by_listing, open_url,
};

/// `memory://`, with an ordered index of its names.
pub struct PagedStorage {
    objects: SharedStorage,
    names: Mutex<Names>,
}

#[derive(Default)]
struct Names {
    /// The size and the version of each object.
    sizes: BTreeMap<String, (u64, u64)>,
    writes: u64,
}

impl PagedStorage {
    /// Returns an empty one.
    pub fn open() -> Result<SharedStorage> {
        Ok(Arc::new(PagedStorage {
            objects: open_url("memory://")?,
            names: Mutex::default(),
        }))
    }

    fn add(&self, path: &str, size: u64) {
        let mut names = self.names.lock();
        names.writes += 1;
        let version = names.writes;
        names.sizes.insert(path.to_owned(), (size, version));
    }
}

#[async_trait]
impl Storage for PagedStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        let size = data.len();
        self.objects.put(path, data).await?;
        self.add(path, size);
        Ok(())
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        let size = data.len();
        self.objects.put_new(path, data).await?;
        self.add(path, size);
        Ok(())
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        let size = data.len();
        self.objects.replace(path, expected, data).await?;
        self.add(path, size);
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.objects.get(path).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.objects.get_range(path, range).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.objects.head(path).await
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
        let first = if after < prefix {
            Bound::Included(prefix)
        } else {
            Bound::Excluded(after)
        };
        let describe = |(path, (size, version)): (&String, &(u64, u64))| ObjectVersion {
            object: ObjectInfo {
                path: path.clone(),
                size: *size,
            },
            version: Some(version.to_string()),
        };
        let names = self.names.lock();
        Ok(names
            .sizes
            .range::<str, _>((first, Bound::Unbounded))
            .take_while(|(path, _)| path.starts_with(prefix))
            .take(most)
            .map(describe)
            .collect())
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.names.lock().sizes.remove(path);
        self.objects.delete(path).await
    }

    fn uri(&self) -> String {
        self.objects.uri()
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
