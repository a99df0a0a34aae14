//! The tracker's state machine: events and answers in, actions and events out. No I/O; time is an
//! argument.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pitr_format::{Class, EncodedRange, Ts};
use pitr_proto::metapb;
use tokio::time::Instant;

use super::held::HeldRanges;
use super::hints::{Hint, HintQueue};
use super::index::RangeIndex;
use super::listing_schedule::ListingSchedule;
use super::penalty::Penalties;
use super::rewrites::Rewrites;
use super::scans::Scans;
use super::sources::Sources;
use super::stalls::{Looked, Stalls};
use super::store_list::StoreRegionList;
use super::{FrontierFn, Holder, TrackerEvent, TrackerOptions, TrackerStats};
use crate::cdc::{CdcEvent, EndKind, EndReason, SubId, Subscription, registered_range};
use crate::pd::{Region, is_history_lost};
use crate::poll::{PollEvent, PollRequest};

/// Loads that may run at a time.
const LOADS: usize = 4;
/// Ranges that may wait for a load; more are collapsed into an audit.
const PENDING: usize = 256;
/// Task ranges up to which an audit loads each one; more are loaded as one hull.
const AUDIT_RANGES: usize = 8;
/// Time between two audits of a small cluster.
const QUICK_AUDIT: Duration = Duration::from_secs(1);
/// Wait after a failed or incomplete answer of PD.
const RELOAD: Duration = Duration::from_secs(1);
/// PD is taken to be there for so long after an answer: the locks of a region that stands are looked at more often.
const PD_ANSWERED: Duration = Duration::from_secs(30);
/// Repeated failures of a range after which the regions that an error names are not trusted any
/// more and PD is asked.
const TRUSTED_HINTS: u32 = 3;

/// While more regions wait for a scan, hints are not queued: the coordinator asks for each of these, and they are known already.
const SCAN_BACKLOG: usize = 1024;
/// Regions that were tracked, and whose new leader is not known yet.
const LEFT: usize = 1 << 17;

/// What the shell has to do.
#[derive(Debug)]
pub(super) enum Action {
    /// Ask PD for the regions of a range and for the GC safe point; answer with `on_loaded` or `on_too_large`.
    Load(EncodedRange),
    /// Ask PD for the regions that have a peer on the store; answer with `on_listed`.
    List {
        /// Whether all regions of the task may be listed even after a transient failure.
        may_scan: bool,
    },
    /// Ask PD for one region and for the GC safe point; answer with `on_hinted`.
    LoadRegion(u64),
    /// Ask PD for the GC safe point; answer with `on_safe_point`.
    ReadSafePoint,
    Subscribe(Subscription),
    Unsubscribe(SubId),
    /// Answer with `on_poll`.
    StartPolling(PollRequest),
    StopPolling(SubId),
    /// Separate the streamed keys of a region from those that the stream omits.
    Isolate(metapb::Region),
    /// See which locks hold back a region that stands at `resolved`; answer with `on_looked`.
    LookAtLocks {
        sub: SubId,
        range: EncodedRange,
        resolved: Ts,
    },
}

/// Answer to [`Action::Load`].
#[derive(Debug)]
pub(super) struct Loaded {
    pub regions: Vec<Region>,
    /// What PD could not tell at the moment.
    pub rest: Option<EncodedRange>,
    pub safe_point: Ts,
}

/// Answer to [`Action::List`].
#[derive(Debug)]
pub(super) struct Listed {
    pub list: StoreRegionList,
    pub safe_point: Ts,
}

/// PD did not answer.
#[derive(Debug)]
pub(super) struct LoadFailed {
    pub permanent: bool,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Registered, INITIALIZED not seen. Without a stream: the first poll is not complete.
    Scanning,
    /// Scan complete; GC must be seen not to have passed checkpoint_ts.
    Verifying,
    /// May resolve.
    Live,
}

#[derive(Debug)]
pub(super) struct Tracked {
    region_id: u64,
    range: EncodedRange,
    checkpoint_ts: Ts,
    sources: Sources,
    state: State,
}

pub(super) struct Core {
    pub store_id: u64,
    pub wanted: Arc<[EncodedRange]>,
    omitted: Option<EncodedRange>,
    pub frontier: FrontierFn,
    held: HeldRanges,
    audit_interval: Duration,
    audit_per_region: Duration,
    /// Regions that PD told since the last audit began.
    told: usize,
    max_window: usize,
    window: usize,

    subs: BTreeMap<SubId, Tracked>,
    /// The same by range: subscription and epoch version.
    pub tracked: RangeIndex<(SubId, u64)>,
    /// Ids of the regions that are tracked.
    region_ids: BTreeSet<u64>,
    /// Regions that were tracked and are no longer: whoever leads them now is told.
    left: BTreeSet<u64>,
    hinted: HintQueue,
    scans: Scans,
    next_sub: u64,
    /// Regions that wait for the window.
    pub ready: RangeIndex<metapb::Region>,
    /// Ranges to ask PD about, and when.
    pending: Vec<(EncodedRange, Instant)>,
    /// When the last of the loads was due that were replaced by an audit.
    dropped_until: Instant,
    loads: usize,
    pub penalties: Penalties,
    pub lost: Vec<EncodedRange>,
    audit_due: Instant,
    /// Set once the task has turned out to be large. From then on, an audit lists the regions of the store.
    listings: Option<ListingSchedule>,
    /// Why the last listing failed, if it did.
    pub listing_failure: Option<String>,
    pd_answered: Instant,
    pub stalls: Stalls,
    pub rewrites: Rewrites,
    /// What has blocked polls since they last advanced.
    pub blocked_polls: BTreeMap<SubId, Holder>,

    pub safe_point: Ts,
    /// Scans that ended after the running read of the safe point began.
    unverified: BTreeSet<SubId>,
    /// Scans that the running read decides.
    verifying: BTreeSet<SubId>,
    reading: bool,
    read_due: Instant,

    ended: [u64; EndKind::ALL.len()],
    /// Why the last subscription ended that did.
    pub last_end: Option<EndReason>,
    pub failed: bool,
    pub actions: VecDeque<Action>,
    pub events: VecDeque<TrackerEvent>,
}

impl Core {
    pub fn new(options: &TrackerOptions, now: Instant) -> Self {
        Core {
            store_id: options.store_id,
            wanted: options.wanted.clone().into(),
            omitted: options.omitted.clone(),
            frontier: options.frontier.clone(),
            held: HeldRanges::new(),
            rewrites: Rewrites::new(if options.etcd.is_some() {
                &options.wanted
            } else {
                &[]
            }),
            audit_interval: options.audit_interval,
            audit_per_region: options.audit_per_region,
            told: 0,
            max_window: options.scan_window.max(1),
            window: options.scan_window.max(1),
            subs: BTreeMap::new(),
            tracked: RangeIndex::new(),
            region_ids: BTreeSet::new(),
            left: BTreeSet::new(),
            hinted: HintQueue::new(now),
            scans: Scans::new(now),
            next_sub: options.first_sub,
            ready: RangeIndex::new(),
            pending: Vec::new(),
            dropped_until: now,
            loads: 0,
            penalties: Penalties::default(),
            lost: Vec::new(),
            audit_due: now,
            listings: None,
            listing_failure: None,
            pd_answered: now,
            stalls: Stalls::new(now),
            blocked_polls: BTreeMap::new(),
            safe_point: Ts::ZERO,
            unverified: BTreeSet::new(),
            verifying: BTreeSet::new(),
            reading: false,
            read_due: now,
            ended: Default::default(),
            last_end: None,
            failed: false,
            actions: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Starts whatever is due.
    pub fn tick(&mut self, now: Instant) {
        if self.failed {
            return;
        }
        if self.next_audit().is_some_and(|due| now >= due) {
            self.start_audit(now);
        }
        self.follow_hints(now);
        while self.loads < LOADS {
            let due = self.pending.iter().position(|(_, due)| *due <= now);
            let Some(at) = due else { break };
            let (range, _) = self.pending.swap_remove(at);
            self.loads += 1;
            self.actions.push_back(Action::Load(range));
        }
        for sub in self.scans.check(now) {
            self.register_silent_anew(sub, now);
        }
        while self.scans.placed(self.max_window) < self.window {
            let Some((range, region)) = self.ready.pop_first() else {
                break;
            };
            self.start(range, region, now);
        }
        let pd_answers = now.saturating_duration_since(self.pd_answered) < PD_ANSWERED;
        let check = self.stalls.check(now, pd_answers);
        for sub in check.silent {
            self.register_silent_anew(sub, now);
        }
        for (sub, resolved) in check.repairs {
            self.repair(sub, resolved, now);
        }
        for (sub, range, resolved) in check.looks {
            // Every lock that the store counts, also where the task wants nothing.
            let range = registered_range(&range, &self.wanted);
            self.actions.push_back(Action::LookAtLocks {
                sub,
                range,
                resolved,
            });
        }
        if !self.reading && !self.unverified.is_empty() && now >= self.read_due {
            self.reading = true;
            self.verifying = std::mem::take(&mut self.unverified);
            self.actions.push_back(Action::ReadSafePoint);
        }
    }

    /// When `tick` has something to do again, if nothing else happens.
    pub fn next_wake(&self) -> Option<Instant> {
        let loads = self.pending.iter().map(|(_, due)| *due);
        let must_read = !self.reading && !self.unverified.is_empty();
        let wakes = [
            self.next_audit(),
            loads.min().filter(|_| self.loads < LOADS),
            must_read.then_some(self.read_due),
            self.hinted.next_wake(),
            self.stalls.next_wake(),
            self.scans.next_wake(),
        ];
        wakes.into_iter().flatten().min()
    }

    pub fn stats(&self) -> TrackerStats {
        TrackerStats {
            scanning: self.count(State::Scanning),
            verifying: self.count(State::Verifying),
            live: self.count(State::Live),
            waiting: self.ready.len(),
            failing: self.penalties.len(),
            lost: self.lost.len(),
            ended: self.ended,
        }
    }

    fn count(&self, state: State) -> usize {
        self.subs.values().filter(|sub| sub.state == state).count()
    }

    /// An audit costs PD some work for each region, and a leader that moved costs lag until its new
    /// owner looks: few regions are looked at often.
    fn until_next_audit(&self) -> Duration {
        let regions = u32::try_from(self.told.max(1)).unwrap_or(u32::MAX);
        let pace = self.audit_per_region.saturating_mul(regions);
        pace.max(QUICK_AUDIT).min(self.audit_interval)
    }

    /// `None` while a listing runs.
    fn next_audit(&self) -> Option<Instant> {
        match &self.listings {
            Some(listings) => listings.next_start(self.audit_due),
            None => Some(self.audit_due),
        }
    }

    fn start_audit(&mut self, now: Instant) {
        let Some(listings) = &mut self.listings else {
            self.audit_due = now + self.until_next_audit();
            self.told = 0;
            return self.audit_at(now);
        };

        let may_scan = listings.start(now);
        self.actions.push_back(Action::List { may_scan });
        self.audit_due = now + self.audit_interval;
    }

    fn audit_at(&mut self, due: Instant) {
        if self.listings.is_some() {
            self.audit_due = self.audit_due.min(due);
            return;
        }
        for range in audit_ranges(&self.wanted) {
            self.load_at(range, due);
        }
    }

    /// Asks PD about a range not before `due`.
    pub fn load_at(&mut self, range: EncodedRange, due: Instant) {
        if let Some((_, known)) = self.pending.iter_mut().find(|(r, _)| *r == range) {
            *known = due.min(*known);
            return;
        }
        if self.pending.len() >= PENDING {
            let dues = self.pending.drain(..).map(|(_, due)| due);
            self.dropped_until = dues.fold(self.dropped_until.max(due), Instant::max);
            self.audit_due = self.audit_due.min(due);
            return;
        }
        self.pending.push((range, due));
    }

    /// Registers a region that overlaps nothing tracked.
    fn start(&mut self, range: EncodedRange, region: metapb::Region, now: Instant) {
        let Some(checkpoint_ts) = self.checkpoint_of(&range) else {
            return;
        };
        if is_history_lost(checkpoint_ts, self.safe_point) {
            self.gap(range, checkpoint_ts);
            return;
        }
        let id = SubId(self.next_sub);
        self.next_sub += 1;
        self.left.remove(&region.id);
        self.region_ids.insert(region.id);
        let version = region.region_epoch.as_ref().map_or(0, |e| e.version);
        self.tracked.insert(range.clone(), (id, version));
        let omitted = self
            .omitted
            .as_ref()
            .and_then(|keys| keys.intersect(&range));
        let (sources, polled) =
            Sources::choose(&range, &self.wanted, omitted.as_ref(), checkpoint_ts);
        let is_streamed = sources.streamed.is_some();
        let tracked = Tracked {
            region_id: region.id,
            range,
            checkpoint_ts,
            sources,
            state: State::Scanning,
        };
        self.subs.insert(id, tracked);
        self.rewrites.start(id, &region);
        self.events.push_back(TrackerEvent::Started {
            sub: id,
            region: region.clone(),
            checkpoint_ts,
        });
        if !polled.is_empty() {
            self.actions.push_back(Action::StartPolling(PollRequest {
                only_rewrites: false,
                sub: id,
                region: region.clone(),
                ranges: polled,
                after: checkpoint_ts,
            }));
        }
        if !is_streamed {
            return;
        }
        if omitted.is_some() {
            self.actions.push_back(Action::Isolate(region.clone()));
        }
        self.scans.begin(id, now);
        // The polled keys are not excluded, because TiKV 7.5.5 can abort if a subscription covers only a part of a region.
        self.actions.push_back(Action::Subscribe(Subscription {
            id,
            alone: self.stalls.is_suspect(region.id),
            region,
            checkpoint_ts,
            wanted: self.wanted.clone(),
        }));
    }

    /// Up to where everything that is wanted of a range is durable or was handed over.
    fn checkpoint_of(&self, range: &EncodedRange) -> Option<Ts> {
        let parts = self.wanted.iter().filter_map(|w| w.intersect(range));
        parts
            .map(|part| self.held.begin_of(&part, &self.frontier))
            .min()
    }

    /// The range cannot be continued without a hole.
    fn gap(&mut self, range: EncodedRange, checkpoint_ts: Ts) {
        tracing::error!(
            ?range,
            %checkpoint_ts,
            safe_point = %self.safe_point,
            "GC passed the checkpoint of a range, its changes are lost"
        );
        self.lost.push(range.clone());
        self.events.push_back(TrackerEvent::Gap {
            range,
            checkpoint_ts,
            safe_point: self.safe_point,
        });
    }

    pub fn on_cdc(&mut self, event: CdcEvent, now: Instant) {
        match event {
            CdcEvent::Records { sub, records } if self.subs.contains_key(&sub) => {
                self.scans.hear(sub, now);
                self.events
                    .push_back(TrackerEvent::Records { sub, records });
            }
            CdcEvent::Initialized { sub } => {
                if let Some(tracked) = self.subs.get_mut(&sub) {
                    tracked.state = State::Verifying;
                    self.scans.complete(sub);
                    self.unverified.insert(sub);
                    self.window = (self.window + 1).min(self.max_window);
                }
            }
            CdcEvent::Resolved { subs, ts } => {
                let mut by_time: BTreeMap<Ts, Vec<SubId>> = BTreeMap::new();
                for id in subs {
                    self.stalls.resolved(id, ts, now);
                    if let Some(Tracked {
                        sources,
                        state: State::Live,
                        ..
                    }) = self.subs.get_mut(&id)
                    {
                        let ts = ts.min(self.rewrites.limit(
                            id,
                            sources.streamed.unwrap_or_default(),
                            &mut self.actions,
                        ));
                        sources.streamed = sources.streamed.max(Some(ts));
                        by_time
                            .entry(ts.min(sources.polled.unwrap_or(ts)))
                            .or_default()
                            .push(id);
                    }
                }
                self.events.extend(
                    by_time
                        .into_iter()
                        .map(|(ts, subs)| TrackerEvent::Resolved { subs, ts }),
                );
            }
            CdcEvent::Ended { sub, reason } => {
                if let Some(tracked) = self.end(sub, reason.clone()) {
                    self.after_end(&tracked, sub, reason, now);
                }
            }
            CdcEvent::Disconnected { subs, reason } => {
                for sub in subs {
                    self.end(sub, reason.clone());
                }
                match reason.class() {
                    Class::Permanent => self.fail(reason.to_string()),
                    _ => self.audit_at(now + Duration::from_millis(100)),
                }
            }
            // Of a subscription that was given up meanwhile.
            CdcEvent::Records { .. } => {}
        }
    }

    pub fn on_poll(&mut self, sub: SubId, event: PollEvent, now: Instant) {
        let Some(tracked) = self.subs.get_mut(&sub) else {
            return;
        };
        let is_streamed = tracked.sources.streamed.is_some();
        match event {
            PollEvent::Records(records) => self
                .events
                .push_back(TrackerEvent::Records { sub, records }),
            PollEvent::Resolved(ts) => {
                if tracked.sources.polled.replace(ts) != Some(ts) {
                    self.blocked_polls.remove(&sub);
                }
                if !is_streamed {
                    tracked.state = State::Live;
                }
                if tracked.state == State::Live {
                    let (subs, ts) = (vec![sub], tracked.sources.resolved());
                    self.events.push_back(TrackerEvent::Resolved { subs, ts });
                }
            }
            PollEvent::Blocked(holder) => {
                self.blocked_polls.insert(sub, holder);
            }
            // The stream ends by itself if the region has changed. A failed request is no reason to repeat its initial scan.
            PollEvent::Unavailable(reason) if is_streamed => {
                self.blocked_polls.insert(sub, Holder::Poll(reason.text));
            }
            PollEvent::Unavailable(reason) => self.on_cdc(CdcEvent::Ended { sub, reason }, now),
            // Whether this is a gap is decided when the region starts again: another sidecar may have logged it.
            PollEvent::HistoryLost { safe_point } => {
                self.safe_point = self.safe_point.max(safe_point);
                self.actions.push_back(Action::Unsubscribe(sub));
                let reason = EndReason::new(EndKind::Unknown, "GC passed its last poll");
                self.on_cdc(CdcEvent::Ended { sub, reason }, now);
            }
        }
    }

    /// Forgets a subscription and tells so; `None` if it was unknown.
    pub fn end(&mut self, sub: SubId, reason: EndReason) -> Option<Tracked> {
        let tracked = self.subs.remove(&sub)?;
        self.tracked.remove(&tracked.range);
        self.region_ids.remove(&tracked.region_id);
        if self.left.len() < LEFT {
            self.left.insert(tracked.region_id);
        }
        self.stalls.end(sub);
        self.rewrites.end(sub, &mut self.actions);
        self.scans.end(sub);
        if tracked.sources.polled.is_some() {
            self.actions.push_back(Action::StopPolling(sub));
            self.blocked_polls.remove(&sub);
        }
        let handed_over = tracked.sources.resolved();
        if handed_over > tracked.checkpoint_ts {
            self.held.note(&tracked.range, handed_over, &self.frontier);
        }
        self.unverified.remove(&sub);
        self.verifying.remove(&sub);
        if let Some(ended) = self.ended.get_mut(reason.kind as usize) {
            *ended += 1;
        }
        self.last_end = Some(EndReason {
            regions: Vec::new(),
            ..reason.clone()
        });
        self.events.push_back(TrackerEvent::Ended { sub, reason });
        Some(tracked)
    }

    fn after_end(&mut self, tracked: &Tracked, sub: SubId, reason: EndReason, now: Instant) {
        if reason.class() == Class::Permanent {
            self.fail(reason.to_string());
            return;
        }
        let load = [
            EndKind::ServerIsBusy,
            EndKind::Congested,
            EndKind::Overrun,
            EndKind::LargeTransaction,
        ];
        if load.contains(&reason.kind) {
            self.window = (self.window / 2).max(1);
        }
        if let Some(leader) = &reason.leader {
            self.note_leader(tracked.region_id, leader.store_id);
        }
        // Of a region that was live it is no failure that its leader moves or that it splits.
        let moved = matches!(reason.kind, EndKind::NotLeader | EndKind::EpochNotMatch);
        if moved && tracked.state == State::Live {
            self.penalties.forgive(&tracked.range);
        }
        let (until, before) = self.penalties.note(&tracked.range, &reason, sub.0, now);
        if before < TRUSTED_HINTS {
            for region in reason.regions {
                self.consider_hint(region);
            }
        }
        self.load_at(tracked.range.clone(), until);
    }

    /// The stream refused the command; try the range again.
    pub fn on_refused(&mut self, sub: SubId, text: String, now: Instant) {
        let reason = EndReason::new(EndKind::Stream, text);
        if let Some(tracked) = self.end(sub, reason.clone()) {
            self.after_end(&tracked, sub, reason, now);
        }
    }

    pub fn on_loaded(
        &mut self,
        range: EncodedRange,
        answer: Result<Loaded, LoadFailed>,
        now: Instant,
    ) {
        self.loads -= 1;
        let loaded = match answer {
            Ok(loaded) => loaded,
            Err(failed) if failed.permanent => return self.fail(failed.text),
            Err(failed) => {
                tracing::warn!(error = %failed.text, "cannot load regions, trying again");
                return self.load_at(range, now + RELOAD);
            }
        };
        self.told += loaded.regions.len();
        self.apply(loaded, now);
    }

    /// The range of a load has too many regions for each sidecar to list them.
    pub fn on_too_large(&mut self, now: Instant) {
        self.loads -= 1;
        self.pd_answered = now;

        let seed = self.store_id;
        self.listings
            .get_or_insert_with(|| ListingSchedule::new(seed, now));
        self.audit_at(now);
    }

    pub fn on_listed(&mut self, answer: Result<Listed, LoadFailed>, now: Instant) {
        if let Ok(listed) = &answer {
            self.told = listed.list.received;
        }
        let interval = self.until_next_audit();
        let Some(listings) = &mut self.listings else {
            return;
        };

        match answer {
            Ok(Listed { list, safe_point }) => {
                let next = listings.succeed(list.received, interval, now);
                self.listing_failure = None;
                self.audit_at(next);

                // This listing skips the ranges that still back off, and no load is pending for them.
                if self.dropped_until > now {
                    self.audit_at(self.dropped_until);
                }
                let loaded = Loaded {
                    regions: list.regions,
                    rest: None,
                    safe_point,
                };
                self.apply(loaded, now);
                for region in list.led_elsewhere {
                    self.note_leader(region.region_id, region.store_id);
                }
            }
            Err(failed) if failed.permanent => self.fail(failed.text),
            Err(failed) => {
                tracing::warn!(error = %failed.text, "cannot list the regions of the store, trying again");
                listings.fail(now);
                self.listing_failure = Some(failed.text);
                self.audit_at(now);
            }
        }
    }

    fn apply(&mut self, loaded: Loaded, now: Instant) {
        self.pd_answered = now;
        self.safe_point = self.safe_point.max(loaded.safe_point);
        if let Some(rest) = loaded.rest {
            self.load_at(rest, now + RELOAD);
        }
        for region in loaded.regions {
            if region.leader.is_none() {
                self.load_at(region.range(), now + RELOAD);
            } else if region.leader_store() == self.store_id {
                self.consider(region.meta, now);
            } else {
                self.note_leader(region.meta.id, region.leader_store());
            }
        }
    }

    /// Tells of a region that was tracked here who leads it now, once.
    fn note_leader(&mut self, region_id: u64, store_id: u64) {
        if store_id != self.store_id && store_id != 0 && self.left.remove(&region_id) {
            self.events.push_back(TrackerEvent::Moved {
                region_id,
                store_id,
            });
        }
    }

    /// Queues a hint. If there are very many, an audit is cheaper than following them.
    pub fn on_hint(&mut self, hint: Hint, now: Instant) {
        let region_id = match hint {
            Hint::LookAtAll if self.listings.is_some() => return,
            Hint::LookAtAll => return self.audit_at(now),
            Hint::Leads {
                store_id,
                region_id,
            } if store_id == self.store_id && !self.region_ids.contains(&region_id) => region_id,
            Hint::Leads { .. } => return,
        };

        self.hinted.push(region_id);
        if self.hinted.is_full() {
            self.hinted.clear();
            self.audit_at(now);
        }
    }

    fn follow_hints(&mut self, now: Instant) {
        while let Some(id) = self.hinted.pop(now) {
            if !self.region_ids.contains(&id) {
                self.actions.push_back(Action::LoadRegion(id));
            }
        }
        if self.ready.len() > SCAN_BACKLOG {
            self.hinted.clear();
        }
    }

    /// What PD says of a region that a hint named. The hint may have been faster than the leader's message to PD.
    pub fn on_hinted(&mut self, answer: Result<Loaded, LoadFailed>, now: Instant) {
        // Without an answer the next audit finds the region.
        let Ok(loaded) = answer else { return };
        self.safe_point = self.safe_point.max(loaded.safe_point);
        for region in loaded.regions {
            match region.leader_store() == self.store_id {
                true => self.consider(region.meta, now),
                false => self.load_at(region.range(), now + RELOAD),
            }
        }
    }

    pub fn on_safe_point(&mut self, answer: Result<Ts, LoadFailed>, now: Instant) {
        self.reading = false;
        let verifying = std::mem::take(&mut self.verifying);
        match answer {
            Ok(safe_point) => self.safe_point = self.safe_point.max(safe_point),
            Err(failed) if failed.permanent => return self.fail(failed.text),
            Err(failed) => {
                tracing::warn!(error = %failed.text, "cannot read the GC safe point, trying again");
                self.unverified.extend(verifying);
                self.read_due = now + RELOAD;
                return;
            }
        }
        for sub in verifying {
            let Some(tracked) = self.subs.get_mut(&sub) else {
                continue;
            };
            if !is_history_lost(tracked.checkpoint_ts, self.safe_point) {
                tracked.state = State::Live;
                let (id, range) = (tracked.region_id, tracked.range.clone());
                let from = tracked.checkpoint_ts;
                self.stalls.begin(sub, id, range, from, now);
                continue;
            }
            let (range, checkpoint_ts) = (tracked.range.clone(), tracked.checkpoint_ts);
            let text = "GC passed its checkpoint during the scan";
            self.actions.push_back(Action::Unsubscribe(sub));
            self.end(sub, EndReason::new(EndKind::Unknown, text));
            self.gap(range, checkpoint_ts);
        }
    }

    /// What the locks of a region say that stood at `asked`.
    pub fn on_looked(&mut self, sub: SubId, asked: Ts, looked: Looked, now: Instant) {
        if !matches!(looked, Looked::Failed(_)) {
            // It was asked for the time first.
            self.pd_answered = now;
        }
        self.stalls.looked(sub, asked, looked, now);
    }

    /// Registers a region anew that a lock holds which does not exist.
    fn repair(&mut self, sub: SubId, resolved: Ts, now: Instant) {
        let text = "the store waits for a lock that does not exist";
        self.actions.push_back(Action::Unsubscribe(sub));
        if let Some(tracked) = self.end(sub, EndReason::new(EndKind::PhantomLock, text)) {
            let (region, range) = (tracked.region_id, tracked.range);
            tracing::warn!(region, ?range, %resolved, "{text}, registering the region again");
            self.load_at(range, now);
        }
    }

    /// Registers a region anew of which the store says nothing any more.
    fn register_silent_anew(&mut self, sub: SubId, now: Instant) {
        self.actions.push_back(Action::Unsubscribe(sub));
        let reason = EndReason::new(
            EndKind::Silent,
            "the store has stopped reporting on the region",
        );
        if let Some(tracked) = self.end(sub, reason.clone()) {
            let region = tracked.region_id;
            tracing::warn!(region, range = ?tracked.range, "{}, registering it again", reason.text);
            self.after_end(&tracked, sub, reason, now);
        }
    }

    fn fail(&mut self, text: String) {
        self.failed = true;
        self.pending.clear();
        self.ready.clear();
        let subs: Vec<_> = self.subs.keys().copied().collect();
        for sub in subs {
            self.actions.push_back(Action::Unsubscribe(sub));
            self.end(sub, EndReason::new(EndKind::Incompatible, text.clone()));
        }
        self.events.push_back(TrackerEvent::Failed { text });
    }
}

/// The ranges that an audit lists for a task.
fn audit_ranges(wanted: &[EncodedRange]) -> Vec<EncodedRange> {
    match wanted {
        [first, .., last] if wanted.len() > AUDIT_RANGES => {
            vec![EncodedRange::new(first.start.clone(), last.end.clone())]
        }
        _ => wanted.to_vec(),
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod listing_tests;

#[cfg(test)]
mod model_tests;

#[cfg(test)]
mod stall_tests;

#[cfg(test)]
mod error_tests;

#[cfg(test)]
mod poll_tests;
