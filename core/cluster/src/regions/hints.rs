//! What others know of regions that a store leads: whoever tailed one until its leader moved, and the coordinator, which
//! asks the leader's sidecar for a region that stands still.
//!
//! With them a new leader is followed at once, so that PD need not be asked for all regions of a task every few seconds by
//! every sidecar. They only save time: the audits find what no hint told.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

/// Hints that may wait; older ones are dropped.
const WAITING: usize = 1024;
/// Hinted regions that a tracker looks up within a second.
pub(super) const HINTS_PER_SECOND: usize = 64;
/// Hinted regions that a tracker queues. Less than `WAITING`, so that a burst that loses hints also fills this queue.
pub(super) const MAX_QUEUED_HINTS: usize = 512;
const SECOND: Duration = Duration::from_secs(1);

/// A hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint {
    /// This store seems to lead this region.
    Leads {
        /// The store.
        store_id: u64,
        /// The region.
        region_id: u64,
    },
    /// Leaders may have moved without anybody to tell it: a sidecar is gone. Trackers of large tasks ignore this, because all of
    /// them would list their regions at once; they need a [`Hint::Leads`] for each region.
    LookAtAll,
}

/// Hints for all trackers of a process; clones are the same.
#[derive(Clone, Debug)]
pub struct Hints {
    leaders: broadcast::Sender<Hint>,
    flushes: watch::Sender<()>,
}

impl Default for Hints {
    fn default() -> Self {
        Hints {
            leaders: broadcast::Sender::new(WAITING),
            flushes: watch::Sender::new(()),
        }
    }
}

impl Hints {
    /// Tells every tracker.
    pub fn tell(&self, hint: Hint) {
        // Without a tracker nobody needs it.
        let _ = self.leaders.send(hint);
    }

    /// Makes the trackers poll now, because a flush is about to begin. Returns whether there is a tracker.
    pub fn announce_flush(&self) -> bool {
        self.flushes.send(()).is_ok()
    }

    pub(super) fn flushes(&self) -> watch::Receiver<()> {
        self.flushes.subscribe()
    }

    pub(super) fn listen(&self) -> broadcast::Receiver<Hint> {
        self.leaders.subscribe()
    }
}

/// The hinted regions that a tracker has yet to look up, at a limited rate.
pub(super) struct HintQueue {
    regions: BTreeSet<u64>,
    second_start: Instant,
    /// Regions that were taken since `second_start`.
    taken: usize,
}

impl HintQueue {
    pub fn new(now: Instant) -> Self {
        HintQueue {
            regions: BTreeSet::new(),
            second_start: now,
            taken: 0,
        }
    }

    pub fn push(&mut self, region_id: u64) {
        self.regions.insert(region_id);
    }

    pub fn is_full(&self) -> bool {
        self.regions.len() >= MAX_QUEUED_HINTS
    }

    pub fn clear(&mut self) {
        self.regions.clear();
    }

    /// The next region, if the rate allows it.
    pub fn pop(&mut self, now: Instant) -> Option<u64> {
        if now >= self.second_start + SECOND {
            self.second_start = now;
            self.taken = 0;
        }
        if self.taken >= HINTS_PER_SECOND {
            return None;
        }

        let region_id = self.regions.pop_first()?;
        self.taken += 1;
        Some(region_id)
    }

    pub fn next_wake(&self) -> Option<Instant> {
        (!self.regions.is_empty()).then_some(self.second_start + SECOND)
    }
}
