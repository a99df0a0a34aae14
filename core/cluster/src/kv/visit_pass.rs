//! Decides which request of a [visit](super::RegionVisit) runs next, and when the visit gives up. It has no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::pd::RegionPage;

/// The listing waits while this many items are queued.
const MAX_QUEUED: usize = 4096;
/// A pass stops listing once it has left this many items to the next, which bounds the set of remaining keys.
const MAX_DEFERRED: usize = 65_536;
/// After this many failures in a row, the other items of a store are left to the next pass.
const STORE_FAILURES: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub running: usize,
    pub running_per_store: usize,
    /// How long a visit continues without progress.
    pub stall: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            running: 256,
            running_per_store: 4,
            // Longer than an election.
            stall: Duration::from_secs(30),
        }
    }
}

/// The pauses between passes, and their end.
pub(super) struct Deadline {
    backoff: Backoff,
    stall: Duration,
    last_progress: Instant,
}

impl Deadline {
    pub fn new(limits: Limits, seed: u64, now: Instant) -> Self {
        Deadline {
            backoff: Backoff::for_regions(seed),
            stall: limits.stall,
            last_progress: now,
        }
    }

    /// Returns the pause before the next pass, or the number of passes that were in vain.
    pub fn after_pass(&mut self, has_progressed: bool, now: Instant) -> Result<Duration, u32> {
        if has_progressed {
            self.backoff.reset();
            self.last_progress = now;
        } else if self.backoff.attempts() > 0 && now - self.last_progress >= self.stall {
            return Err(self.backoff.attempts() + 1);
        }
        Ok(self.backoff.next_delay())
    }
}

struct StoreQueue<T> {
    items: VecDeque<T>,
    running: usize,
    /// Failures since the last success.
    failures: u32,
    /// Whether the store is in `Pass::ready`.
    is_ready: bool,
}

/// One attempt at all remaining keys. Its items are what a store is asked for.
pub(super) struct Pass<T> {
    limits: Limits,
    stores: BTreeMap<u64, StoreQueue<T>>,
    /// The stores that have a queued item and a free slot. They take turns.
    ready: VecDeque<u64>,
    queued: usize,
    running: usize,
    /// The number of items that are left to the next pass.
    pub deferred: usize,
    pub has_progressed: bool,
    pub last_failure: String,
}

impl<T> Pass<T> {
    pub fn new(limits: Limits) -> Self {
        Pass {
            limits,
            stores: BTreeMap::new(),
            ready: VecDeque::new(),
            queued: 0,
            running: 0,
            deferred: 0,
            has_progressed: false,
            last_failure: "no leader has answered for its region".to_owned(),
        }
    }

    pub fn has_room(&self) -> bool {
        self.queued < MAX_QUEUED && self.deferred < MAX_DEFERRED
    }

    /// Accounts for the keys of a page for which no store can be asked.
    pub fn defer_unled(&mut self, page: &RegionPage) {
        if let Some(hole) = page.holes.first() {
            self.deferred += page.holes.len();
            self.last_failure = format!("PD has no region for {hole:?}");
        }
        for (region, _) in page.parts() {
            if region.leader.is_none() {
                self.deferred += 1;
                self.last_failure = format!("region {} has no leader", region.meta.id);
            }
        }
    }

    pub fn enqueue(&mut self, store_id: u64, item: T) {
        let store = self.store(store_id);
        if store.failures >= STORE_FAILURES {
            self.deferred += 1;
            return;
        }

        store.items.push_back(item);
        self.queued += 1;
        self.update_ready(store_id);
    }

    /// Occupies a slot of the next store, and returns up to `count` of its items.
    pub fn start_next(&mut self, count: usize) -> Option<(u64, Vec<T>)> {
        while self.running < self.limits.running {
            let store_id = self.ready.pop_front()?;
            let store = self.store(store_id);
            store.is_ready = false;
            let count = count.min(store.items.len());
            if count == 0 {
                continue;
            }

            let items = store.items.drain(..count).collect();
            store.running += 1;
            self.running += 1;
            self.queued -= count;
            self.update_ready(store_id);
            return Some((store_id, items));
        }
        None
    }

    /// Frees the slot of a request that has ended.
    pub fn release(&mut self, store_id: u64) {
        self.store(store_id).running -= 1;
        self.running -= 1;
        self.update_ready(store_id);
    }

    /// Notes that keys of a store are done.
    pub fn succeed(&mut self, store_id: u64) {
        self.store(store_id).failures = 0;
        self.has_progressed = true;
    }

    /// Leaves an item to the next pass.
    pub fn fail(&mut self, store_id: u64, reason: String) {
        let store = self.store(store_id);
        store.failures += 1;
        if store.failures >= STORE_FAILURES {
            let dropped = std::mem::take(&mut store.items).len();
            self.queued -= dropped;
            self.deferred += dropped;
        }
        self.deferred += 1;
        self.last_failure = reason;
    }

    fn store(&mut self, store_id: u64) -> &mut StoreQueue<T> {
        self.stores.entry(store_id).or_insert_with(|| StoreQueue {
            items: VecDeque::new(),
            running: 0,
            failures: 0,
            is_ready: false,
        })
    }

    fn update_ready(&mut self, store_id: u64) {
        let limit = self.limits.running_per_store;
        let store = self.store(store_id);
        if !store.items.is_empty() && store.running < limit && !store.is_ready {
            store.is_ready = true;
            self.ready.push_back(store_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_renews_the_deadline() {
        let (limits, began) = (Limits::default(), Instant::now());
        let mut deadline = Deadline::new(limits, 1, began);

        let first_pass_ended = began + 2 * limits.stall;
        let mut after_pass = |has_progressed: bool, later: Duration| {
            deadline.after_pass(has_progressed, first_pass_ended + later)
        };
        assert!(after_pass(true, Duration::ZERO).is_ok());
        assert!(after_pass(false, limits.stall / 2).is_ok());
        assert_eq!(after_pass(false, limits.stall), Err(3));
    }

    #[test]
    fn a_batch_has_the_items_of_one_store_and_occupies_one_slot() {
        let mut pass = Pass::new(Limits {
            running_per_store: 1,
            ..Limits::default()
        });
        for item in 0..7_u64 {
            pass.enqueue(item % 2, item);
        }

        assert_eq!(pass.start_next(3), Some((0, vec![0, 2, 4])));
        assert_eq!(pass.start_next(3), Some((1, vec![1, 3, 5])));
        assert_eq!(pass.start_next(3), None);
        pass.release(0);
        assert_eq!(pass.start_next(3), Some((0, vec![6])));
    }
}
