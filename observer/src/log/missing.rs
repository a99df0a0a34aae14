//! The changes that a [`Log`](super::Log) was given and does not have. Its checkpoint must not pass them.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use pitr_format::Ts;

/// The timestamp of a change, and a hash of its key.
pub(super) type ChangeId = (Ts, u64);

pub(super) fn change_id(time: Ts, key: impl Hash) -> ChangeId {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    (time, hasher.finish())
}

/// Tracks single changes, because a transaction may be sent again in several calls.
#[derive(Default)]
pub(super) struct MissingChanges {
    /// Those of the last call, until it succeeds. This covers every error, and a cancelled call too.
    offered: Vec<ChangeId>,
    /// Those of earlier calls.
    refused: BTreeSet<ChangeId>,
}

impl MissingChanges {
    /// Begins a call.
    pub fn offer(&mut self, changes: impl Iterator<Item = ChangeId>) {
        self.refused.extend(self.offered.drain(..));
        self.offered = changes.collect();
    }

    /// Ends a call whose changes were added to the log.
    pub fn accept(&mut self) {
        for change in self.offered.drain(..) {
            self.refused.remove(&change);
        }
    }

    /// Returns whether an earlier call has left changes of this time missing.
    pub fn was_refused(&self, time: Ts) -> bool {
        let mut of_time = self.refused.range((time, 0)..=(time, u64::MAX));
        of_time.next().is_some()
    }

    pub fn earliest(&self) -> Option<Ts> {
        let changes = self.offered.iter().chain(self.refused.first());
        changes.map(|(time, _)| *time).min()
    }

    pub fn abandon_until(&mut self, until: Ts) {
        self.offered.retain(|(time, _)| *time > until);
        self.refused.retain(|(time, _)| *time > until);
    }
}
