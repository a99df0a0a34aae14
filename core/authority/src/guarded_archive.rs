//! An archive that accepts nothing that readers look for, unless this process may write it at that moment.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, SharedStorage, Storage, StorageError, StorageErrorKind,
};
use tokio::time::Instant;

use crate::error::AuthorityError;
use crate::log_authority::LogAuthority;

/// Allows one object to be written. It ends with the claim or the lease that it rests on, whichever is first.
pub(crate) struct WritePermit {
    until: Option<Instant>,
}

impl WritePermit {
    /// Only for [`LogAuthority`].
    pub(crate) fn until(moment: Instant) -> Self {
        WritePermit {
            until: Some(moment),
        }
    }

    /// A log file that no meta refers to means nothing to anybody, so nobody has to be asked.
    fn of_log_file(path: &str) -> Option<Self> {
        path.ends_with(".log")
            .then_some(WritePermit { until: None })
    }

    /// The storage asks again when only the step is left that makes the object visible: a process that was suspended in between
    /// writes nothing when it wakes.
    fn restrict(self, data: Payload) -> Payload {
        match self.until {
            None => data,
            Some(until) => data.only_while(move || Instant::now() < until),
        }
    }
}

/// The archive itself, which cannot be written to without a permit.
#[derive(Clone)]
pub(crate) struct UnguardedArchive(SharedStorage);

impl UnguardedArchive {
    pub(crate) fn new(storage: SharedStorage) -> Self {
        UnguardedArchive(storage)
    }

    /// For questions: nothing is written through it.
    pub(crate) fn reader(&self) -> &SharedStorage {
        &self.0
    }

    async fn put(
        &self,
        permit: WritePermit,
        path: &str,
        data: Payload,
    ) -> pitr_storage::Result<()> {
        self.0.put(path, permit.restrict(data)).await
    }

    async fn put_new(
        &self,
        permit: WritePermit,
        path: &str,
        data: Payload,
    ) -> pitr_storage::Result<()> {
        self.0.put_new(path, permit.restrict(data)).await
    }

    async fn replace(
        &self,
        permit: WritePermit,
        path: &str,
        expected: &[u8],
        data: Payload,
    ) -> pitr_storage::Result<()> {
        let data = permit.restrict(data);
        self.0.replace(path, expected, data).await
    }
}

/// The archive as the writer of a log sees it.
pub(crate) struct GuardedArchive {
    pub(crate) inner: UnguardedArchive,
    pub(crate) authority: Arc<LogAuthority>,
}

impl GuardedArchive {
    async fn permit(&self, path: &str) -> pitr_storage::Result<WritePermit> {
        if let Some(permit) = WritePermit::of_log_file(path) {
            return Ok(permit);
        }
        let refused = |error: AuthorityError| StorageError {
            kind: StorageErrorKind::Transient,
            cause: pitr_storage::Cause::Other,
            action: "write",
            path: path.to_owned(),
            uri: self.uri(),
            detail: error.to_string(),
        };
        self.authority.write_permit().await.map_err(refused)
    }
}

#[async_trait]
impl Storage for GuardedArchive {
    async fn put(&self, path: &str, data: Payload) -> pitr_storage::Result<()> {
        let permit = self.permit(path).await?;
        self.inner.put(permit, path, data).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> pitr_storage::Result<()> {
        let permit = self.permit(path).await?;
        self.inner.put_new(permit, path, data).await
    }

    async fn replace(
        &self,
        path: &str,
        expected: &[u8],
        data: Payload,
    ) -> pitr_storage::Result<()> {
        let permit = self.permit(path).await?;
        self.inner.replace(permit, path, expected, data).await
    }

    async fn get(&self, path: &str) -> pitr_storage::Result<Bytes> {
        self.inner.reader().get(path).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> pitr_storage::Result<Bytes> {
        self.inner.reader().get_range(path, range).await
    }

    async fn head(&self, path: &str) -> pitr_storage::Result<Option<ObjectInfo>> {
        self.inner.reader().head(path).await
    }

    async fn list(&self, prefix: &str) -> pitr_storage::Result<Vec<ObjectInfo>> {
        self.inner.reader().list(prefix).await
    }

    async fn list_versions(&self, prefix: &str) -> pitr_storage::Result<Vec<ObjectVersion>> {
        self.inner.reader().list_versions(prefix).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> pitr_storage::Result<Vec<ObjectVersion>> {
        self.inner.reader().list_after(prefix, after, most).await
    }

    async fn delete(&self, path: &str) -> pitr_storage::Result<()> {
        self.inner.reader().delete(path).await
    }

    fn keys(&self) -> Option<pitr_storage::SharedKeys> {
        self.inner.reader().keys()
    }

    fn uri(&self) -> String {
        self.inner.reader().uri()
    }

    async fn remove_leftovers(&self, older_than: Duration) -> pitr_storage::Result<u64> {
        self.inner.reader().remove_leftovers(older_than).await
    }

    async fn folders(&self) -> pitr_storage::Result<Vec<String>> {
        self.inner.reader().folders().await
    }
}
