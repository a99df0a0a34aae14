//! Limits the checkpoint of TiKV's own log while clients use pipelined transactions.
//!
//! TiKV stops tracking the locks of such a transaction once its primary key is committed, so it reports progress beyond commits whose
//! other keys are not in the log yet. While the stores count pipelined writes, the checkpoint therefore rises only as far as a scan
//! has found no locks, and only after all regions were flushed once more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::backoff::Backoff;
use pitr_cluster::kv::{KvError, LockMode, LockResolution};
use pitr_cluster::stores::StoreChannels;
use pitr_format::{Class, EncodedRange, Ts};
use tokio::time::sleep;

use crate::own_log::{PROCESS_START, sum_of};
use crate::policy::lag;

/// After this time without a round, the writes are counted anyway. A scan that takes longer is followed by a flush. Together, both
/// keep the delay of the checkpoint within two flush intervals, unless the scan alone takes more than one and a half.
pub(crate) fn max_wait(flush_interval: Duration) -> Duration {
    const MIN_WAIT: Duration = Duration::from_secs(30);
    MIN_WAIT.max(flush_interval / 2)
}

/// The pipelined writes of one process of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Writes {
    started: u64,
    count: u64,
}

impl Writes {
    /// Returns `None` if the metrics show no such write.
    pub fn read(page: &[u8]) -> Option<Self> {
        let page = String::from_utf8_lossy(page);
        let count = sum_of(
            &page,
            "tikv_grpc_msg_duration_seconds_count",
            "\"kv_flush\"",
        );
        (count > 0).then(|| Writes {
            started: sum_of(&page, PROCESS_START, ""),
            count,
        })
    }
}

/// At the time `ended`, all keys of the commits up to `complete_until` were written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockScan {
    complete_until: Ts,
    ended: Ts,
    pub duration: Duration,
}

/// Resolves the locks of finished transactions, and finds the oldest running one. After a temporary error, it continues with the
/// regions that remain.
///
/// It covers all regions: the counters name no keys, and a region may have moved to any store since it was written.
pub(crate) async fn scan_locks(
    stores: Arc<StoreChannels>,
    ranges: Vec<EncodedRange>,
    now: Ts,
) -> Result<LockScan, KvError> {
    let mut resolution = LockResolution::new(ranges, now, LockMode::LeaveAlive);
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10), now.get());
    loop {
        match finish_scan(&mut resolution, &stores, now).await {
            Err(error) if error.class() != Class::Permanent => {
                tracing::warn!(%error, "the lock scan for pipelined transactions is interrupted, and will resume");
                sleep(backoff.next_delay()).await;
            }
            result => return result,
        }
    }
}

async fn finish_scan(
    resolution: &mut LockResolution,
    stores: &Arc<StoreChannels>,
    now: Ts,
) -> Result<LockScan, KvError> {
    let report = resolution.run(stores).await?;
    let ended = stores.pd().tso().await?;
    Ok(LockScan {
        complete_until: report.oldest.map_or(now, |lock| lock.start_ts),
        ended,
        duration: lag(ended, now),
    })
}

/// The decisions, without I/O.
#[derive(Debug, Default)]
pub(crate) struct PipelineGuard {
    writes: BTreeMap<u64, Option<Writes>>,
    has_new_writes: bool,
    /// Pipelined transactions that started before this time may be incomplete in the log.
    open_before: Option<Ts>,
    scan: Option<LockScan>,
}

impl PipelineGuard {
    pub fn add_reading(&mut self, store: u64, writes: Option<Writes>) {
        self.has_new_writes |= self.writes.insert(store, writes).flatten() != writes;
    }

    /// The metrics of a store may lack its latest requests, which may have been pipelined writes.
    pub fn add_stale_reading(&mut self) {
        self.has_new_writes = true;
    }

    /// Attributes the writes that the readings have shown to transactions that started before `now`.
    pub fn set_time(&mut self, now: Ts) {
        if std::mem::take(&mut self.has_new_writes) {
            self.open_before = Some(now);
        }
    }

    pub fn add_scan(&mut self, scan: LockScan) {
        self.scan = Some(scan);
    }

    /// Whether to count the writes between two rounds, so that a scan does not wait for the next flush.
    pub fn needs_reading(&self, since_last: Duration, flush_interval: Duration) -> bool {
        self.open_before.is_none() && since_last >= max_wait(flush_interval)
    }

    pub fn needs_scan(&self) -> bool {
        self.open_before.is_some() && self.scan.is_none()
    }

    /// Whether a region has not been flushed since the last scan.
    pub fn needs_flush(&self, flushed: Ts) -> bool {
        self.scan.is_some_and(|scan| flushed < scan.ended)
    }

    /// Returns the highest safe checkpoint if all regions report `flushed`. The readings have to be newer than these reports.
    pub fn limit(&mut self, flushed: Ts, now: Ts) -> Ts {
        self.set_time(now);
        let scan = self.scan.take_if(|scan| scan.ended <= flushed);
        let complete_until = scan.map_or(Ts::ZERO, |scan| scan.complete_until);
        self.open_before.take_if(|before| *before <= complete_until);
        self.open_before.map_or(flushed, |_| complete_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(guard: &mut PipelineGuard, count: u64, flushed: u64) -> u64 {
        let page = format!(
            "tikv_grpc_msg_duration_seconds_count{{priority=\"unknown\",type=\"kv_flush\"}} {count}\n"
        );
        guard.add_reading(1, Writes::read(page.as_bytes()));
        guard.limit(Ts::new(flushed), Ts::new(flushed + 1)).get()
    }

    fn scan(guard: &mut PipelineGuard, complete_until: u64, ended: u64) {
        assert!(guard.needs_scan());
        guard.add_scan(LockScan {
            complete_until: Ts::new(complete_until),
            ended: Ts::new(ended),
            duration: Duration::ZERO,
        });
    }

    #[test]
    fn a_cluster_without_pipelined_transactions_is_neither_scanned_nor_delayed() {
        let mut guard = PipelineGuard::default();
        assert_eq!(round(&mut guard, 0, 10), 10);
        assert!(!guard.needs_scan());
    }

    #[test]
    fn a_scan_before_the_first_round_lets_that_round_pass() {
        let mut guard = PipelineGuard::default();
        guard.add_reading(
            1,
            Some(Writes {
                started: 0,
                count: 1,
            }),
        );
        guard.set_time(Ts::new(3));
        scan(&mut guard, 3, 5);
        assert_eq!(round(&mut guard, 1, 10), 10);
        assert!(!guard.needs_scan());
    }

    #[test]
    fn writes_are_counted_between_rare_rounds_until_some_are_found() {
        let is_due = |guard: &PipelineGuard, since_last, flush_interval| {
            let seconds = Duration::from_secs;
            guard.needs_reading(seconds(since_last), seconds(flush_interval))
        };
        let mut guard = PipelineGuard::default();
        assert!(!is_due(&guard, 89, 180) && is_due(&guard, 90, 180));
        assert!(!is_due(&guard, 29, 10), "frequent rounds need no reading");

        guard.add_stale_reading();
        guard.set_time(Ts::new(3));
        assert!(!is_due(&guard, 900, 180));
    }

    #[test]
    fn writes_that_an_early_reading_has_missed_limit_the_checkpoint_to_its_scan() {
        let mut guard = PipelineGuard::default();
        let early = Writes {
            started: 0,
            count: 1,
        };
        guard.add_reading(1, Some(early));
        guard.set_time(Ts::new(3));
        scan(&mut guard, 3, 5);
        assert_eq!(round(&mut guard, 2, 10), 3);
        assert!(guard.needs_scan());
    }

    #[test]
    fn a_reading_that_may_be_stale_requires_a_scan() {
        let mut guard = PipelineGuard::default();
        guard.add_stale_reading();
        assert_eq!(round(&mut guard, 0, 10), 0);
        scan(&mut guard, 11, 15);
        assert_eq!(round(&mut guard, 0, 20), 20);
    }

    #[test]
    fn the_checkpoint_follows_the_scans_until_all_pipelined_transactions_are_flushed() {
        let mut guard = PipelineGuard::default();
        assert_eq!(round(&mut guard, 1, 10), 0);
        scan(&mut guard, 5, 15);
        assert_eq!(round(&mut guard, 1, 14), 0, "not flushed since the scan");
        assert_eq!(round(&mut guard, 1, 20), 5, "a transaction is running");
        scan(&mut guard, 21, 25);
        assert_eq!(round(&mut guard, 2, 30), 21, "another one has started");
        scan(&mut guard, 31, 35);
        assert_eq!(round(&mut guard, 2, 40), 40);
        assert!(!guard.needs_scan());
        assert_eq!(round(&mut guard, 0, 50), 0, "a restart may hide writes");
    }
}
