//! The lowest time that any key has reached, without a pass over all ranges. It is needed after each meta, and a large cluster has a
//! range for each region.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use pitr_format::{EncodedRange, Ts};

/// The times that some keys have.
///
/// Ranges cannot be counted, because they split and join. Instead, each time has the XOR of the hashes of its ranges' bounds. Inner
/// bounds cancel out, so the result does not depend on how the keys are divided, and is zero when none remains.
#[derive(Clone, Debug, Default)]
pub(super) struct TimesInUse(BTreeMap<Ts, u64>);

impl TimesInUse {
    /// Adds keys that have no time yet.
    pub fn add(&mut self, range: &EncodedRange, ts: Ts) {
        self.toggle(ts, hash_of_bounds(range));
    }

    /// All keys of `range` must have the time `from`.
    pub fn change(&mut self, range: &EncodedRange, from: Ts, to: Ts) {
        let bounds = hash_of_bounds(range);
        self.toggle(from, bounds);
        self.toggle(to, bounds);
    }

    /// [`Ts::MAX`] if there are no keys.
    pub fn lowest(&self) -> Ts {
        self.0.first_key_value().map_or(Ts::MAX, |(ts, _)| *ts)
    }

    fn toggle(&mut self, ts: Ts, bounds: u64) {
        let remaining = self.0.entry(ts).or_default();
        *remaining ^= bounds;
        if *remaining == 0 {
            self.0.remove(&ts);
        }
    }
}

fn hash_of_bounds(range: &EncodedRange) -> u64 {
    let hash = |bound: Option<&[u8]>| {
        let mut hasher = DefaultHasher::new();
        bound.hash(&mut hasher);
        hasher.finish()
    };
    // An empty end is infinity, unlike an empty start.
    let end = Some(&range.end[..]).filter(|end| !end.is_empty());
    hash(Some(&range.start)) ^ hash(end)
}
