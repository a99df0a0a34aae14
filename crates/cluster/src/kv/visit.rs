//! Visits all regions of key ranges, concurrently and resumably.
//!
//! A visit holds the set of keys that are not done yet. Each pass lists the regions of that set and calls the visitor for each. Only
//! a success removes keys from the set, so no split, merge, failure or cancellation can lose any: the next pass finds them again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pitr_format::EncodedRange;
use pitr_format::key::first_user_key;
use tokio::time::{Instant, sleep};

use super::error::{KvError, hex};
use crate::backoff::Backoff;
use crate::pd::{PdClient, Region, RegionListing, RegionPage, disjoint};

const MAX_RUNNING: usize = 256;
const MAX_RUNNING_PER_STORE: usize = 4;
/// The listing waits while this many regions are queued.
const MAX_QUEUED: usize = 4096;
/// A pass stops listing once it has left this many parts to the next, which bounds the set of remaining keys.
const MAX_DEFERRED: usize = 65_536;
/// After this many failures in a row, the other regions of a store are left to the next pass.
const STORE_FAILURES: u32 = 4;
/// How long a visit continues without progress. Longer than an election.
const STALL_LIMIT: Duration = Duration::from_secs(30);

/// The result of visiting a part of a region.
#[derive(Debug)]
pub enum Visited<T> {
    /// The whole part is done.
    Done(T),
    /// The part is done before this encoded key, and the visitor is called again for the rest.
    Until(Bytes, T),
    /// The region has changed or its store has failed, for this reason. The part is listed and visited again.
    Retry(String),
}

/// A visit in progress.
#[derive(Clone, Debug)]
pub struct RegionVisit {
    /// Disjoint ranges, as ends by their starts.
    remaining: BTreeMap<Bytes, Bytes>,
    max_running: usize,
    max_running_per_store: usize,
}

impl RegionVisit {
    /// Prepares a visit. The ranges may be in any order. Those that overlap or touch are joined.
    pub fn new(ranges: impl IntoIterator<Item = EncodedRange>) -> Self {
        let ranges = disjoint(ranges).into_iter();
        RegionVisit {
            remaining: ranges.map(|range| (range.start, range.end)).collect(),
            max_running: MAX_RUNNING,
            max_running_per_store: MAX_RUNNING_PER_STORE,
        }
    }

    /// Sets how many regions are visited at a time, in total and on each store. The defaults suit cheap requests.
    pub fn with_limits(mut self, total: usize, per_store: usize) -> Self {
        self.max_running = total.max(1);
        self.max_running_per_store = per_store.max(1);
        self
    }

    /// The ranges that are not done yet, ascending.
    pub fn remaining(&self) -> Vec<EncodedRange> {
        let ranges = self.remaining.iter();
        ranges
            .map(|(start, end)| EncodedRange::new(start.clone(), end.clone()))
            .collect()
    }

    /// Calls `visit` with each region and the part of the ranges in it, in no particular order, and passes the results to
    /// `collect`, which may end the run early. The collected results cover each key exactly once. `call` names the request in errors.
    ///
    /// Fails with the first error of `visit` or PD, or after 30 s without progress. After an error or a cancellation, another run
    /// continues with what remains. Calls that were running are dropped and repeated then, so `visit` must be idempotent.
    pub async fn run<T, F, Fut, C>(
        &mut self,
        pd: &PdClient,
        call: &'static str,
        visit: F,
        mut collect: C,
    ) -> Result<(), KvError>
    where
        F: Fn(Region, EncodedRange) -> Fut,
        Fut: Future<Output = Result<Visited<T>, KvError>>,
        C: FnMut(T) -> ControlFlow<()>,
    {
        let mut backoff = Backoff::for_regions(pd.cluster_id());
        let mut last_progress = Instant::now();
        loop {
            let mut pass = Pass::new(self.max_running_per_store);
            let flow = self.run_pass(pd, &mut pass, &visit, &mut collect).await?;
            let first = self.remaining.keys().next();
            let Some(first) = first.filter(|_| flow.is_continue()) else {
                return Ok(());
            };

            if pass.has_progressed {
                backoff.reset();
                last_progress = Instant::now();
            } else if backoff.attempts() > 0 && last_progress.elapsed() >= STALL_LIMIT {
                return Err(KvError::Exhausted {
                    call,
                    key: hex(&first_user_key(first)),
                    attempts: backoff.attempts() + 1,
                    last: pass.last_failure,
                });
            }

            tracing::debug!(call, parts = pass.deferred, reason = %pass.last_failure, "trying again");
            sleep(backoff.next_delay()).await;
        }
    }

    async fn run_pass<T, F, Fut, C>(
        &mut self,
        pd: &PdClient,
        pass: &mut Pass,
        visit: &F,
        collect: &mut C,
    ) -> Result<ControlFlow<()>, KvError>
    where
        F: Fn(Region, EncodedRange) -> Fut,
        Fut: Future<Output = Result<Visited<T>, KvError>>,
        C: FnMut(T) -> ControlFlow<()>,
    {
        let mut listing = RegionListing::new(self.remaining());
        let mut running = FuturesUnordered::new();
        loop {
            let has_more = !listing.is_complete();
            let mut next_page = pin!(listing.next_page(pd));
            let mut is_listing = false;
            let page = loop {
                while running.len() < self.max_running {
                    let Some(part) = pass.start_next() else {
                        break;
                    };
                    let result = visit(part.region.clone(), part.range.clone());
                    running.push(async move { (part, result.await) });
                }

                // Once started, the request is polled to its end, because it holds up other listings.
                is_listing |= has_more && pass.has_room();
                tokio::select! {
                    page = &mut next_page, if is_listing => break page?,
                    Some((part, result)) = running.next() => {
                        if let Some(value) = self.record(pass, part, result?) {
                            if collect(value).is_break() {
                                return Ok(ControlFlow::Break(()));
                            }
                        }
                    }
                    else => return Ok(ControlFlow::Continue(())),
                }
            };
            pass.add_page(page.unwrap_or_default());
        }
    }

    /// Accounts for the result of a call, and returns its value.
    fn record<T>(&mut self, pass: &mut Pass, mut part: Part, result: Visited<T>) -> Option<T> {
        let store_id = part.region.leader_store();
        match result {
            Visited::Retry(reason) => {
                pass.fail(store_id, reason);
                None
            }
            Visited::Until(key, _) if key <= part.range.start => {
                let reason = format!("region {} made no progress", part.region.meta.id);
                pass.fail(store_id, reason);
                None
            }
            Visited::Until(key, value) if part.range.contains(&key) => {
                let start = std::mem::replace(&mut part.range.start, key.clone());
                self.remove(EncodedRange::new(start, key));
                pass.succeed(store_id);
                pass.enqueue(part);
                Some(value)
            }
            Visited::Until(_, value) | Visited::Done(value) => {
                self.remove(part.range);
                pass.succeed(store_id);
                Some(value)
            }
        }
    }

    /// Removes a range that lies within one of the remaining ones.
    fn remove(&mut self, done: EncodedRange) {
        let around = self.remaining.range(..=done.start.clone()).next_back();
        let Some((start, end)) = around.map(|(start, end)| (start.clone(), end.clone())) else {
            return;
        };

        if start == done.start {
            self.remaining.remove(&start);
        } else {
            self.remaining.insert(start, done.start);
        }
        if end != done.end {
            self.remaining.insert(done.end, end);
        }
    }
}

/// Keys of one region.
struct Part {
    region: Region,
    range: EncodedRange,
}

#[derive(Default)]
struct StoreQueue {
    parts: VecDeque<Part>,
    running: usize,
    /// Failures since the last success.
    failures: u32,
    /// Whether the store is in `Pass::ready`.
    is_ready: bool,
}

/// Decides which of the listed parts runs next, without I/O.
#[derive(Default)]
struct Pass {
    max_running_per_store: usize,
    stores: BTreeMap<u64, StoreQueue>,
    /// The stores that have a queued part and a free slot. They take turns.
    ready: VecDeque<u64>,
    queued: usize,
    /// The number of parts that are left to the next pass.
    deferred: usize,
    has_progressed: bool,
    last_failure: String,
}

impl Pass {
    fn new(max_running_per_store: usize) -> Self {
        Pass {
            max_running_per_store,
            ..Pass::default()
        }
    }

    fn has_room(&self) -> bool {
        self.queued < MAX_QUEUED && self.deferred < MAX_DEFERRED
    }

    fn add_page(&mut self, page: RegionPage) {
        if let Some(hole) = page.holes.first() {
            self.deferred += page.holes.len();
            self.last_failure = format!("PD has no region for {hole:?}");
        }

        for (region, range) in page.parts() {
            if region.leader.is_some() {
                let region = region.clone();
                self.enqueue(Part { region, range });
            } else {
                self.deferred += 1;
                self.last_failure = format!("region {} has no leader", region.meta.id);
            }
        }
    }

    fn enqueue(&mut self, part: Part) {
        let store_id = part.region.leader_store();
        let store = self.stores.entry(store_id).or_default();
        if store.failures >= STORE_FAILURES {
            self.deferred += 1;
            return;
        }

        store.parts.push_back(part);
        self.queued += 1;
        self.update_ready(store_id);
    }

    fn start_next(&mut self) -> Option<Part> {
        while let Some(store_id) = self.ready.pop_front() {
            let store = self.stores.entry(store_id).or_default();
            store.is_ready = false;
            if let Some(part) = store.parts.pop_front() {
                store.running += 1;
                self.queued -= 1;
                self.update_ready(store_id);
                return Some(part);
            }
        }
        None
    }

    fn succeed(&mut self, store_id: u64) {
        let store = self.stores.entry(store_id).or_default();
        store.running -= 1;
        store.failures = 0;
        self.has_progressed = true;
        self.update_ready(store_id);
    }

    fn fail(&mut self, store_id: u64, reason: String) {
        let store = self.stores.entry(store_id).or_default();
        store.running -= 1;
        store.failures += 1;
        self.deferred += 1;
        self.last_failure = reason;

        if store.failures >= STORE_FAILURES {
            self.queued -= store.parts.len();
            self.deferred += store.parts.len();
            store.parts.clear();
        }
        self.update_ready(store_id);
    }

    fn update_ready(&mut self, store_id: u64) {
        let store = self.stores.entry(store_id).or_default();
        let can_start = !store.parts.is_empty() && store.running < self.max_running_per_store;
        if can_start && !store.is_ready {
            store.is_ready = true;
            self.ready.push_back(store_id);
        }
    }
}
