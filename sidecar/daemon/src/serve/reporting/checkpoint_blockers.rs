//! Explains why the checkpoint of a task does not advance: a region that is not captured, or one whose resolved ts is held back by a
//! lock. Written by the reader of the change stream and read by the session. Nothing is decided here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::kv::HeldLock;
use pitr_cluster::regions::Holder;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::{ranges, time};
use pitr_tikv::cluster::task_state::{HeldBy, HoldingLock};
use tokio::time::Instant;

/// Ended subscriptions that are remembered.
const MAX_ENDED: usize = 256;
/// A region that is retried is without a subscription for this long at most.
const RESUBSCRIBE_LIMIT: Duration = Duration::from_secs(60);

/// Locks of running transactions, a busy store and most phantom locks pass by themselves in less than this.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// The regions of one session, and what holds them back.
#[derive(Clone, Debug, Default)]
pub(in crate::serve) struct CheckpointBlockers(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// Subscription → what it covers.
    tailed: BTreeMap<u64, Tailed>,
    /// Newest last.
    ended: VecDeque<Ended>,
    /// Store → subscription → what holds its resolved ts back.
    held: BTreeMap<u64, BTreeMap<u64, Holder>>,
    /// Store → subscription → since when the same cause holds it back; `None` once that was reported.
    held_since: BTreeMap<u64, BTreeMap<u64, Option<Instant>>>,
    located: Option<Located>,
    /// Store → why its regions cannot be listed.
    listing_failures: BTreeMap<u64, String>,
}

#[derive(Debug)]
struct Tailed {
    store_id: u64,
    region_id: u64,
    range: EncodedRange,
}

#[derive(Debug)]
struct Ended {
    was: Tailed,
    why: String,
    at: Instant,
}

/// A region that holds the checkpoint and is not tailed here, as PD knows it.
#[derive(Debug)]
pub(in crate::serve) struct Located {
    pub range: EncodedRange,
    pub region_id: u64,
    /// Store of its leader; 0 while PD knows none.
    pub store_id: u64,
    /// Where the sidecar of that store is, if it has one.
    pub sidecar: Option<String>,
}

/// What is known of the region at a key.
#[derive(Default)]
struct Found {
    store_id: Option<u64>,
    region_id: Option<u64>,
    lock: Option<HoldingLock>,
    why: String,
    /// The sidecar of another store captures it, and knows more.
    is_served_elsewhere: bool,
}

/// What holds a checkpoint, as far as this sidecar knows.
pub(in crate::serve) struct Blocker {
    pub held_by: HeldBy,
    /// The region belongs to another sidecar. It is only the first one that this one has not heard of since the last checkpoint, and may
    /// be well.
    pub is_served_elsewhere: bool,
}

impl CheckpointBlockers {
    /// A region of a store is being tailed.
    pub fn started(&self, sub: u64, store_id: u64, region_id: u64, range: EncodedRange) {
        let tailed = Tailed {
            store_id,
            region_id,
            range,
        };
        self.0.lock().tailed.insert(sub, tailed);
    }

    /// A subscription ended.
    pub fn ended(&self, sub: u64, reason: String) {
        self.0.lock().end(sub, reason);
    }

    /// A store is tailed no more; its subscriptions that were alive.
    pub fn forget(&self, store_id: u64, why: &str) -> Vec<u64> {
        let mut known = self.0.lock();
        known.held.remove(&store_id);
        known.held_since.remove(&store_id);
        known.listing_failures.remove(&store_id);
        let of_store = known
            .tailed
            .iter()
            .filter(|(_, one)| one.store_id == store_id);
        let subs: Vec<u64> = of_store.map(|(sub, _)| *sub).collect();
        for sub in &subs {
            known.end(*sub, why.to_owned());
        }
        subs
    }

    /// What holds back which subscriptions of a store.
    pub fn held(&self, store_id: u64, holders: BTreeMap<u64, Holder>) {
        let mut known = self.0.lock();
        if let Some(sub) = known.lasting_hold(store_id, &holders, Instant::now()) {
            let region = known.tailed.get(&sub).map(|tailed| tailed.region_id);
            tracing::warn!(
                store = store_id,
                region,
                "the checkpoint waits: {}",
                holders[&sub]
            );
        }
        known.held.insert(store_id, holders);
    }

    /// Records whether the last listing of a store's regions failed, and why.
    pub fn listed(&self, store_id: u64, failure: Option<&str>) {
        let mut known = self.0.lock();
        match failure {
            Some(why) => known.listing_failures.insert(store_id, why.to_owned()),
            None => known.listing_failures.remove(&store_id),
        };
    }

    /// Who leads what holds the checkpoint.
    pub fn locate(&self, located: Located) {
        self.0.lock().located = Some(located);
    }

    /// Whether the region at a key is tailed here.
    pub fn is_tailed(&self, key: &[u8]) -> bool {
        let known = self.0.lock();
        known.tailed.values().any(|one| one.range.contains(key))
    }

    /// What holds the checkpoint of a task, or nothing while the lag is what flushes make of it.
    pub fn held_by(
        &self,
        lowest: (EncodedRange, Ts),
        now: Ts,
        usual: Duration,
        failing: Option<&str>,
    ) -> Option<Blocker> {
        let (range, ts) = lowest;
        if time::lag(now, ts) <= usual {
            return None;
        }
        let found = self.0.lock().at(&range);
        Some(Blocker {
            is_served_elsewhere: found.is_served_elsewhere && failing.is_none(),
            held_by: HeldBy {
                store_id: found.store_id,
                region_id: found.region_id,
                range: ranges::show_encoded(&range),
                ts: time::show(ts),
                reason: failing.map_or(found.why, str::to_owned),
                lock: found.lock,
            },
        })
    }
}

/// Whether an operator would want to read it again.
fn differs(old: &Holder, new: &Holder) -> bool {
    match (old, new) {
        (Holder::Lock(old), Holder::Lock(new)) => old.start_ts != new.start_ts,
        (Holder::Unknown(_), Holder::Unknown(_)) | (Holder::Poll(_), Holder::Poll(_)) => false,
        (old, new) => old != new,
    }
}

impl Known {
    /// Returns a subscription that the same cause has now held back for [`WARN_AFTER`], once for all that reach it together.
    fn lasting_hold(
        &mut self,
        store_id: u64,
        holders: &BTreeMap<u64, Holder>,
        now: Instant,
    ) -> Option<u64> {
        let before = self.held.get(&store_id);
        let since = self.held_since.entry(store_id).or_default();
        since.retain(|sub, _| {
            let old = before.and_then(|before| before.get(sub));
            old.zip(holders.get(sub))
                .is_some_and(|(old, new)| !differs(old, new))
        });
        let mut lasting = None;
        for (sub, holder) in holders {
            let began = since.entry(*sub).or_insert(Some(now));
            let is_due = began.take_if(|began| now - *began >= WARN_AFTER).is_some();
            if is_due && !matches!(holder, Holder::Neighbour(_)) {
                lasting = lasting.or(Some(*sub));
            }
        }
        lasting
    }

    fn end(&mut self, sub: u64, why: String) {
        if let Some(was) = self.tailed.remove(&sub) {
            if self.ended.len() == MAX_ENDED {
                self.ended.pop_front();
            }
            let at = Instant::now();
            self.ended.push_back(Ended { was, why, at });
        }
    }

    /// The region of a range that stands at one ts and why it holds the checkpoint, as far as known:
    /// one of which a reason is known, else the first.
    fn at(&self, range: &EncodedRange) -> Found {
        let key = &range.start[..];
        let reason = |(sub, tailed): &(&u64, &Tailed)| self.holder(**sub, tailed).is_some();
        let inside = |(_, tailed): &(&u64, &Tailed)| tailed.range.intersect(range).is_some();
        let mut tailed = self.tailed.iter();
        let known = tailed.find(|one| reason(one) && inside(one));
        let first = || self.tailed.iter().find(|(_, one)| one.range.contains(key));
        let mut newest_first = self.ended.iter().rev();
        let ended = newest_first.find(|ended| ended.was.range.contains(key));
        if let Some((sub, tailed)) = known.or_else(first) {
            let mut found = self.tailed_as(*sub, tailed);
            // A store that refuses us is asked again and again: the reason is that of the time before.
            if let Some(ended) = ended.filter(|ended| ended.at.elapsed() < RESUBSCRIBE_LIMIT)
                && self.holder(*sub, tailed).is_none()
            {
                found.why = format!("{}; it ended before: {}", found.why, ended.why);
            }
            return found;
        }
        let located = self.located.as_ref().filter(|at| at.range.contains(key));
        // No other sidecar knows of a failed listing, and a region that one of them captures may be well.
        let has_other_cause = located.is_some_and(|at| {
            at.sidecar.is_none() && !self.listing_failures.contains_key(&at.store_id)
        });
        if !has_other_cause && let Some((store_id, why)) = self.listing_failures.first_key_value() {
            return Found {
                store_id: Some(*store_id),
                why: format!(
                    "the regions of store {store_id} cannot be listed, so some may not be captured ({why}); the sidecar keeps \
                     trying: check the load of PD, and that the sidecar can reach its HTTP API"
                ),
                ..Found::default()
            };
        }
        if let Some(located) = located {
            return Found::elsewhere(located);
        }
        match ended {
            Some(ended) => Found {
                store_id: Some(ended.was.store_id),
                region_id: Some(ended.was.region_id),
                why: format!("it is not captured: {}", ended.why),
                ..Found::default()
            },
            None => Found {
                why: "no region has been captured there yet: it was not looked up in PD, or its scan is waiting"
                    .to_owned(),
                ..Found::default()
            },
        }
    }

    fn holder(&self, sub: u64, tailed: &Tailed) -> Option<&Holder> {
        self.held.get(&tailed.store_id)?.get(&sub)
    }

    /// A region that is tailed; where it only stands beside another one, that other.
    fn tailed_as(&self, sub: u64, tailed: &Tailed) -> Found {
        let holder = self.holder(sub, tailed);
        if let Some(Holder::Neighbour(other)) = holder
            && let Some(culprit) = self.tailed.get(&other.0)
        {
            return Found::tailed(culprit, self.holder(other.0, culprit));
        }
        Found::tailed(tailed, holder)
    }
}

fn holding(lock: &HeldLock) -> HoldingLock {
    HoldingLock {
        key: hex::encode_upper(&lock.key),
        primary: hex::encode_upper(&lock.primary),
        start_ts: lock.start_ts.get(),
        age_seconds: lock.age.as_secs(),
    }
}

/// Describes a lock that the coordinator has found in a stalled range of TiKV's own log.
pub(super) fn held_by_lock(range: &EncodedRange, lock: HeldLock) -> HeldBy {
    HeldBy {
        store_id: None,
        region_id: None,
        range: ranges::show_encoded(range),
        ts: time::show(lock.start_ts),
        lock: Some(holding(&lock)),
        reason: Holder::Lock(lock).to_string(),
    }
}

impl Found {
    fn tailed(region: &Tailed, holder: Option<&Holder>) -> Found {
        let lock = match holder {
            Some(Holder::Lock(lock)) => Some(holding(lock)),
            _ => None,
        };
        let unknown = || {
            "its resolved ts does not advance: too few of its replicas respond, an unfinished transaction holds a lock, \
             or its initial scan is still running"
                .to_owned()
        };
        Found {
            store_id: Some(region.store_id),
            region_id: Some(region.region_id),
            lock,
            is_served_elsewhere: false,
            why: holder.map_or_else(unknown, ToString::to_string),
        }
    }

    fn elsewhere(located: &Located) -> Found {
        let why = match (located.store_id, &located.sidecar) {
            (0, _) => "PD reports no leader for it".to_owned(),
            (store, None) => format!("store {store} leads it and has no sidecar"),
            (store, Some(at)) => {
                format!("store {store} leads it, and the sidecar at {at} has not advanced further")
            }
        };
        Found {
            store_id: Some(located.store_id).filter(|id| *id != 0),
            region_id: Some(located.region_id),
            is_served_elsewhere: located.store_id != 0 && located.sidecar.is_some(),
            why,
            ..Found::default()
        }
    }
}

/// Records a second, measured over some seconds.
pub(in crate::serve) struct Rate {
    since: Instant,
    events: u64,
}

impl Rate {
    /// How often the rate is measured.
    const INTERVAL: Duration = Duration::from_secs(2);

    /// Begins to measure with the next call of [`Rate::measure`].
    pub fn new(now: Instant) -> Self {
        Rate {
            since: now,
            events: u64::MAX,
        }
    }

    /// The rate, when it is time for a new figure. `events` only grows.
    pub fn measure(&mut self, now: Instant, events: u64) -> Option<f64> {
        let passed = now.saturating_duration_since(self.since);
        if passed < Self::INTERVAL {
            return None;
        }
        let new = events.saturating_sub(self.events);
        (self.since, self.events) = (now, events);
        Some(new as f64 / passed.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_cluster::cdc::SubId;

    use super::*;

    fn range(start: &'static str, end: &'static str) -> EncodedRange {
        EncodedRange::new(
            Bytes::from_static(start.as_bytes()),
            Bytes::from_static(end.as_bytes()),
        )
    }

    fn held(regions: &CheckpointBlockers, failing: Option<&str>) -> Option<HeldBy> {
        let lowest = (range("b", "c"), Ts::compose(1_000, 0));
        let blocker = regions.held_by(
            lowest,
            Ts::compose(9_000, 0),
            Duration::from_secs(5),
            failing,
        );
        blocker.map(|blocker| blocker.held_by)
    }

    #[test]
    fn a_lag_that_a_flush_explains_is_held_by_nothing() {
        let regions = CheckpointBlockers::default();
        let lowest = (range("b", "c"), Ts::compose(5_000, 0));
        let now = Ts::compose(9_000, 0);
        let blocker = regions.held_by(lowest, now, Duration::from_secs(5), Some("x"));
        assert!(blocker.is_none());
        assert!(held(&regions, None).is_some());
    }

    #[test]
    fn only_a_cause_that_lasts_is_reported_and_only_once() {
        let (mut known, start) = (Known::default(), Instant::now());
        let lock = |start_ts| {
            Holder::Lock(HeldLock {
                key: Bytes::from_static(b"k"),
                primary: Bytes::from_static(b"p"),
                start_ts: Ts::new(start_ts),
                age: Duration::ZERO,
            })
        };
        let mut is_reported = |seconds, holder: Option<Holder>| {
            let holders: BTreeMap<_, _> = holder.map(|holder| (1, holder)).into_iter().collect();
            let lasting = known.lasting_hold(7, &holders, start + Duration::from_secs(seconds));
            known.held.insert(7, holders);
            lasting.is_some()
        };
        assert!(!is_reported(0, Some(Holder::Store)));
        assert!(!is_reported(50, None));
        assert!(!is_reported(70, Some(Holder::Store)));
        assert!(!is_reported(100, Some(lock(1))));
        assert!(!is_reported(150, Some(lock(2))));
        assert!(!is_reported(209, Some(lock(2))));
        assert!(is_reported(210, Some(lock(2))));
        assert!(!is_reported(900, Some(lock(2))));
    }

    #[test]
    fn the_region_and_the_reason_are_named() {
        let regions = CheckpointBlockers::default();
        let nobody = held(&regions, None).unwrap();
        assert_eq!(nobody.region_id, None);
        assert!(nobody.reason.contains("no region has been captured"));

        regions.started(1, 7, 44, range("a", "m"));
        let tailed = held(&regions, None).unwrap();
        assert_eq!((tailed.store_id, tailed.region_id), (Some(7), Some(44)));
        assert!(tailed.reason.contains("lock"));
        let lock = HeldLock {
            key: Bytes::from_static(b"k"),
            primary: Bytes::from_static(b"p"),
            start_ts: Ts::new(4711),
            age: Duration::from_secs(9),
        };
        regions.held(7, BTreeMap::from([(1, Holder::Lock(lock))]));
        let locked = held(&regions, None).unwrap();
        assert!(locked.reason.contains("4711") && locked.reason.contains("6B"));
        let lock = locked.lock.unwrap();
        assert_eq!(
            (lock.key, lock.primary, lock.start_ts),
            ("6B".into(), "70".into(), 4711)
        );
        regions.held(7, BTreeMap::from([(1, Holder::Phantom)]));
        assert!(held(&regions, None).unwrap().reason.contains("phantom"));

        // Behind the range that is asked about, but told together with its region.
        regions.started(3, 7, 46, range("x", "y"));
        let beside = [(1, Holder::Neighbour(SubId(3))), (3, Holder::Phantom)];
        regions.held(7, BTreeMap::from(beside));
        let found = held(&regions, None).unwrap();
        assert_eq!(found.region_id, Some(46));
        assert!(found.reason.contains("phantom"));
        regions.ended(3, String::new());

        regions.ended(1, "not leader".to_owned());
        let ended = held(&regions, None).unwrap();
        assert_eq!(ended.region_id, Some(44));
        assert_eq!(ended.reason, "it is not captured: not leader");

        regions.started(2, 7, 45, range("a", ""));
        let tried_again = held(&regions, None).unwrap().reason;
        assert!(tried_again.ends_with("it ended before: not leader"));
        let again = held(&regions, Some("the storage is full")).unwrap();
        assert_eq!(
            (again.region_id, again.reason.as_str()),
            (Some(45), "the storage is full")
        );
    }

    #[test]
    fn of_several_regions_that_stand_together_the_one_with_a_reason_is_named() {
        let regions = CheckpointBlockers::default();
        regions.started(1, 7, 44, range("a", "bm"));
        regions.started(2, 7, 45, range("bm", "z"));
        assert_eq!(held(&regions, None).unwrap().region_id, Some(44));
        regions.held(7, BTreeMap::from([(2, Holder::Phantom)]));
        assert_eq!(held(&regions, None).unwrap().region_id, Some(45));
    }

    #[test]
    fn a_region_of_another_store_is_told_with_the_store_and_its_sidecar() {
        let regions = CheckpointBlockers::default();
        regions.started(1, 1, 44, range("a", "m"));
        regions.ended(1, "not leader".to_owned());
        let told = |store_id, sidecar: Option<&str>| {
            regions.locate(Located {
                range: range("a", "m"),
                region_id: 44,
                store_id,
                sidecar: sidecar.map(str::to_owned),
            });
            let held = held(&regions, None).unwrap();
            (held.store_id, held.region_id, held.reason)
        };
        let (store, region, why) = told(4, None);
        assert_eq!((store, region), (Some(4), Some(44)));
        assert!(why.contains("no sidecar"), "{why}");
        assert!(told(4, Some("b:9")).2.contains("b:9"));
        assert_eq!(told(0, None).0, None);
    }

    #[test]
    fn a_failing_listing_is_reported_unless_the_region_has_another_cause() {
        let regions = CheckpointBlockers::default();
        let reason = |sidecar: Option<&str>| {
            regions.locate(Located {
                range: range("a", "m"),
                region_id: 44,
                store_id: 4,
                sidecar: sidecar.map(str::to_owned),
            });
            held(&regions, None).unwrap().reason
        };

        regions.listed(1, Some("status 503"));
        assert_eq!(held(&regions, None).unwrap().store_id, Some(1));
        assert!(reason(Some("b:9")).contains("status 503"));
        assert!(!regions.0.lock().at(&range("b", "c")).is_served_elsewhere);
        assert!(reason(None).contains("no sidecar"));

        regions.listed(1, None);
        assert!(reason(Some("b:9")).contains("b:9"));
    }

    #[test]
    fn a_store_that_is_given_back_ends_its_own_subscriptions_only() {
        let regions = CheckpointBlockers::default();
        regions.started(1, 1, 44, range("a", "c"));
        regions.started(2, 4, 45, range("c", "f"));
        regions.started(3, 4, 46, range("f", ""));
        assert_eq!(regions.forget(4, "given back"), [2, 3]);
        assert!(regions.is_tailed(b"b") && !regions.is_tailed(b"d"));
        assert!(regions.forget(4, "given back").is_empty());
    }

    #[test]
    fn the_rate_is_told_every_two_seconds_and_begins_at_nothing() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut rate = Rate::new(start);
        assert_eq!(rate.measure(at(1), 500), None);
        assert_eq!(
            rate.measure(at(2), 1_000),
            Some(0.0),
            "what was before does not count"
        );
        assert_eq!(rate.measure(at(6), 1_400), Some(100.0));
        assert_eq!(rate.measure(at(8), 1_400), Some(0.0));
    }

    #[test]
    fn only_the_newest_ends_are_remembered() {
        let regions = CheckpointBlockers::default();
        for sub in 0..2 * MAX_ENDED as u64 {
            regions.started(sub, 1, sub, range("x", "y"));
            regions.ended(sub, "split".to_owned());
        }
        assert_eq!(regions.0.lock().ended.len(), MAX_ENDED);
        regions.ended(7, "unknown ones are no end".to_owned());
        assert_eq!(regions.0.lock().ended.len(), MAX_ENDED);
    }
}
