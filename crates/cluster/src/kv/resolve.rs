//! Clearing away the locks in a key range whose clients are gone: they hold back resolved
//! timestamps, and with them the checkpoint, for as long as nobody else reads their keys.
//!
//! Locks are listed page by page at the leader of each region, judged by their primaries as
//! [`super::locks`] says, and cleared region by region. Called by the region tracker, by the
//! coordinator and by the driver of GC.
//!
//! Two callers, two wishes. A checkpoint is held by prewritten changes only, so the pessimistic locks
//! of running transactions are not even asked about. GC goes on only when no lock at all is left below
//! its end, so it looks again where it found any.
//! Source: pingcap/ticdc `logservice/txnutil/lock_resolver.go`, tikv/client-go `tikv/gc.go`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::kvrpcpb::{LockInfo, Op};
use tokio::time::sleep;

use super::error::{KvError, refused};
use super::lock_page;
use super::locks::{Resolver, TxnLocks, Verdict};
use super::region_call::start_behind;
use super::scan::KvClient;
use crate::backoff::Backoff;
use crate::pd::Region;
use crate::stores::StoreChannels;

/// Times that a page is asked for again while a prewrite is under way in its range.
const PREWRITES: u32 = 10;
/// Times that a range is cleared for GC before the locks in it count as left. A client that lives may
/// lock keys again in the meantime.
const GC_PASSES: u32 = 3;

/// What happens to a transaction that is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Its locks stay, and so does every pessimistic lock, which holds back no resolved ts.
    LeaveAlive,
    /// It is rolled back, as GC does with what is older than its safe point. The report counts as
    /// alive what is left all the same.
    GcRollback,
}

/// What was found in a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockReport {
    /// Locks of transactions that began at or before the asked ts.
    pub found: u64,
    /// Those that were committed or rolled back. With them go all others of their transactions in the
    /// same region, which are not counted.
    pub resolved: u64,
    /// Those that were left.
    pub alive: u64,
    /// The oldest of those that were left and hold back what was asked for. Locks that change nothing
    /// (pessimistic ones, `SELECT FOR UPDATE`) hold back GC, but no resolved ts.
    pub oldest: Option<HeldLock>,
}

/// A lock of a transaction that is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLock {
    /// Raw key.
    pub key: Bytes,
    /// Raw key of the transaction's primary.
    pub primary: Bytes,
    /// The transaction.
    pub start_ts: Ts,
    /// How long ago it began, by PD's clock.
    pub age: Duration,
}

/// Resolves the locks in `range` of transactions that began at or before `max_version`, which must
/// not be ahead of PD's clock: a store moves its own time there.
pub async fn resolve_locks(
    stores: &Arc<StoreChannels>,
    range: EncodedRange,
    max_version: Ts,
    mode: LockMode,
) -> Result<LockReport, KvError> {
    let client = KvClient::with_stores(stores.clone());
    let mut work = Work {
        resolver: Resolver::new(client.clone(), Ts::ZERO),
        client,
        max_version,
        mode,
        only_count: false,
        report: LockReport::default(),
    };
    let mut ranges: Vec<_> = range.user_keys().into_iter().collect();
    if mode == LockMode::LeaveAlive {
        work.clear(&ranges).await?;
        return Ok(work.report);
    }
    for _ in 0..GC_PASSES {
        ranges = work.clear(&ranges).await?;
        if ranges.is_empty() {
            return Ok(work.report);
        }
    }
    work.only_count = true;
    work.clear(&ranges).await?;
    Ok(work.report)
}

/// Raw bounds; an empty end is none.
type RawRange = (Bytes, Bytes);

struct Work {
    client: KvClient,
    resolver: Resolver,
    max_version: Ts,
    mode: LockMode,
    /// Nothing is cleared any more.
    only_count: bool,
    report: LockReport,
}

impl Work {
    /// Clears ranges, and gives those parts in which there were locks.
    async fn clear(&mut self, ranges: &[RawRange]) -> Result<Vec<RawRange>, KvError> {
        let mut locked = Vec::new();
        for (start, end) in ranges {
            let mut next = Some(start.clone());
            while let Some(start) = next {
                let (locks, region) = self.page(&start, end).await?;
                next = lock_page::next_start(&locks).or_else(|| start_behind(&region, end));
                if !locks.is_empty() {
                    locked.push((start, next.clone().unwrap_or_else(|| end.clone())));
                    self.settle(locks).await?;
                }
            }
        }
        Ok(locked)
    }

    /// Locks from `start` (raw) to the end of its region, at most a page of them.
    async fn page(&self, start: &Bytes, end: &Bytes) -> Result<(Vec<LockInfo>, Region), KvError> {
        let mut backoff = Backoff::for_regions(self.max_version.get());
        loop {
            let asked = self
                .client
                .call("KvScanLock", start, |mut stub, context, region| {
                    let request =
                        lock_page::request(Some(context), region, start, end, self.max_version);
                    async move { stub.kv_scan_lock(request).await }
                });
            let (answer, region) = asked.await?;
            match answer.error {
                None => return Ok((answer.locks, region)),
                // A prewrite that has its lock in memory only, for milliseconds.
                Some(error) if error.locked.is_some() && backoff.attempts() < PREWRITES => {
                    sleep(backoff.next_delay()).await;
                }
                Some(error) => return Err(refused("KvScanLock", &error)),
            }
        }
    }

    /// Judges each transaction of a page and clears what is over.
    async fn settle(&mut self, locks: Vec<LockInfo>) -> Result<(), KvError> {
        let now = self.client.pd().tso().await?;
        for txn in TxnLocks::group(locks) {
            let count = txn.locks.len() as u64;
            if self.only_count {
                self.report.leave(&txn, self.mode, now);
                continue;
            }
            self.report.found += count;
            if self.settle_txn(&txn, now).await? {
                self.report.resolved += count;
            } else if self.mode == LockMode::LeaveAlive {
                self.report.leave(&txn, self.mode, now);
            }
        }
        Ok(())
    }

    /// Whether the locks are gone now.
    async fn settle_txn(&mut self, txn: &TxnLocks, now: Ts) -> Result<bool, KvError> {
        let judged_at = match self.mode {
            LockMode::LeaveAlive if txn.pessimistic => return Ok(false),
            LockMode::LeaveAlive => now,
            LockMode::GcRollback => Ts::MAX,
        };
        let verdict = self.resolver.judge(txn, judged_at).await?;
        if txn.pessimistic {
            // Whatever the verdict: it holds no value that could be committed.
            self.resolver.roll_back_pessimistic(txn, now).await?;
            return Ok(true);
        }
        let commit_ts = match verdict {
            Verdict::Committed(commit_ts) => commit_ts,
            Verdict::RolledBack => Ts::ZERO,
            Verdict::Alive { .. } | Verdict::Abandoned => return Ok(false),
        };
        self.resolver.resolve(txn, commit_ts, now).await?;
        Ok(true)
    }
}

impl LockReport {
    /// The locks of a transaction are left.
    fn leave(&mut self, txn: &TxnLocks, mode: LockMode, now: Ts) {
        self.alive += txn.locks.len() as u64;
        let holds = |lock: &&LockInfo| mode == LockMode::GcRollback || holds_resolved_ts(lock);
        let Some(lock) = txn.locks.iter().find(holds) else {
            return;
        };
        let known = self.oldest.as_ref();
        if known.is_none_or(|known| txn.start_ts < known.start_ts) {
            self.oldest = Some(HeldLock {
                key: lock.key.clone(),
                primary: lock.primary_lock.clone(),
                start_ts: txn.start_ts,
                age: age(txn.start_ts, now),
            });
        }
    }
}

/// Whether the change stream waits for the end of the transaction.
pub(crate) fn holds_resolved_ts(lock: &LockInfo) -> bool {
    matches!(lock.lock_type(), Op::Put | Op::Del)
}

fn age(start_ts: Ts, now: Ts) -> Duration {
    Duration::from_millis(now.physical_ms().saturating_sub(start_ts.physical_ms()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(locks: &[(u64, Op)], mode: LockMode) -> LockReport {
        let mut report = LockReport::default();
        for (start_ts, kind) in locks {
            let lock = LockInfo {
                key: Bytes::from(format!("k{start_ts}")),
                primary_lock: Bytes::from_static(b"p"),
                lock_version: *start_ts,
                lock_type: *kind as i32,
                ..LockInfo::default()
            };
            for txn in TxnLocks::group(vec![lock]) {
                report.leave(&txn, mode, Ts::new(10));
            }
        }
        report
    }

    #[test]
    fn the_oldest_lock_that_holds_back_is_named_whatever_the_order() {
        for order in [[5, 3, 9], [3, 5, 9], [9, 5, 3]] {
            let locks = order.map(|start_ts| (start_ts, Op::Put));
            let report = left(&locks, LockMode::LeaveAlive);
            assert_eq!(report.alive, 3);
            assert_eq!(report.oldest.unwrap().start_ts, Ts::new(3), "{order:?}");
        }
    }

    #[test]
    fn only_locks_that_change_something_hold_back_a_resolved_ts_and_all_hold_back_gc() {
        let locks = [
            (1, Op::Lock),
            (2, Op::PessimisticLock),
            (3, Op::Del),
            (4, Op::Put),
        ];
        let oldest = |mode| left(&locks, mode).oldest.unwrap().start_ts;
        assert_eq!(oldest(LockMode::LeaveAlive), Ts::new(3));
        assert_eq!(oldest(LockMode::GcRollback), Ts::new(1));
    }

    #[test]
    fn an_age_is_never_negative() {
        let (older, newer) = (Ts::compose(1_000, 0), Ts::compose(5_000, 0));
        assert_eq!(age(older, newer), Duration::from_secs(4));
        assert_eq!(age(newer, older), Duration::ZERO);
    }
}
