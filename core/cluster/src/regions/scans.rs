//! The initial scans that run, and which of them a store has forgotten.
//!
//! A scan may be silent for long because the store has many to do, or because a large region has few changes. So silence
//! alone ends none: it only gives its place in the window to another one. When a scan that began later is complete, the
//! store has passed over the silent one, and it is registered anew. Pure; part of [`super::core`].

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::cdc::SubId;

/// Silence after which a scan gives up its place.
const SILENT: Duration = Duration::from_secs(300);
/// How often it is looked.
const CHECK: Duration = Duration::from_secs(10);

struct Running {
    /// When the store sent something of it last.
    heard: Instant,
    /// Whether it has given up its place.
    is_silent: bool,
}

pub(super) struct Scans {
    running: BTreeMap<SubId, Running>,
    /// How many of them take a place in the window.
    placed: usize,
    /// The latest scan that was complete.
    newest_complete: Option<SubId>,
    check_due: Instant,
}

impl Scans {
    pub fn new(now: Instant) -> Self {
        Scans {
            running: BTreeMap::new(),
            placed: 0,
            newest_complete: None,
            check_due: now,
        }
    }

    pub fn begin(&mut self, sub: SubId, now: Instant) {
        let running = Running {
            heard: now,
            is_silent: false,
        };
        self.running.insert(sub, running);
        self.placed += 1;
    }

    /// Rows of a subscription came.
    pub fn hear(&mut self, sub: SubId, now: Instant) {
        if let Some(running) = self.running.get_mut(&sub) {
            running.heard = now;
        }
    }

    /// The scan of a subscription is complete.
    pub fn complete(&mut self, sub: SubId) {
        self.newest_complete = self.newest_complete.max(Some(sub));
        self.end(sub);
    }

    /// A subscription is over, whether it scanned or not.
    pub fn end(&mut self, sub: SubId) {
        let ended = self.running.remove(&sub);
        self.placed -= usize::from(ended.is_some_and(|scan| !scan.is_silent));
    }

    /// Scans that take a place in the window. Silent ones take none, but at most `most` go on without one.
    pub fn placed(&self, most: usize) -> usize {
        self.placed.max(self.running.len().saturating_sub(most))
    }

    /// Returns the scans that the store has passed over.
    pub fn check(&mut self, now: Instant) -> Vec<SubId> {
        if now < self.check_due {
            return Vec::new();
        }
        self.check_due = now + CHECK;
        let mut passed_over = Vec::new();
        for (sub, scan) in &mut self.running {
            scan.is_silent = now.saturating_duration_since(scan.heard) >= SILENT;
            if scan.is_silent && Some(*sub) < self.newest_complete {
                passed_over.push(*sub);
            }
        }
        let silent = self.running.values().filter(|scan| scan.is_silent);
        self.placed = self.running.len() - silent.count();
        passed_over
    }

    /// When [`Scans::check`] is to be asked again.
    pub fn next_wake(&self) -> Option<Instant> {
        (!self.running.is_empty()).then_some(self.check_due)
    }
}
