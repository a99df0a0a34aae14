//! A bucket whose credentials are [live](crate::cloud::live).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::CloudStorage;
use crate::cloud::live::{Live, Verdict};
use crate::cloud::{CloudAccess, CloudLocation, connect, identity};
use crate::{ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, Storage, StorageErrorKind};

pub(in crate::cloud) struct LiveStorage(Live<CloudStorage>);

impl LiveStorage {
    /// `alternatives` are the same place with other credentials, or with none for those of the process.
    pub(in crate::cloud) fn open(
        place: &CloudLocation,
        alternatives: Vec<CloudLocation>,
        access: &CloudAccess,
    ) -> Result<Self> {
        let mut files = identity::files(&place.backend, &access.variables);
        files.extend(connect::network_of(place, access).ca_path);
        files.extend(
            alternatives
                .iter()
                .chain([place])
                .filter_map(|place| place.credentials_file.clone()),
        );

        let first = place.clone();
        let mut live = Live::open(access, files, move |access| {
            CloudStorage::new(&first.reloaded(), access)
        })?;
        for place in alternatives {
            let access = access.without_machine();
            live.add_source(move || CloudStorage::new(&place.reloaded(), &access).ok());
        }
        Ok(Self(live))
    }

    async fn call<T, F: Future<Output = Result<T>>>(
        &self,
        call: impl Fn(Arc<CloudStorage>) -> F,
    ) -> Result<T> {
        self.0.call(call, verdict).await
    }
}

pub(in crate::cloud) fn verdict<T>(result: &Result<T>) -> Verdict {
    use StorageErrorKind::{AlreadyExists, NotFound, OutOfRange, PermissionDenied};
    let Err(error) = result else {
        return Verdict::Accepted;
    };
    match error.kind {
        PermissionDenied if !error.is_retained() => Verdict::Refused,
        NotFound | AlreadyExists | OutOfRange => Verdict::Accepted,
        _ => Verdict::Unknown,
    }
}

#[async_trait]
impl Storage for LiveStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        let data = &data;
        self.call(|bucket| async move { bucket.put(path, data.clone()).await })
            .await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        let data = &data;
        self.call(|bucket| async move { bucket.put_new(path, data.clone()).await })
            .await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        let data = &data;
        self.call(|bucket| async move { bucket.replace(path, expected, data.clone()).await })
            .await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.call(|bucket| async move { bucket.get(path).await })
            .await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let range = &range;
        self.call(|bucket| async move { bucket.get_range(path, range.clone()).await })
            .await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.call(|bucket| async move { bucket.head(path).await })
            .await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.call(|bucket| async move { bucket.list(prefix).await })
            .await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.call(|bucket| async move { bucket.list_versions(prefix).await })
            .await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.call(|bucket| async move { bucket.list_after(prefix, after, most).await })
            .await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.call(|bucket| async move { bucket.folders().await })
            .await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.call(|bucket| async move { bucket.delete(path).await })
            .await
    }

    fn uri(&self) -> String {
        self.0.current().uri()
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        self.0.current().remove_leftovers(older_than).await
    }

    fn keys(&self) -> Option<SharedKeys> {
        None
    }
}
