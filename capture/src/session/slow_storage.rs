//! Reports storage calls that are still waiting for a response. An error comes only when all retries have timed out, and until then the
//! task would look healthy.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_storage::{ObjectInfo, ObjectVersion, Payload, Result, SharedStorage, Storage};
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

    async fn call<T>(
        &self,
        what: impl Fn() -> String,
        bytes: u64,
        call: impl Future<Output = T>,
    ) -> T {
        let limit = self.limit + Duration::from_secs(bytes / SLOW_UPLOAD_RATE);
        tokio::pin!(call);
        tokio::select! {
            biased;
            answer = &mut call => return answer,
            () = sleep_until(Instant::now() + limit) => {}
        }
        (self.on_slow_call)(format!(
            "the storage takes longer than {limit:?}: {} in {}; the log waits; check the storage and the network to it",
            what(),
            self.inner.uri()
        ));
        call.await
    }
}

#[async_trait]
impl Storage for SlowCallReporter {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        let (what, bytes) = (|| format!("write {path}"), data.len());
        self.call(what, bytes, self.inner.put(path, data)).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        let (what, bytes) = (|| format!("write {path}"), data.len());
        self.call(what, bytes, self.inner.put_new(path, data)).await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        let replaced = self.inner.replace(path, expected, data);
        self.call(|| format!("replace {path}"), 0, replaced).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        let read = self.inner.get(path);
        self.call(|| format!("read {path}"), 0, read).await
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        let read = self.inner.get_range(path, range);
        self.call(|| format!("read {path}"), 0, read).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        let looked = self.inner.head(path);
        self.call(|| format!("look for {path}"), 0, looked).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        let listed = self.inner.list(prefix);
        self.call(|| format!("list {prefix}"), 0, listed).await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        let listed = self.inner.list_versions(prefix);
        self.call(|| format!("list {prefix}"), 0, listed).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        let listed = self.inner.list_after(prefix, after, most);
        self.call(|| format!("list {prefix}"), 0, listed).await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        let deleted = self.inner.delete(path);
        self.call(|| format!("delete {path}"), 0, deleted).await
    }

    fn keys(&self) -> Option<pitr_storage::SharedKeys> {
        self.inner.keys()
    }

    fn uri(&self) -> String {
        self.inner.uri()
    }

    async fn remove_leftovers(&self, older_than: Duration) -> Result<u64> {
        self.inner.remove_leftovers(older_than).await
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
