//! Remembers a listing whose seal waits for another reading of the counters.
//!
//! A flush that ends between the reading and the listing looks like one that will never be counted. Only counters that were read after
//! the listing distinguish the two.

use std::collections::{BTreeMap, BTreeSet};

use pitr_format::Ts;
use pitr_format::seal::{Counters, PendingFile, Round};

/// Limits the delay of a seal by a file that is in fact never counted.
const MAX_RECOUNTS: usize = 3;

/// The log files of new metas, by store.
pub(super) type Flushed = BTreeMap<u64, Vec<PendingFile>>;

/// The attempts since the last seal.
#[derive(Default)]
pub(super) struct Recounts {
    attempts: usize,
    counters: BTreeMap<u64, Counters>,
    /// The store, flush time and size of each file that the last attempt listed.
    files: BTreeSet<(u64, Ts, u64)>,
}

impl Recounts {
    /// Records an attempt. Returns false if the seal must not wait any longer.
    pub fn request(&mut self, round: &Round, flushed: &Flushed) -> bool {
        if self.attempts >= MAX_RECOUNTS {
            return false;
        }
        self.attempts += 1;
        self.counters = round
            .stores
            .iter()
            .filter_map(|reading| Some((reading.store, reading.counters?)))
            .collect();
        self.files = flushed
            .iter()
            .flat_map(|(store, files)| files.iter().map(|file| (*store, file.flush_ts, file.bytes)))
            .collect();
        true
    }

    /// Whether the last attempt listed this file.
    pub fn has_listed(&self, store: u64, file: &PendingFile) -> bool {
        self.files.contains(&(store, file.flush_ts, file.bytes))
    }

    /// Whether the store has neither restarted nor counted an error since before the last attempt's listing.
    pub fn is_stable(&self, store: u64, now: Counters) -> bool {
        self.counters
            .get(&store)
            .is_some_and(|before| !has_restarted(*before, now) && before.errors == now.errors)
    }
}

pub(super) fn has_restarted(before: Counters, now: Counters) -> bool {
    before.started != now.started || now.files < before.files || now.bytes < before.bytes
}
