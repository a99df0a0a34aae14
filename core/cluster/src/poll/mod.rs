//! Captures the keys that the change stream omits ([`pitr_format::r_keys`], and rows that TiDB rewrites) by reading them periodically.
//!
//! One poll of a region, from the timestamp `after` that the previous one reached:
//!
//! 1. Take a recent timestamp from PD, and read at it. This raises the store's `max_ts`, so only transactions that have a lock by now
//!    can still commit at or before it. `until` is that timestamp, or the start of the oldest of them.
//! 2. In a large region, ask the store which [`segments`] have no commit in `(after, until]`.
//! 3. Scan the `write` column family of all others, and emit every version in that window.
//! 4. Check that GC has not passed `after`, and report `until` as the resolved timestamp.
//!
//! Used by [`crate::regions`], which combines the result with the change stream.

pub(crate) mod column_changes;
mod isolate;
mod lock_record;
mod pace;
mod reader;
mod region;
mod segments;
mod shared_read;
mod value_slots;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pitr_budget::MemoryBudget;
use pitr_format::{EncodedRange, RecordBatch, Ts};
use pitr_proto::metapb;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use self::pace::Pace;
use self::reader::RegionReader;
use self::region::RegionPoll;
use self::shared_read::SharedRead;
use crate::cdc::{EndReason, SubId};
use crate::regions::Holder;
use crate::stores::StoreChannels;

/// Regions of a store that are read concurrently. This bounds the load on the store, and the memory here.
const CONCURRENT_POLLS: usize = 2;
/// At most two regions contain a bound of the range, but each may have been subscribed again in the meantime.
const CONCURRENT_SPLITS: usize = 4;

/// A region to poll.
#[derive(Debug)]
pub(crate) struct PollRequest {
    pub sub: SubId,
    pub region: metapb::Region,
    /// The parts of the region to read, ascending.
    pub ranges: Vec<EncodedRange>,
    /// Changes up to this timestamp are not needed.
    pub after: Ts,
    /// Whether the change stream delivers all versions except those of a column change.
    pub only_rewrites: bool,
}

/// A result of polling a region. Polling continues until it is [stopped](Poller::stop).
#[derive(Debug)]
pub(crate) enum PollEvent {
    /// Committed changes. They are repeated after a failed poll.
    Records(RecordBatch),
    /// Every commit up to this timestamp was delivered.
    Resolved(Ts),
    /// The resolved timestamp cannot advance at present.
    Blocked(Holder),
    /// The store does not serve the region in this form.
    Unavailable(EndReason),
    /// GC has passed the resolved timestamp.
    HistoryLost { safe_point: Ts },
}

/// State that all polls of a store share.
struct Shared {
    events: mpsc::Sender<(SubId, PollEvent)>,
    permits: Semaphore,
    budget: Arc<MemoryBudget>,
    max_interval: Duration,
    flushes: watch::Receiver<()>,
    regions: AtomicU32,
    /// No backup is requested before this.
    backups_resume: Mutex<Instant>,
    tso: SharedRead,
    safe_point: SharedRead,
}

impl Shared {
    fn pace(&self) -> Pace {
        Pace {
            max_interval: self.max_interval,
            regions: self.regions.load(Ordering::Relaxed),
        }
    }
}

/// Polls regions of one store, until it is dropped.
pub(crate) struct Poller {
    stores: Arc<StoreChannels>,
    store_id: u64,
    shared: Arc<Shared>,
    events: mpsc::Receiver<(SubId, PollEvent)>,
    polls: BTreeMap<SubId, AbortHandle>,
    splits: JoinSet<()>,
}

impl Poller {
    /// `max_interval` is the time between two polls of a large region.
    pub fn new(
        stores: Arc<StoreChannels>,
        store_id: u64,
        max_interval: Duration,
        flushes: watch::Receiver<()>,
        budget: Arc<MemoryBudget>,
    ) -> Self {
        let (sender, events) = mpsc::channel(CONCURRENT_POLLS);
        Poller {
            stores,
            store_id,
            shared: Arc::new(Shared {
                events: sender,
                permits: Semaphore::new(CONCURRENT_POLLS),
                budget,
                max_interval,
                flushes,
                regions: AtomicU32::new(0),
                backups_resume: Mutex::new(Instant::now()),
                tso: SharedRead::default(),
                safe_point: SharedRead::default(),
            }),
            events,
            polls: BTreeMap::new(),
            splits: JoinSet::new(),
        }
    }

    pub fn start(&mut self, request: PollRequest) {
        let reader = RegionReader::new(self.stores.clone(), self.store_id, &request.region);
        let sub = request.sub;
        let poll = RegionPoll::new(self.shared.clone(), reader, request);
        self.polls
            .insert(sub, tokio::spawn(poll.run()).abort_handle());
        self.shared.regions.fetch_add(1, Ordering::Relaxed);
    }

    /// Events of the subscription may still be queued afterwards.
    pub fn stop(&mut self, sub: SubId) {
        if let Some(poll) = self.polls.remove(&sub) {
            poll.abort();
            self.shared.regions.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Starts [`isolate::run`]. It outlasts the subscription, which the very next write may end.
    pub fn isolate(&mut self, region: &metapb::Region) {
        while self.splits.try_join_next().is_some() {}
        if self.splits.len() < CONCURRENT_SPLITS {
            let reader = RegionReader::new(self.stores.clone(), self.store_id, region);
            self.splits.spawn(isolate::run(reader));
        }
    }

    /// Returns the next event. Cancel-safe.
    pub async fn next(&mut self) -> Option<(SubId, PollEvent)> {
        self.events.recv().await
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.polls.values().for_each(AbortHandle::abort);
    }
}
