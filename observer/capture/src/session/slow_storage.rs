//! Reports storage calls that are still waiting for a response. An error comes only when all retries have timed out, and until then the
//! task would look healthy.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pitr_storage::intercept::{Interceptor, Operation, Response};
use pitr_storage::{Result, SharedStorage};
use tokio::time::{Instant, sleep_until};

/// Calls that take longer are reported.
pub(crate) const SLOW_CALL: Duration = Duration::from_secs(10);
/// Uploads may take longer, at this many bytes per second.
const SLOW_UPLOAD_RATE: u64 = 1 << 20;

/// Receives a description of each slow call.
pub(crate) type OnSlowCall = Arc<dyn Fn(String) + Send + Sync>;

/// A storage that reports each slow call once.
pub(crate) struct SlowCallReporter {
    inner: SharedStorage,
    on_slow_call: OnSlowCall,
    limit: Duration,
}

impl SlowCallReporter {
    pub fn wrap(inner: SharedStorage, limit: Duration, on_slow_call: OnSlowCall) -> SharedStorage {
        Arc::new(SlowCallReporter {
            inner,
            on_slow_call,
            limit,
        })
    }
}

#[async_trait]
impl Interceptor for SlowCallReporter {
    fn inner(&self) -> &SharedStorage {
        &self.inner
    }

    async fn intercept<'a, T: Send + 'static>(
        &'a self,
        operation: Operation<'_>,
        send: impl Fn(&'a SharedStorage) -> Response<'a, T> + Send,
    ) -> Result<T> {
        let mut call = send(&self.inner);
        let (verb, path, bytes) = match operation {
            Operation::Put(path, bytes) => ("write", path, bytes),
            Operation::Replace(path) => ("replace", path, 0),
            Operation::Get(path) => ("read", path, 0),
            Operation::Head(path) => ("look for", path, 0),
            Operation::List(prefix) => ("list", prefix, 0),
            Operation::Delete(path) => ("delete", path, 0),
            Operation::RemoveLeftovers => return call.await,
        };

        let limit = self.limit + Duration::from_secs(bytes / SLOW_UPLOAD_RATE);
        tokio::select! {
            biased;
            answer = &mut call => return answer,
            () = sleep_until(Instant::now() + limit) => {}
        }

        (self.on_slow_call)(format!(
            "the storage takes longer than {limit:?}: {verb} {path} in {}; the log waits; check the storage and the network to it",
            self.inner.uri()
        ));
        call.await
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};
    use pitr_storage::open_url;

    use super::*;

    #[tokio::test]
    async fn a_slow_call_is_reported_once_and_an_upload_may_take_longer() {
        let delay = Fault::Delay(Duration::from_millis(100));
        let plan = FaultPlan::none()
            .with(Rule::always(Call::Write, delay))
            .with(Rule::always(Call::List, delay));
        let slow = FaultyStorage::new(open_url("memory://").unwrap(), plan);
        let reported = Arc::new(Mutex::new(Vec::new()));
        let report = reported.clone();
        let report = Arc::new(move |line| report.lock().push(line));
        let storage = SlowCallReporter::wrap(slow, Duration::from_millis(10), report);
        storage.put("a.log", "x".into()).await.unwrap();
        storage
            .put("b.log", vec![0; 20 << 20].into())
            .await
            .unwrap();
        assert_eq!(storage.list("v1/").await.unwrap(), []);
        storage.get("a.log").await.unwrap();
        let lines = reported.lock().clone();
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(lines[0].contains("write a.log in memory://"), "{lines:?}");
        assert!(lines[1].contains("list v1/"), "{lines:?}");
    }
}
