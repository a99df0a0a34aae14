//! The life of a coordinator candidate: the product's checkpoint of a task, driven by pending calls
//! instead of PD and the stores. It dies with the process of its node.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_coordinator::Policy;
use pitr_coordinator::task_checkpoint::{Action, NextCheckpoint, TaskCheckpoint};
use pitr_env::Clock;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::TaskRanges;

use crate::bug::Bug;
use crate::calls::{Calls, Reply, Request};
use crate::env::SimClock;
use crate::node::pause;

/// How long the key of a candidate outlives it.
pub const LEASE_MS: u64 = 6_000;
/// How often the lease is renewed, and the election looked at.
const BEAT: Duration = Duration::from_secs(2);

/// Ranges and up to where they are durable.
pub type Lines = Vec<(EncodedRange, Ts)>;

/// What a candidate is given.
pub struct Setup {
    /// Its calls.
    pub calls: Arc<Calls>,
    /// Time.
    pub clock: Arc<SimClock>,
    /// Stores that can be asked.
    pub stores: Vec<u64>,
    /// The task's key ranges.
    pub ranges: Vec<EncodedRange>,
    /// The task's start.
    pub start_ts: Ts,
    /// Figures.
    pub policy: Policy,
    /// What it hears of flushes while it leads.
    pub heard: Arc<Mutex<Heard>>,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

/// The streams of a candidate.
#[derive(Default)]
pub struct Heard {
    /// Whether it listens.
    pub leads: bool,
    /// What was told and not read yet.
    pub lines: VecDeque<Lines>,
}

/// Lives until it is dropped.
pub async fn live(setup: Setup) -> Infallible {
    loop {
        if let Some(revision) = stand(&setup).await {
            lead_when_elected(&setup, revision).await;
        }
        setup.heard.lock().leads = false;
        sleep(&setup, BEAT).await;
    }
}

async fn stand(setup: &Setup) -> Option<u64> {
    match setup.calls.call(Request::Stand).await {
        Reply::Revision(revision) => Some(revision),
        _ => None,
    }
}

/// Until the candidate is out of the queue.
async fn lead_when_elected(setup: &Setup, revision: u64) {
    loop {
        match setup.calls.call(Request::Leader).await {
            Reply::Leader(Some(first)) if first == revision => return lead(setup, revision).await,
            Reply::Leader(_) | Reply::Failed => {}
            _ => return,
        }
        if !beat(setup, revision).await {
            return;
        }
        sleep(setup, Duration::from_secs(1)).await;
    }
}

/// False when the key is gone, or may be.
async fn beat(setup: &Setup, revision: u64) -> bool {
    !matches!(
        setup.calls.call(Request::Beat(revision)).await,
        Reply::NotFound
    )
}

async fn lead(setup: &Setup, revision: u64) {
    let Reply::Global(stored) = setup.calls.call(Request::LoadGlobal).await else {
        return;
    };
    let Reply::Ts(now) = setup.calls.call(Request::Tso).await else {
        return;
    };
    {
        let mut heard = setup.heard.lock();
        heard.leads = true;
        heard.lines.clear();
    }
    let ranges = TaskRanges::new(setup.ranges.clone());
    let bounds = (setup.start_ts, Ts::MAX);
    let mut leader = Leader {
        setup,
        revision,
        checkpoint: TaskCheckpoint::new(setup.policy.clone(), ranges, bounds, stored, now),
        last_heard: Ts::ZERO,
    };
    let (mut beaten, mut ticked) = (setup.clock.now(), Duration::ZERO);
    loop {
        let told: Vec<Lines> = setup.heard.lock().lines.drain(..).collect();
        told.iter().for_each(|lines| leader.report(lines));
        if setup.clock.now() >= ticked + setup.policy.tick() {
            ticked = setup.clock.now();
            leader.tick().await;
        }
        if !leader.raise().await {
            return;
        }
        if setup.clock.now() >= beaten + BEAT {
            beaten = setup.clock.now();
            if !beat(setup, revision).await {
                return;
            }
        }
        pause().await;
    }
}

struct Leader<'a> {
    setup: &'a Setup,
    revision: u64,
    checkpoint: TaskCheckpoint,
    /// The smallest ts of the last report. Only a planted mistake uses it.
    last_heard: Ts,
}

impl Leader<'_> {
    fn report(&mut self, lines: &Lines) {
        for (range, ts) in lines {
            self.checkpoint.report(range, *ts);
        }
        if let Some(least) = lines.iter().map(|(_, ts)| *ts).min() {
            self.last_heard = least;
        }
    }

    async fn read_clock(&mut self) {
        if let Reply::Ts(now) = self.setup.calls.call(Request::Tso).await {
            self.checkpoint.set_time(now, self.setup.clock.now());
        }
    }

    async fn tick(&mut self) {
        self.read_clock().await;
        let actions = self.checkpoint.tick(self.setup.clock.now(), false, true);
        // The other actions are for lags that no run is long enough for.
        if actions.iter().any(|a| matches!(a, Action::PollRegions(_))) {
            for store in &self.setup.stores {
                if let Reply::Lines(lines) = self.setup.calls.call(Request::Poll(*store)).await {
                    self.report(&lines);
                }
            }
        }
    }

    async fn next_checkpoint(&mut self) -> Option<Ts> {
        if self.setup.bug == Some(Bug::HoleIgnored) {
            return Some(self.last_heard).filter(|ts| *ts > self.checkpoint.current());
        }
        if let NextCheckpoint::AheadOfClock(_) = self.checkpoint.next() {
            self.read_clock().await;
        }
        match self.checkpoint.next() {
            NextCheckpoint::Raise(next) => Some(next),
            NextCheckpoint::Unchanged | NextCheckpoint::AheadOfClock(_) => None,
        }
    }

    /// Returns false when another candidate leads.
    async fn raise(&mut self) -> bool {
        let Some(ts) = self.next_checkpoint().await else {
            return true;
        };
        let revision = self.revision;
        let request = Request::RaiseGlobal { ts, revision };
        match self.setup.calls.call(request).await {
            Reply::Ts(stored) => {
                self.checkpoint.set_stored(stored);
                true
            }
            Reply::NotFound => false,
            _ => true,
        }
    }
}

async fn sleep(setup: &Setup, time: Duration) {
    let until = setup.clock.now() + time;
    while setup.clock.now() < until {
        pause().await;
    }
}
