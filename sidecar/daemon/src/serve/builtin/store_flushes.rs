//! Whether a TiKV that writes the log flushes it, judged by what its metrics count.
//!
//! TiKV has no call that returns the state of its flushes: `FlushNow` reports success even if the storage refused everything. Its
//! metrics count flushes that began, those that succeeded, and errors. A flush that fails is repeated every five seconds.

use std::time::Duration;

use pitr_coordinator::own_log::FlushCounts;
use pitr_notation::time;
use tokio::time::Instant;

/// How long a flush may take before it is missed, in addition to the interval of flushes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it may take if the storage works: a large flush takes its time.
const LARGE_FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a store does not flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FlushTrouble {
    /// Flushes fail.
    Failing {
        /// How many did, in a row.
        attempts: u64,
        /// TiKV's code of an error since the last success.
        error_code: String,
    },
    /// No flush succeeded for this long, and none failed.
    Missing(Duration),
}

impl FlushTrouble {
    /// Whether this may be a large flush, as long as the storage works.
    pub fn may_be_large_flush(&self, interval: Duration) -> bool {
        matches!(self, FlushTrouble::Missing(since) if *since <= interval + LARGE_FLUSH_TIMEOUT)
    }
}

/// The flushes of one store, since they were watched.
#[derive(Debug)]
pub(super) struct StoreFlushes {
    counts: FlushCounts,
    /// What was counted when a flush succeeded last, or when the store was seen first.
    at_success: FlushCounts,
    succeeded: Instant,
    last_flush: Option<String>,
}

impl StoreFlushes {
    pub fn new(counts: FlushCounts) -> Self {
        StoreFlushes {
            at_success: counts.clone(),
            counts,
            succeeded: Instant::now(),
            last_flush: None,
        }
    }

    /// Takes what the store counts now. Returns how many flushes succeeded since the last time.
    pub fn observe(&mut self, counts: FlushCounts) -> u64 {
        let has_restarted =
            counts.begun < self.counts.begun || counts.completed < self.counts.completed;
        let succeeded = counts.completed.saturating_sub(self.counts.completed);
        self.counts = counts;
        if has_restarted || succeeded > 0 {
            self.restart();
        }
        if succeeded > 0 {
            self.last_flush = Some(time::show(time::local_now()).utc);
        }
        succeeded
    }

    /// The store begins a new interval, as it also does when it loads the task.
    pub fn restart(&mut self) {
        self.at_success = self.counts.clone();
        self.succeeded = Instant::now();
    }

    /// When a flush was seen to succeed last (RFC 3339, UTC).
    pub fn last_flush(&self) -> Option<&str> {
        self.last_flush.as_deref()
    }

    /// Why the store does not flush. `interval`: how often it should.
    pub fn trouble(&self, interval: Duration) -> Option<FlushTrouble> {
        let begun = self.counts.begun.saturating_sub(self.at_success.begun);
        let before = |code: &String| self.at_success.errors.get(code).copied().unwrap_or(0);
        let mut errors = self.counts.errors.iter();
        let error = errors.find(|(code, count)| **count > before(code));
        if let (1.., Some((code, count))) = (begun, error) {
            return Some(FlushTrouble::Failing {
                attempts: begun.min(count - before(code)),
                error_code: code.clone(),
            });
        }
        let since = self.succeeded.elapsed();
        (since > interval + FLUSH_TIMEOUT).then_some(FlushTrouble::Missing(since))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::time::advance;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    fn counts(begun: u64, completed: u64, errors: u64) -> FlushCounts {
        FlushCounts {
            begun,
            completed,
            errors: BTreeMap::from([("KV:LogBackup:Io".to_owned(), errors)]),
        }
    }

    fn attempts(flushes: &StoreFlushes) -> Option<u64> {
        match flushes.trouble(INTERVAL) {
            Some(FlushTrouble::Failing { attempts, .. }) => Some(attempts),
            _ => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_failures_since_the_last_success_count() {
        // It failed before it was watched.
        let mut flushes = StoreFlushes::new(counts(9, 3, 6));
        assert_eq!(flushes.trouble(INTERVAL), None);
        assert_eq!(flushes.observe(counts(11, 3, 8)), 0);
        assert_eq!(attempts(&flushes), Some(2));
        assert_eq!(flushes.last_flush(), None);
        assert_eq!(flushes.observe(counts(12, 4, 8)), 1);
        assert_eq!(flushes.trouble(INTERVAL), None);
        assert!(flushes.last_flush().is_some());
        // Errors of other work are no failed flushes.
        flushes.observe(counts(12, 4, 9));
        assert_eq!(flushes.trouble(INTERVAL), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flush_that_neither_succeeds_nor_fails_is_missed() {
        let mut flushes = StoreFlushes::new(counts(3, 3, 0));
        flushes.observe(counts(4, 3, 0));
        advance(INTERVAL + FLUSH_TIMEOUT).await;
        assert_eq!(flushes.trouble(INTERVAL), None);
        advance(Duration::from_secs(1)).await;
        let missed = flushes.trouble(INTERVAL).unwrap();
        assert!(missed.may_be_large_flush(INTERVAL));
        advance(LARGE_FLUSH_TIMEOUT).await;
        let missing = flushes.trouble(INTERVAL).unwrap();
        assert!(!missing.may_be_large_flush(INTERVAL));
        // A TiKV that restarted has the whole interval again.
        flushes.observe(counts(0, 0, 0));
        assert_eq!(flushes.trouble(INTERVAL), None);
    }
}
