//! What others know of regions that a store leads: whoever tailed one until its leader moved, and the coordinator, which
//! asks the leader's sidecar for a region that stands still.
//!
//! With them a new leader is followed at once, so that PD need not be asked for all regions of a task every few seconds by
//! every sidecar. They only save time: the audits find what no hint told.

use tokio::sync::broadcast;

/// Hints that may wait; older ones are dropped.
const WAITING: usize = 1024;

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
    /// Leaders may have moved without anybody to tell it: a sidecar is gone.
    LookAtAll,
}

/// Hints for all trackers of a process; clones are the same.
#[derive(Clone, Debug)]
pub struct Hints(broadcast::Sender<Hint>);

impl Default for Hints {
    fn default() -> Self {
        Hints(broadcast::Sender::new(WAITING))
    }
}

impl Hints {
    /// Tells every tracker.
    pub fn tell(&self, hint: Hint) {
        // Without a tracker nobody needs it.
        let _ = self.0.send(hint);
    }

    pub(super) fn listen(&self) -> broadcast::Receiver<Hint> {
        self.0.subscribe()
    }
}
