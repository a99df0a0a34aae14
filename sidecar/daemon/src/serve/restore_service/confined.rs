//! A read-only directory whose symbolic links cannot lead out of the allowed directories.

use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_buckets::storage::without_links;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage, StorageError,
    StorageErrorKind,
};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// A dead network mount never answers, and other workers can take over only after an error.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const READ_ONLY: &str = "a restore worker only reads";

/// Whether a path is in one of the directories, after following links. Neither has to exist.
pub(super) fn is_below(path: &Path, directories: &[PathBuf]) -> bool {
    resolve(path).is_some_and(|path| {
        directories
            .iter()
            .filter_map(|dir| resolve(dir))
            .any(|dir| path.starts_with(dir))
    })
}

fn resolve(path: &Path) -> Option<PathBuf> {
    if path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    Some(without_links(path))
}

pub(super) struct ConfinedDirectory {
    pub inner: SharedStorage,
    pub root: PathBuf,
    pub allowed: Arc<[PathBuf]>,
}

impl ConfinedDirectory {
    async fn read<T>(&self, name: &str, request: impl Future<Output = Result<T>>) -> Result<T> {
        let (path, allowed) = (self.root.join(name), self.allowed.clone());
        let checked = async {
            if !spawn_blocking(move || is_below(&path, &allowed))
                .await
                .unwrap_or(false)
            {
                return Err(self.denied(
                    "read",
                    name,
                    "the file is outside the directories in `--restore-from`",
                ));
            }
            request.await
        };
        timeout(READ_TIMEOUT, checked).await.unwrap_or_else(|_| {
            Err(StorageError {
                kind: StorageErrorKind::Transient,
                ..self.denied(
                    "read",
                    name,
                    &format!("no response within {READ_TIMEOUT:?}; check the mount"),
                )
            })
        })
    }

    fn denied(&self, action: &'static str, name: &str, detail: &str) -> StorageError {
        StorageError {
            kind: StorageErrorKind::PermissionDenied,
            cause: pitr_storage::Cause::Other,
            action,
            path: name.to_owned(),
            uri: self.uri(),
            detail: detail.to_owned(),
        }
    }
}

#[async_trait]
impl Storage for ConfinedDirectory {
    async fn put(&self, path: &str, _: Payload) -> Result<()> {
        Err(self.denied("write", path, READ_ONLY))
    }

    async fn put_new(&self, path: &str, _: Payload) -> Result<()> {
        Err(self.denied("write", path, READ_ONLY))
    }

    async fn delete(&self, path: &str) -> Result<()> {
        Err(self.denied("delete", path, READ_ONLY))
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.read(path, self.inner.get(path)).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.read(path, self.inner.get_range(path, range)).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.read(path, self.inner.head(path)).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.read(prefix, self.inner.list(prefix)).await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.read(prefix, self.inner.list_versions(prefix)).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.read(prefix, self.inner.list_after(prefix, after, most))
            .await
    }

    fn uri(&self) -> String {
        self.inner.uri()
    }

    async fn replace(&self, path: &str, _expected: &[u8], _data: Payload) -> Result<()> {
        Err(self.denied("replace", path, READ_ONLY))
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.read("", self.inner.folders()).await
    }

    async fn remove_leftovers(&self, _older_than: Duration) -> Result<u64> {
        Err(self.denied("delete", "", READ_ONLY))
    }

    fn keys(&self) -> Option<SharedKeys> {
        self.inner.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_that_hangs_fails() {
        let dir = tempfile::tempdir().unwrap();
        let directory = ConfinedDirectory {
            inner: pitr_storage::open_url("memory://").unwrap(),
            root: dir.path().to_owned(),
            allowed: [dir.path().to_owned()].into(),
        };
        let error = directory
            .read::<()>("1.log", std::future::pending())
            .await
            .unwrap_err();
        assert!(error.to_string().contains("check the mount"), "{error}");
    }
}
