//! Keeping the regions that one store leads subscribed to its change stream, for the ranges of a
//! task.
//!
//! [`RegionTracker`] is a thin shell around a pure core: PD says where the leaders are, the stream and
//! those who tailed them before say when they move, and an audit now and then compares all, so that a lost hint costs
//! time but never a range. Safety never rests on who owns a region: each subscription scans from
//! what is durable of its range, or was handed over before, and a range whose history GC may have
//! passed is reported as a gap instead of being continued. Used by the sidecar.

mod candidates;
mod core;
mod held;
mod hints;
mod index;
mod listing_schedule;
mod lookup;
mod penalty;
mod rewrites;
mod scans;
mod sources;
mod stalls;
mod store_list;
mod tracker;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pitr_format::{EncodedRange, RecordBatch, Ts, r_keys};
use pitr_proto::metapb;

pub use hints::{Hint, Hints};
pub(crate) use stalls::STALL;
pub use store_list::{LedElsewhere, ListError, StoreRegionList, StoreRegionsFn};
pub use tracker::RegionTracker;

use crate::cdc::{CdcOptions, EndKind, EndReason, SubId};
use crate::etcd::EtcdClient;
use crate::kv::HeldLock;

/// Tells up to which ts everything in a range is durable: the checkpoint_ts of the next
/// subscription there. Must never answer more than what is published.
pub type FrontierFn = Arc<dyn Fn(&EncodedRange) -> Ts + Send + Sync>;

/// What to track.
#[derive(Clone)]
pub struct TrackerOptions {
    /// Only regions that this store leads.
    pub store_id: u64,
    /// The store's client address, as PD reports it.
    pub store_address: String,
    /// Ranges of the task, encoded, ascending, not overlapping.
    pub wanted: Vec<EncodedRange>,
    /// Where subscriptions start.
    pub frontier: FrontierFn,
    /// What others know of the store's regions.
    pub hints: Hints,
    /// Longest time between two comparisons of PD's leaders with what is tracked.
    pub audit_interval: Duration,
    /// The same for each region that PD tells: small clusters are looked at more often.
    pub audit_per_region: Duration,
    /// Scans that may run at a time; halved when the store is busy, regained one by one.
    pub scan_window: usize,
    /// Bounds of the stream.
    pub cdc: CdcOptions,
    /// Keys that the store's change stream omits. They are polled.
    pub omitted: Option<EncodedRange>,
    /// Shows whether the cluster has a TiDB. Without it, rows that a column change rewrites are not polled.
    pub etcd: Option<Arc<EtcdClient>>,
    /// Longest time between two polls of a region.
    pub poll_interval: Duration,
    /// Name of the first subscription; the names count up from there. Trackers that share a user
    /// need ranges of names that do not meet.
    pub first_sub: u64,
}

impl TrackerOptions {
    /// Defaults for everything but the essentials.
    pub fn new(
        store_id: u64,
        store_address: impl Into<String>,
        wanted: Vec<EncodedRange>,
        frontier: FrontierFn,
    ) -> Self {
        TrackerOptions {
            store_id,
            store_address: store_address.into(),
            wanted,
            frontier,
            hints: Hints::default(),
            audit_interval: Duration::from_secs(300),
            audit_per_region: Duration::from_millis(20),
            scan_window: 32,
            cdc: CdcOptions::default(),
            omitted: Some(r_keys::range()),
            etcd: None,
            poll_interval: Duration::from_secs(1),
            first_sub: 1,
        }
    }
}

/// What the tracker tells, per subscription in this order: `Started`, `Records`…, `Resolved`…,
/// `Ended`.
#[derive(Clone, Debug)]
pub enum TrackerEvent {
    /// A region is being subscribed; its scan begins behind `checkpoint_ts`.
    Started {
        /// Name of the subscription, never used again.
        sub: SubId,
        /// Id, bounds (encoded) and epoch at that time.
        region: metapb::Region,
        /// Everything before it is durable, or was handed over by subscriptions that ended.
        checkpoint_ts: Ts,
    },
    /// Committed changes.
    Records {
        /// Whose.
        sub: SubId,
        /// May repeat earlier ones.
        records: RecordBatch,
    },
    /// Every commit at or below `ts` was delivered. Comes only after the scan is complete *and*
    /// GC was seen not to have passed the subscription's checkpoint_ts.
    Resolved {
        /// Whose.
        subs: Vec<SubId>,
        /// Resolved ts.
        ts: Ts,
    },
    /// Nothing more will come for this one; its range will be subscribed again where it is led.
    Ended {
        /// Whose.
        sub: SubId,
        /// Why.
        reason: EndReason,
    },
    /// Another store leads a region that was tracked here.
    Moved {
        /// The region.
        region_id: u64,
        /// The store of its leader.
        store_id: u64,
    },
    /// GC passed the checkpoint of a range: versions between the two may be lost. The range is
    /// not subscribed any more; the task must be stopped with this error.
    Gap {
        /// Encoded range.
        range: EncodedRange,
        /// Where the scan had to begin.
        checkpoint_ts: Ts,
        /// PD's GC safe point.
        safe_point: Ts,
    },
    /// Nothing can be tracked any more (wrong cluster, a store without the service).
    Failed {
        /// What to tell the operator.
        text: String,
    },
}

/// What holds back the resolved ts of a region that was scanned and is live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A transaction whose client is alive; the oldest of them.
    Lock(HeldLock),
    /// No lock is there: the store waits for one that does not exist.
    Phantom,
    /// The lock of another one, which the store tells together with it.
    Neighbour(SubId),
    /// No region's lock: the store tells nothing, or the same of very many.
    Store,
    /// Its locks could not be looked at.
    Unknown(String),
    /// The last poll failed.
    Poll(String),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Lock(lock) => write!(
                f,
                "transaction {} holds a lock on key {} (primary {}), began {} s ago and its client is alive",
                lock.start_ts,
                hex::encode_upper(&lock.key),
                hex::encode_upper(&lock.primary),
                lock.age.as_secs()
            ),
            Holder::Phantom => f.write_str(
                "the store waits for a lock that does not exist (phantom lock); the region was registered again, which \
                 helps unless another change stream subscribes to it: in that case, transfer its leader",
            ),
            Holder::Neighbour(_) => f.write_str(
                "the store reports a shared resolved ts for it and for a region that a lock blocks",
            ),
            Holder::Store => f.write_str(
                "the store does not advance its resolved ts, although no lock blocks it",
            ),
            Holder::Poll(why) => write!(f, "the changes that its stream omits cannot be read: {why}"),
            Holder::Unknown(why) => write!(f, "its locks could not be inspected: {why}"),
        }
    }
}

/// Gauges for metrics and status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackerStats {
    /// Subscriptions whose scan runs.
    pub scanning: usize,
    /// Scan complete, GC check pending.
    pub verifying: usize,
    /// Subscriptions that may resolve.
    pub live: usize,
    /// Regions that wait for the scan window.
    pub waiting: usize,
    /// Ranges that failed within the last minutes.
    pub failing: usize,
    /// Ranges lost to GC.
    pub lost: usize,
    /// Ends of subscriptions since the start, by position in [`EndKind::ALL`].
    pub ended: [u64; EndKind::ALL.len()],
}
