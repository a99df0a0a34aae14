//! Visits all regions of key ranges, concurrently and resumably.
//!
//! A visit holds the set of keys that are not done yet. Each pass lists the regions of that set and calls the visitor for each. Only
//! a success removes keys from the set, so no split, merge, failure or cancellation can lose any: the next pass finds them again.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pitr_format::EncodedRange;
use pitr_format::key::first_user_key;
use tokio::time::{Instant, sleep};

use super::error::KvError;
use super::visit_pass::{Deadline, Limits, Pass};
use crate::pd::{PdClient, Region, RegionListing, disjoint};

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

/// Keys of one region.
#[derive(Clone)]
pub(super) struct Part {
    pub region: Region,
    pub range: EncodedRange,
}

/// A visit in progress.
#[derive(Clone, Debug)]
pub struct RegionVisit {
    /// Disjoint ranges, as ends by their starts.
    remaining: BTreeMap<Bytes, Bytes>,
    pub(super) limits: Limits,
}

impl RegionVisit {
    /// Prepares a visit. The ranges may be in any order. Those that overlap or touch are joined.
    pub fn new(ranges: impl IntoIterator<Item = EncodedRange>) -> Self {
        let ranges = disjoint(ranges).into_iter();
        RegionVisit {
            remaining: ranges.map(|range| (range.start, range.end)).collect(),
            limits: Limits::default(),
        }
    }

    /// Sets how many requests run at a time, in total and on each store. The defaults suit cheap requests.
    pub fn with_limits(mut self, total: usize, per_store: usize) -> Self {
        self.limits.running = total.max(1);
        self.limits.running_per_store = per_store.max(1);
        self
    }

    /// Sets how long the visit continues without progress. The default of 30 s outlasts an election.
    pub fn with_stall_limit(mut self, limit: Duration) -> Self {
        self.limits.stall = limit;
        self
    }

    /// Whether all ranges are done.
    pub fn is_complete(&self) -> bool {
        self.remaining.is_empty()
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
    /// Fails with the first error of `visit` or PD, or at the stall limit. After an error or a cancellation, another run
    /// continues with what remains. Calls that were running are dropped and repeated then, so `visit` must be idempotent.
    pub async fn run<T, F, Fut, C>(
        &mut self,
        pd: &PdClient,
        call: &'static str,
        visit: F,
        collect: C,
    ) -> Result<(), KvError>
    where
        F: Fn(Region, EncodedRange) -> Fut,
        Fut: Future<Output = Result<Visited<T>, KvError>>,
        C: FnMut(T) -> ControlFlow<()>,
    {
        let visit_one = |mut parts: Vec<Part>| {
            let visiting = parts.pop().map(|part| visit(part.region, part.range));
            async move {
                let Some(visiting) = visiting else {
                    return Ok::<Vec<Visited<T>>, KvError>(Vec::new());
                };
                let result = visiting.await?;
                Ok(vec![result])
            }
        };
        Box::pin(self.run_batches(pd, call, 1, visit_one, collect)).await
    }

    /// [`RegionVisit::run`] with up to `batch_size` parts of one store in each call. The results are in their order; the parts
    /// behind the last result are not done.
    pub(super) async fn run_batches<T, F, Fut, C>(
        &mut self,
        pd: &PdClient,
        call: &'static str,
        batch_size: usize,
        visit: F,
        mut collect: C,
    ) -> Result<(), KvError>
    where
        F: Fn(Vec<Part>) -> Fut,
        Fut: Future<Output = Result<Vec<Visited<T>>, KvError>>,
        C: FnMut(T) -> ControlFlow<()>,
    {
        let mut deadline = Deadline::new(self.limits, pd.cluster_id(), Instant::now());
        loop {
            let mut pass = Pass::new(self.limits);
            let flow = self
                .run_pass(pd, &mut pass, batch_size, &visit, &mut collect)
                .await?;
            if flow.is_break() || self.is_complete() {
                return Ok(());
            }
            sleep(self.pause_after(&pass, &mut deadline, call)?).await;
        }
    }

    /// Returns the pause after a pass that has left keys, or fails at the stall limit.
    pub(super) fn pause_after<T>(
        &self,
        pass: &Pass<T>,
        deadline: &mut Deadline,
        call: &'static str,
    ) -> Result<Duration, KvError> {
        tracing::debug!(call, parts = pass.deferred, reason = %pass.last_failure, "keys are left");
        let first = self.remaining.keys().next();
        deadline
            .after_pass(pass.has_progressed, Instant::now())
            .map_err(|attempts| KvError::Exhausted {
                call,
                key: first.map_or_else(String::new, |key| hex::encode_upper(first_user_key(key))),
                attempts,
                last: pass.last_failure.clone(),
            })
    }

    async fn run_pass<T, F, Fut, C>(
        &mut self,
        pd: &PdClient,
        pass: &mut Pass<Part>,
        batch_size: usize,
        visit: &F,
        collect: &mut C,
    ) -> Result<ControlFlow<()>, KvError>
    where
        F: Fn(Vec<Part>) -> Fut,
        Fut: Future<Output = Result<Vec<Visited<T>>, KvError>>,
        C: FnMut(T) -> ControlFlow<()>,
    {
        let mut listing = RegionListing::new(self.remaining());
        let mut running = FuturesUnordered::new();
        loop {
            let has_more = !listing.is_complete();
            let mut next_page = pin!(listing.next_page(pd));
            let mut is_listing = false;
            let page = loop {
                // A page has only a few regions of each store, so batches wait until the queues are full.
                while batch_size == 1 || !has_more || !pass.has_room() {
                    let Some((store_id, parts)) = pass.start_next(batch_size) else {
                        break;
                    };
                    let results = visit(parts.clone());
                    running.push(async move { (store_id, parts, results.await) });
                }

                // Once started, the request is polled to its end, because it holds up other listings.
                is_listing |= has_more && pass.has_room();
                tokio::select! {
                    page = &mut next_page, if is_listing => break page?,
                    Some((store_id, parts, results)) = running.next() => {
                        pass.release(store_id);
                        for (part, result) in parts.into_iter().zip(results?) {
                            if let Some(value) = self.record(pass, part, result) {
                                if collect(value).is_break() {
                                    return Ok(ControlFlow::Break(()));
                                }
                            }
                        }
                    }
                    else => return Ok(ControlFlow::Continue(())),
                }
            };

            let page = page.unwrap_or_default();
            pass.defer_unled(&page);
            for (region, range) in page.parts() {
                if let Some(leader) = region.leader {
                    let region = region.clone();
                    pass.enqueue(leader.store_id, Part { region, range });
                }
            }
        }
    }

    /// Accounts for the result of a call, and returns its value.
    fn record<T>(
        &mut self,
        pass: &mut Pass<Part>,
        mut part: Part,
        result: Visited<T>,
    ) -> Option<T> {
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
                pass.enqueue(store_id, part);
                Some(value)
            }
            Visited::Until(_, value) | Visited::Done(value) => {
                self.remove(part.range);
                pass.succeed(store_id);
                Some(value)
            }
        }
    }

    /// Removes a range that is not empty. Returns false, and changes nothing, unless all of its keys were remaining.
    pub(super) fn remove(&mut self, done: EncodedRange) -> bool {
        let around = self.remaining.range(..=done.start.clone()).next_back();
        let Some((start, end)) = around.map(|(start, end)| (start.clone(), end.clone())) else {
            return false;
        };
        if !end.is_empty() && (done.end.is_empty() || done.end > end) {
            return false;
        }

        if start == done.start {
            self.remaining.remove(&start);
        } else {
            self.remaining.insert(start, done.start);
        }
        if end != done.end {
            self.remaining.insert(done.end, end);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_removed_only_if_all_of_its_keys_remain() {
        let range = |start: &'static str, end: &'static str| EncodedRange::new(start, end);
        let mut visit = RegionVisit::new([range("b", "")]);
        assert!(visit.remove(range("d", "f")));

        for (start, end) in [("a", "c"), ("c", "e"), ("d", "f"), ("e", "g"), ("c", "")] {
            assert!(!visit.remove(range(start, end)), "{start}-{end}");
        }
        assert_eq!(visit.remaining(), [range("b", "d"), range("f", "")]);

        assert!(visit.remove(range("f", "")) && visit.remove(range("b", "d")));
        assert!(visit.is_complete());
    }
}
