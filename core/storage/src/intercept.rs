//! Storages that pass every call on to another one, and do the same around each.
//!
//! A guard implements [`Storage`] itself instead, so that a method which is added later does not pass it unseen.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage};

/// What a call does, and to which object or prefix.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// `put` or `put_new`, of so many bytes.
    Put(&'a str, u64),
    /// `replace`.
    Replace(&'a str),
    /// `get` or `get_range`.
    Get(&'a str),
    /// `head`.
    Head(&'a str),
    /// Any listing.
    List(&'a str),
    /// `delete`.
    Delete(&'a str),
    /// `remove_leftovers`.
    RemoveLeftovers,
}

/// The result of a call that was sent.
pub type Response<'a, T> = BoxFuture<'a, Result<T>>;

/// A [`Storage`] in front of another one.
#[async_trait]
pub trait Interceptor: Send + Sync {
    /// The storage behind it.
    fn inner(&self) -> &SharedStorage;

    /// Runs a call. `send` makes it on a storage, and may be repeated.
    async fn intercept<'a, T: Send + 'static>(
        &'a self,
        _operation: Operation<'_>,
        send: impl Fn(&'a SharedStorage) -> Response<'a, T> + Send,
    ) -> Result<T> {
        send(self.inner()).await
    }

    /// The result of [`Storage::keys`].
    fn archive_keys(&self) -> Option<SharedKeys> {
        self.inner().keys()
    }
}

#[async_trait]
impl<Wrapper: Interceptor> Storage for Wrapper {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        let operation = Operation::Put(path, data.len());
        self.intercept(operation, |inner| inner.put(path, data.clone()))
            .await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        let operation = Operation::Put(path, data.len());
        self.intercept(operation, |inner| inner.put_new(path, data.clone()))
            .await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        self.intercept(Operation::Replace(path), |inner| {
            inner.replace(path, expected, data.clone())
        })
        .await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        self.intercept(Operation::Get(path), |inner| inner.get(path))
            .await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.intercept(Operation::Get(path), |inner| {
            inner.get_range(path, range.clone())
        })
        .await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.intercept(Operation::Head(path), |inner| inner.head(path))
            .await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        self.intercept(Operation::List(prefix), |inner| inner.list(prefix))
            .await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.intercept(Operation::List(prefix), |inner| inner.list_versions(prefix))
            .await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.intercept(Operation::List(prefix), |inner| {
            inner.list_after(prefix, after, most)
        })
        .await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        self.intercept(Operation::List(""), |inner| inner.folders())
            .await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.intercept(Operation::Delete(path), |inner| inner.delete(path))
            .await
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        self.intercept(Operation::RemoveLeftovers, |inner| {
            inner.remove_leftovers(older_than)
        })
        .await
    }

    fn uri(&self) -> String {
        self.inner().uri()
    }

    fn keys(&self) -> Option<SharedKeys> {
        self.archive_keys()
    }
}
