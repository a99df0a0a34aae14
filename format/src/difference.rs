//! The catalog entry by which released versions know of a [difference](crate::finding) between an archive and its cluster.
//!
//! They cannot read a new [`UnloggedKind`], so it is stored as an ingest, which has the same effect: restores are wrong
//! until the next snapshot of the cluster. It is recognized by its start, which is the last TSO of a millisecond.

use crate::Ts;
use crate::catalog::{UnloggedChange, UnloggedKind};

/// Returns the entry for a difference that arose after the millisecond of `equal_at` and up to `differs_at`, if there is such a time.
pub fn entry(equal_at: Ts, differs_at: Ts) -> Option<UnloggedChange> {
    let from = Ts::compose(equal_at.physical_ms(), u64::MAX);
    (from < differs_at).then_some(UnloggedChange {
        kind: UnloggedKind::Ingest,
        from,
        to: differs_at,
    })
}

/// Returns whether a catalog entry was made by [`entry`].
pub fn is_entry(change: &UnloggedChange) -> bool {
    entry(change.from, change.to) == Some(*change)
}
