//! Detects that a worker has lost its storage. Retries of requests that time out would delay a takeover by many minutes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_failure::{Code, Failure};
use pitr_format::Class;
use pitr_storage::intercept::{Interceptor, Operation, Response};
use pitr_storage::{Result, SharedStorage};
use tokio::time::sleep;

/// A worker leaves the restore after it has waited this long without any usable response.
pub const STORAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Samples per timeout. Counting them ignores the time in which the worker was idle or suspended.
const SAMPLES: u32 = 60;

pub(super) struct StorageWatchdog {
    inner: SharedStorage,
    /// Each pending request holds a clone.
    requests: Arc<()>,
    outage: Mutex<Outage>,
}

/// What happened since the last usable response.
#[derive(Default)]
struct Outage {
    samples: u32,
    last_error: Option<String>,
}

impl StorageWatchdog {
    pub fn new(inner: SharedStorage) -> Arc<Self> {
        Arc::new(StorageWatchdog {
            inner,
            requests: Arc::default(),
            outage: Mutex::default(),
        })
    }

    /// Returns when requests have been pending for `timeout` in total since the last usable response.
    pub async fn stalled(&self, timeout: Duration) -> Failure {
        loop {
            sleep(timeout / SAMPLES).await;
            let mut outage = self.outage.lock();
            outage.samples += u32::from(Arc::strong_count(&self.requests) > 1);
            if outage.samples >= SAMPLES {
                let cause = outage
                    .last_error
                    .as_ref()
                    .map(|error| format!(": {error}"))
                    .unwrap_or_default();
                return Failure::new(
                    Code::StorageUnreachable,
                    format!("the storage has not responded for {timeout:?}{cause}"),
                )
                .at(self.inner.uri());
            }
        }
    }

    async fn watch<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let _pending = self.requests.clone();
        let result = request.await;
        let mut outage = self.outage.lock();
        match &result {
            Err(error) if error.class() == Class::Retry => {
                outage.last_error = Some(error.to_string())
            }
            _ => *outage = Outage::default(),
        }
        result
    }
}

#[async_trait]
impl Interceptor for StorageWatchdog {
    fn inner(&self) -> &SharedStorage {
        &self.inner
    }

    async fn intercept<'a, T: Send + 'static>(
        &'a self,
        _operation: Operation<'_>,
        send: impl Fn(&'a SharedStorage) -> Response<'a, T> + Send,
    ) -> Result<T> {
        self.watch(send(&self.inner)).await
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::{StorageError, StorageErrorKind};

    use super::*;

    /// Makes ten requests that take 30 s each, and then idles.
    async fn failure_after(response: impl Fn() -> Result<()>) -> Option<Failure> {
        let watchdog = StorageWatchdog::new(pitr_storage::open_url("memory://").unwrap());
        let work = async {
            for _ in 0..10 {
                let request = async {
                    sleep(Duration::from_secs(30)).await;
                    response()
                };
                drop(watchdog.watch(request).await);
            }
            sleep(10 * STORAGE_TIMEOUT).await;
        };
        tokio::select! {
            () = work => None,
            failure = watchdog.stalled(STORAGE_TIMEOUT) => Some(failure),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_add_up_but_slow_responses_and_idle_time_do_not() {
        let timeout = || StorageError {
            kind: StorageErrorKind::Transient,
            cause: pitr_storage::Cause::Other,
            action: "read",
            path: "1.log".to_owned(),
            uri: String::new(),
            detail: "check the mount".to_owned(),
        };
        assert_eq!(failure_after(|| Ok(())).await, None);
        let failure = failure_after(|| Err(timeout())).await.unwrap();
        assert!(failure.what.contains("check the mount"), "{failure}");
    }
}
