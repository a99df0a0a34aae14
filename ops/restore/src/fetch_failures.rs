//! Decides when a restore stops asking stores to fetch files, and uploads them instead.

use std::collections::HashMap;
use std::time::Duration;

use pitr_cluster::import::ImportError;
use pitr_failure::chain;
use tokio::time::Instant;

use super::store_errors::reports_full_disk;

/// Fewer failures may be faults of single requests.
const MAX_FAILURES: u32 = 3;
/// Uploads are much slower, so a short outage of the storage must not decide the rest of a long restore.
const RETRY_AFTER: Duration = Duration::from_secs(5 * 60);
/// A fetch that fails after so long has hung, as behind a firewall that drops packets. Repeating it would stall the restore.
const HUNG_AFTER: Duration = Duration::from_secs(60);
/// A store that hangs is tried again after this multiple of the time that it has wasted.
const RETRY_FACTOR: u32 = 10;

/// Returns whether an upload could succeed where a fetch has failed. It does not help a store that is down or full.
pub(super) fn cannot_fetch(error: &ImportError, elapsed: Duration) -> bool {
    match error {
        ImportError::NotFetched { .. } => !reports_full_disk(&chain(error)),
        ImportError::Call { .. } => elapsed >= HUNG_AFTER,
        _ => false,
    }
}

#[derive(Default)]
pub(super) struct FetchFailures {
    /// The stores whose last fetches have failed, by ID.
    stores: HashMap<u64, StoreFailures>,
    /// By name. A store may be unable to fetch only some files, and its successes with others then hide that.
    files: HashMap<String, u32>,
}

enum StoreFailures {
    Permanent,
    InARow { count: u32, retry_at: Instant },
}

impl FetchFailures {
    /// Excludes a store for the whole restore.
    pub fn exclude_store(&mut self, store_id: u64) {
        self.stores.insert(store_id, StoreFailures::Permanent);
    }

    pub fn exclude_file(&mut self, name: &str) {
        self.files.insert(name.to_owned(), MAX_FAILURES);
    }

    pub fn record_failure(&mut self, store_id: u64, file: &str, elapsed: Duration) {
        *self.files.entry(file.to_owned()).or_default() += weight(elapsed);
        self.record_store_failure(store_id, elapsed);
    }

    /// For a file that has a new name in each attempt.
    pub fn record_store_failure(&mut self, store_id: u64, elapsed: Duration) {
        let weight = weight(elapsed);
        let count = match self.stores.get(&store_id) {
            Some(StoreFailures::Permanent) => return,
            Some(StoreFailures::InARow { count, .. }) => count + weight,
            None => weight,
        };
        let retry_at = Instant::now() + RETRY_AFTER.max(elapsed * RETRY_FACTOR);
        self.stores
            .insert(store_id, StoreFailures::InARow { count, retry_at });
    }

    pub fn record_success(&mut self, store_id: u64) {
        self.stores.remove(&store_id);
    }

    /// Returns whether the store should not be asked for the file now.
    pub fn excludes(&self, store_id: u64, file: &str) -> bool {
        self.excludes_store(store_id) || self.files.get(file) >= Some(&MAX_FAILURES)
    }

    /// Returns whether the store should not be asked for any file now.
    pub fn excludes_store(&self, store_id: u64) -> bool {
        match self.stores.get(&store_id) {
            Some(StoreFailures::Permanent) => true,
            Some(StoreFailures::InARow { count, retry_at }) => {
                *count >= MAX_FAILURES && Instant::now() < *retry_at
            }
            None => false,
        }
    }
}

fn weight(elapsed: Duration) -> u32 {
    if elapsed < HUNG_AFTER {
        1
    } else {
        MAX_FAILURES
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_store_is_excluded_after_three_failures_in_a_row_and_tried_again_later() {
        let mut failures = FetchFailures::default();
        failures.record_failure(1, "a", Duration::ZERO);
        failures.record_success(1);
        failures.record_failure(1, "b", Duration::ZERO);
        failures.record_failure(1, "c", Duration::ZERO);
        assert!(!failures.excludes(1, "other"));
        failures.record_failure(1, "d", Duration::ZERO);
        assert!(failures.excludes(1, "other") && !failures.excludes(2, "other"));

        advance(RETRY_AFTER).await;
        assert!(!failures.excludes(1, "other"));
        failures.record_failure(1, "e", Duration::ZERO);
        assert!(failures.excludes(1, "other"), "one more failure is enough");
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_hangs_is_excluded_at_once_and_for_longer() {
        let mut failures = FetchFailures::default();
        failures.record_failure(1, "a", Duration::from_secs(256));
        advance(Duration::from_secs(2559)).await;
        assert!(failures.excludes(1, "other"));
        advance(Duration::from_secs(1)).await;
        assert!(!failures.excludes(1, "other"));
    }

    #[test]
    fn successes_with_other_files_do_not_hide_one_that_keeps_failing() {
        let mut failures = FetchFailures::default();
        for _ in 0..MAX_FAILURES {
            assert!(!failures.excludes(1, "denied"));
            failures.record_failure(1, "denied", Duration::ZERO);
            failures.record_success(1);
        }
        assert!(failures.excludes(1, "denied") && !failures.excludes(1, "other"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_failed_the_probe_is_not_tried_again() {
        let mut failures = FetchFailures::default();
        failures.exclude_store(1);
        failures.record_failure(1, "a", Duration::ZERO);
        advance(2 * RETRY_AFTER).await;
        assert!(failures.excludes(1, "other"));
    }
}
