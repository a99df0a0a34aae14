//! Scanning raw key ranges at a timestamp, page by page.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::kvrpcpb::{self, LockInfo};
use tokio::time::{Instant, sleep};

use super::error::{KvError, refused};
use super::locks::{Resolver, TxnLocks, Verdict};
use super::region_call::{end_at, start_behind, unary};
use super::region_cursor::RegionCursor;
use super::scan_page::ScanPage;
use super::visit::{RegionVisit, Visited};
use crate::backoff::Backoff;
use crate::pd::{PdClient, Region};
use crate::stores::StoreChannels;

/// Pairs asked for at first; half as many where a page turns out larger than a message may be (10 MiB at TiKV's sender by
/// default).
const PAGE: u32 = 256;
/// Then as many as make a page of this size, by the last one: small rows need few requests, large ones little memory.
const PAGE_BYTES: u64 = 1 << 20;
const LARGEST_PAGE: u64 = 4096;
/// How long a lock of a living transaction is waited for.
const LOCK_WAIT: Duration = Duration::from_secs(60);
/// The same where the answer is only whether there is anything.
const SHORT_LOCK_WAIT: Duration = Duration::from_secs(1);

/// Reads of one cluster; cheap to share.
#[derive(Clone)]
pub struct KvClient {
    pub(super) stores: Arc<StoreChannels>,
    /// See [`KvClient::caching_last_region`].
    pub(super) last_region: Option<Arc<Mutex<Option<Region>>>>,
}

impl KvClient {
    /// A client over PD.
    pub fn new(pd: Arc<PdClient>) -> Self {
        KvClient::with_stores(StoreChannels::new(pd))
    }

    /// A client that shares channels with others.
    pub fn with_stores(stores: Arc<StoreChannels>) -> Self {
        KvClient {
            stores,
            last_region: None,
        }
    }

    /// For a client that reads the same few keys repeatedly: it asks PD for their region only after the store has rejected it.
    pub(super) fn caching_last_region(self) -> Self {
        KvClient {
            last_region: Some(Arc::default()),
            ..self
        }
    }

    /// For the calls of a [visit](super::RegionVisit), which has listed the region: PD is asked only if the store rejects it.
    pub fn for_region(&self, region: Region) -> Self {
        KvClient {
            stores: self.stores.clone(),
            last_region: Some(Arc::new(Mutex::new(Some(region)))),
        }
    }

    pub(super) fn pd(&self) -> &PdClient {
        self.stores.pd()
    }

    /// Scans `[start, end)` (raw keys, empty end = no bound) as visible at `ts`, ascending.
    pub fn scan(&self, start: impl Into<Bytes>, end: impl Into<Bytes>, ts: Ts) -> Scan {
        Scan {
            resolver: Resolver::new(self.clone(), ts),
            client: self.clone(),
            regions: RegionCursor::default(),
            next: Some(start.into()),
            end: end.into(),
            ts,
            page: PAGE,
            keys_only: false,
            lock_wait: LOCK_WAIT,
            pushed: BTreeSet::new(),
        }
    }

    /// The first keys of `[start, end)` that are visible at `ts`, of one region and `limit` at most; none only
    /// if there are none. Locks are passed over: what they would show may be missing.
    pub async fn first_keys(
        &self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
        ts: Ts,
        limit: u32,
    ) -> Result<Vec<Bytes>, KvError> {
        let mut scan = self.scan(start, end, ts);
        (scan.page, scan.keys_only) = (limit, true);
        let pairs = scan.next_page().await?.unwrap_or_default();
        Ok(pairs.into_iter().map(|(key, _)| key).collect())
    }

    /// Whether nothing is visible in `[start, end)` at `ts`. A lock that stays is something: whoever holds it writes
    /// there.
    pub async fn is_empty(
        &self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
        ts: Ts,
    ) -> Result<bool, KvError> {
        self.scan(start, end, ts).finds_nothing().await
    }

    /// [`KvClient::is_empty`] for ranges that may have many regions.
    pub async fn are_empty(&self, ranges: &[(Bytes, Bytes)], ts: Ts) -> Result<bool, KvError> {
        let mut are_empty = true;
        let visit = move |region: Region, part: EncodedRange| async move {
            let Some((start, end)) = part.user_keys() else {
                return Ok(Visited::Done(true));
            };
            let mut scan = self.scan(start, end, ts);
            scan.regions = RegionCursor::at(region);
            scan.finds_nothing().await.map(Visited::Done)
        };
        let collect = |is_empty: bool| {
            if is_empty {
                return ControlFlow::Continue(());
            }
            are_empty = false;
            ControlFlow::Break(())
        };

        let mut regions = RegionVisit::new(EncodedRange::of_user_keys(ranges));
        regions.run(self.pd(), "KvScan", visit, collect).await?;
        Ok(are_empty)
    }
}

/// A running scan.
pub struct Scan {
    client: KvClient,
    resolver: Resolver,
    regions: RegionCursor,
    /// First raw key that was not scanned yet; `None` = done.
    next: Option<Bytes>,
    end: Bytes,
    ts: Ts,
    page: u32,
    /// Without values, and without waiting for locks.
    keys_only: bool,
    /// How long a lock of a living transaction is waited for.
    lock_wait: Duration,
    /// Transactions that are alive but can only commit after `ts`: their locks do not matter.
    pushed: BTreeSet<u64>,
}

impl Scan {
    /// The next pairs (raw key, value), never empty; `None` when the range is done. After an error
    /// the call may be repeated.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>, KvError> {
        let deadline = Instant::now() + self.lock_wait;
        let mut backoff = Backoff::for_regions(self.ts.get());
        while let Some(start) = self.next.clone() {
            let (answer, region) = match self.ask(&start).await {
                Err(KvError::TooLarge { .. }) if self.page > 1 => {
                    self.page /= 2;
                    continue;
                }
                other => other?,
            };
            if let Some(error) = answer.error {
                self.handle(vec![*error], deadline, &mut backoff).await?;
                continue;
            }
            let full = answer.pairs.len() >= self.page as usize;
            // What lies behind the first lock is read again when the locks are gone, all at once.
            let mut answers = answer.pairs.into_iter().peekable();
            let mut pairs = Vec::new();
            while let Some(pair) = answers.next_if(|pair| pair.error.is_none()) {
                pairs.push((pair.key, pair.value));
            }
            let locked: Vec<_> = answers
                .filter_map(|pair| pair.error)
                .map(|error| *error)
                .collect();
            match pairs.last() {
                _ if locked.is_empty() && !full => self.next = start_behind(&region, &self.end),
                Some((last, _)) => self.next = Some(successor(last)),
                None => {}
            }
            if !pairs.is_empty() {
                self.page = next_page(&pairs);
                return Ok(Some(pairs));
            }
            if !locked.is_empty() {
                self.handle(locked, deadline, &mut backoff).await?;
            }
        }
        Ok(None)
    }

    async fn finds_nothing(mut self) -> Result<bool, KvError> {
        (self.page, self.lock_wait) = (1, SHORT_LOCK_WAIT);
        match self.next_page().await {
            Err(KvError::Locked { .. }) => Ok(false),
            page => Ok(page?.is_none()),
        }
    }

    async fn ask(&mut self, start: &Bytes) -> Result<(ScanPage, Region), KvError> {
        self.regions
            .call(
                &self.client,
                "KvScan",
                (start, &self.end),
                |channel, context, region| {
                    let isolation = match self.keys_only {
                        true => kvrpcpb::IsolationLevel::Rc,
                        false => kvrpcpb::IsolationLevel::Si,
                    };
                    let request = kvrpcpb::ScanRequest {
                        context: Some(kvrpcpb::Context {
                            isolation_level: isolation.into(),
                            resolved_locks: self.pushed.iter().copied().collect(),
                            // A digest reads everything once: it must not evict what clients use.
                            not_fill_cache: true,
                            ..context
                        }),
                        start_key: start.clone(),
                        end_key: end_at(region, &self.end),
                        limit: self.page,
                        key_only: self.keys_only,
                        version: self.ts.get(),
                        ..Default::default()
                    };
                    unary(channel, "/tikvpb.Tikv/KvScan", request)
                },
            )
            .await
    }

    /// Clears the locks that a page met, as far as their transactions are over. Sleeps if one is alive
    /// and may still commit at or below the timestamp of the scan.
    async fn handle(
        &mut self,
        errors: Vec<kvrpcpb::KeyError>,
        deadline: Instant,
        backoff: &mut Backoff,
    ) -> Result<(), KvError> {
        let mut locks = Vec::with_capacity(errors.len());
        for error in errors {
            match error.locked {
                Some(lock) => locks.push(lock),
                None => return Err(refused("KvScan", &error)),
            }
        }
        let now = self.client.pd().tso().await?;
        let mut alive = None;
        for txn in TxnLocks::group(locks) {
            let commit_ts = match self.resolver.judge(&txn, now).await? {
                Verdict::Committed(commit_ts) => commit_ts,
                Verdict::RolledBack => Ts::ZERO,
                Verdict::Alive { pushed: true } => {
                    self.pushed.insert(txn.start_ts.get());
                    continue;
                }
                Verdict::Alive { pushed: false } | Verdict::Abandoned => {
                    alive = Some(txn);
                    continue;
                }
            };
            self.resolver.resolve(&txn, commit_ts, now).await?;
        }
        match alive.as_ref().and_then(|txn| txn.locks.first()) {
            Some(lock) if Instant::now() >= deadline => Err(self.locked(lock)),
            Some(_) => {
                sleep(backoff.next_delay()).await;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn locked(&self, lock: &LockInfo) -> KvError {
        KvError::Locked {
            key: hex::encode_upper(&lock.key),
            start_ts: Ts::new(lock.lock_version),
            seconds: self.lock_wait.as_secs(),
        }
    }
}

/// How many pairs to ask for after these.
fn next_page(pairs: &[(Bytes, Bytes)]) -> u32 {
    let size = |(key, value): &(Bytes, Bytes)| (key.len() + value.len()) as u64;
    let bytes: u64 = pairs.iter().map(size).sum();
    let fitting = pairs.len() as u64 * PAGE_BYTES / bytes.max(1);
    fitting.clamp(1, LARGEST_PAGE) as u32
}

/// The smallest raw key behind `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_few_large_rows_or_many_small_ones() {
        let pairs =
            |count, len: usize| vec![(Bytes::from("k"), Bytes::from(vec![0; len - 1])); count];
        assert_eq!(next_page(&pairs(256, 1 << 12)), 256);
        assert_eq!(next_page(&pairs(3, 100)), LARGEST_PAGE as u32);
        assert_eq!(next_page(&pairs(2, 6 << 20)), 1);
    }
}
