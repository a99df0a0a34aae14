//! The traits of `pitr-storage`.

use async_trait::async_trait;
use pitr_storage::intercept::{Interceptor, Operation, Response};
use pitr_storage::{Result, SharedKeys, SharedStorage};

/// Has the required methods.
pub struct MinimalInterceptor(pub SharedStorage);

impl Interceptor for MinimalInterceptor {
    fn inner(&self) -> &SharedStorage {
        &self.0
    }
}

/// Forwards all methods.
pub struct CompleteInterceptor<I>(pub I);

#[async_trait]
impl<I: Interceptor> Interceptor for CompleteInterceptor<I> {
    fn inner(&self) -> &SharedStorage {
        self.0.inner()
    }

    async fn intercept<'a, T: Send + 'static>(
        &'a self,
        operation: Operation<'_>,
        send: impl Fn(&'a SharedStorage) -> Response<'a, T> + Send,
    ) -> Result<T> {
        self.0.intercept(operation, send).await
    }

    fn archive_keys(&self) -> Option<SharedKeys> {
        self.0.archive_keys()
    }
}
