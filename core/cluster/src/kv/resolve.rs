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

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::kvrpcpb::{Context, LockInfo, Op};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tonic::transport::Channel;

use super::error::{KvError, refused};
use super::lock_page;
use super::locks::{Resolver, TxnLocks, Verdict};
use super::region_call::Stub;
use super::scan::KvClient;
use super::visit::{RegionVisit, Visited};
use crate::backoff::Backoff;
use crate::pd::Region;
use crate::stores::{MAX_MESSAGE, StoreChannels};

/// Times that a page is asked for again while a prewrite is under way in its range.
const PREWRITES: u32 = 10;
/// Times that a range is cleared for GC before the locks in it count as left. A client that lives may
/// lock keys again in the meantime.
const GC_PASSES: u32 = 3;
/// Pages whose locks are settled at a time. All pages of a large transaction query the same primary key.
const SETTLING_PAGES: usize = 16;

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
    let mut resolution = LockResolution::new([range], max_version, mode);
    resolution.run(stores).await
}

/// [`resolve_locks`] for many ranges, in a form that can be resumed.
#[derive(Clone, Debug)]
pub struct LockResolution {
    visit: RegionVisit,
    max_version: Ts,
    mode: LockMode,
    completed_passes: u32,
    /// For GC: the ranges in which this pass has found locks.
    locked: Vec<EncodedRange>,
    report: LockReport,
}

impl LockResolution {
    /// Prepares the resolution; see [`resolve_locks`].
    pub fn new(
        ranges: impl IntoIterator<Item = EncodedRange>,
        max_version: Ts,
        mode: LockMode,
    ) -> Self {
        LockResolution {
            visit: RegionVisit::new(ranges),
            max_version,
            mode,
            completed_passes: 0,
            locked: Vec::new(),
            report: LockReport::default(),
        }
    }

    /// Runs to the end, and reports on all ranges. After an error or a cancellation, another run continues with the regions that
    /// remain.
    pub async fn run(&mut self, stores: &Arc<StoreChannels>) -> Result<LockReport, KvError> {
        loop {
            let work = &Work {
                client: KvClient::with_stores(stores.clone()),
                max_version: self.max_version,
                mode: self.mode,
                only_count: self.completed_passes >= GC_PASSES,
                settling: Semaphore::new(SETTLING_PAGES),
            };
            let (report, locked) = (&mut self.report, &mut self.locked);
            let visit = move |region: Region, part: EncodedRange| work.clear_page(region, part);
            let collect = |page: ClearedPage| {
                report.add(page.report);
                locked.extend(page.recheck);
                ControlFlow::Continue(())
            };
            self.visit
                .run(stores.pd(), "KvScanLock", visit, collect)
                .await?;

            if self.locked.is_empty() {
                return Ok(self.report.clone());
            }
            self.visit = RegionVisit::new(std::mem::take(&mut self.locked));
            self.completed_passes += 1;
        }
    }
}

#[derive(Default)]
struct ClearedPage {
    report: LockReport,
    /// The range of the page, if it must be scanned again.
    recheck: Option<EncodedRange>,
}

struct Work {
    client: KvClient,
    max_version: Ts,
    mode: LockMode,
    /// Nothing is cleared any more.
    only_count: bool,
    settling: Semaphore,
}

impl Work {
    /// Clears the first page of locks in a part of a region.
    async fn clear_page(
        &self,
        region: Region,
        mut part: EncodedRange,
    ) -> Result<Visited<ClearedPage>, KvError> {
        let Some((start, end)) = part.user_keys() else {
            return Ok(Visited::Done(ClearedPage::default()));
        };
        let locks = match self.page(&region, &start, &end).await? {
            Ok(locks) if locks.is_empty() => return Ok(Visited::Done(ClearedPage::default())),
            Ok(locks) => locks,
            Err(reason) => return Ok(Visited::Retry(reason)),
        };

        let next = lock_page::next_start(&locks).map(|key| EncodedKey::encode(&key).into_bytes());
        let next = next.filter(|key| part.contains(key));
        if let Some(key) = &next {
            part.end = key.clone();
        }

        let page = ClearedPage {
            report: self.settle(locks).await?,
            recheck: (self.mode == LockMode::GcRollback && !self.only_count).then_some(part),
        };
        Ok(match next {
            Some(key) => Visited::Until(key, page),
            None => Visited::Done(page),
        })
    }

    /// At most a page of the locks between two raw keys. The inner error says why the region must be looked up again.
    async fn page(
        &self,
        region: &Region,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<Result<Vec<LockInfo>, String>, KvError> {
        let scan = |channel: Channel, context: Context, region: &Region| {
            let request = lock_page::request(Some(context), region, start, end, self.max_version);
            let mut stub = Stub::new(channel).max_decoding_message_size(MAX_MESSAGE);
            async move { stub.kv_scan_lock(request).await }
        };

        let mut backoff = Backoff::for_regions(self.max_version.get());
        loop {
            let answer = match self.client.attempt("KvScanLock", region, &scan).await? {
                Ok(answer) => answer,
                Err(reason) => return Ok(Err(reason)),
            };
            match answer.error {
                None => return Ok(Ok(answer.locks)),
                // A prewrite that has its lock in memory only, for milliseconds.
                Some(error) if error.locked.is_some() && backoff.attempts() < PREWRITES => {
                    sleep(backoff.next_delay()).await;
                }
                Some(error) => return Err(refused("KvScanLock", &error)),
            }
        }
    }

    /// Judges each transaction of a page and clears what is over.
    async fn settle(&self, locks: Vec<LockInfo>) -> Result<LockReport, KvError> {
        let _slot = self.settling.acquire().await;
        let now = self.client.pd().tso().await?;
        let mut resolver = Resolver::new(self.client.clone(), Ts::ZERO);
        let mut report = LockReport::default();
        for txn in TxnLocks::group(locks) {
            let count = txn.locks.len() as u64;
            if self.only_count {
                report.leave(&txn, self.mode, now);
                continue;
            }
            report.found += count;
            if self.settle_txn(&mut resolver, &txn, now).await? {
                report.resolved += count;
            } else if self.mode == LockMode::LeaveAlive {
                report.leave(&txn, self.mode, now);
            }
        }
        Ok(report)
    }

    /// Whether the locks are gone now.
    async fn settle_txn(
        &self,
        resolver: &mut Resolver,
        txn: &TxnLocks,
        now: Ts,
    ) -> Result<bool, KvError> {
        let judged_at = match self.mode {
            LockMode::LeaveAlive if txn.pessimistic => return Ok(false),
            LockMode::LeaveAlive => now,
            LockMode::GcRollback => Ts::MAX,
        };
        let verdict = resolver.judge(txn, judged_at).await?;
        if txn.pessimistic {
            // Whatever the verdict: it holds no value that could be committed.
            resolver.roll_back_pessimistic(txn, now).await?;
            return Ok(true);
        }
        let commit_ts = match verdict {
            Verdict::Committed(commit_ts) => commit_ts,
            Verdict::RolledBack => Ts::ZERO,
            Verdict::Alive { .. } | Verdict::Abandoned => return Ok(false),
        };
        resolver.resolve(txn, commit_ts, now).await?;
        Ok(true)
    }
}

impl LockReport {
    /// Adds the report on other keys. Of equally old locks, the first in key order is named, whichever was found first.
    fn add(&mut self, other: LockReport) {
        self.found += other.found;
        self.resolved += other.resolved;
        self.alive += other.alive;

        let candidates = self.oldest.take().into_iter().chain(other.oldest);
        self.oldest = candidates.min_by_key(|lock| (lock.start_ts, lock.key.clone()));
    }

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
