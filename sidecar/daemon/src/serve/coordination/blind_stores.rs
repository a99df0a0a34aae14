//! Decides which stores can vouch for the time since the last check. No I/O.
//!
//! Counters are cumulative, so a store vouches for that time if the same process is read before and after it. Every replica counts a range
//! delete or an ingest, so one such store for each region is enough.

use std::collections::{BTreeMap, BTreeSet};

use pitr_coordinator::store_counts::{Counts, Readings};
use pitr_format::Ts;

/// The schema of TiDB is read like the counts of a store with this id, which none has.
pub(super) const SCHEMA: u64 = 0;

/// Returns the time up to which every change is recorded, or its interval is recorded as unproven.
pub(super) fn watched_until(known: &Readings, log_start: Ts) -> Ts {
    let of_stores = known.iter().filter(|(store, _)| **store != SCHEMA);
    of_stores.fold(log_start, |latest, (_, (at, _))| latest.max(Ts::new(*at)))
}

/// Returns the stores whose `current` counts include everything after `since`.
pub(super) fn vouching(
    known: &Readings,
    current: &BTreeMap<u64, Counts>,
    since: Ts,
    has_tidb: bool,
) -> BTreeSet<u64> {
    let vouches = |(store, counts): &(&u64, &Counts)| match known.get(store) {
        Some((_, before)) => !before.is_partial && !counts.has_restarted_since(before),
        None => counts.are_clean_since(since, has_tidb),
    };
    let stores = current.iter().filter(vouches);
    stores.map(|(store, _)| *store).collect()
}

/// Adds readings that began after `at`, once the time until then is accounted for.
pub(super) fn advance(known: &mut Readings, current: &BTreeMap<u64, Counts>, at: Ts) {
    known.extend(
        current
            .iter()
            .map(|(store, counts)| (*store, (at.get(), *counts))),
    );
    for (_, counts) in known.values_mut() {
        counts.is_partial = false;
    }
}

/// Adds readings while the time after `since` waits for stores that cannot be read.
pub(super) fn hold(
    known: &mut Readings,
    current: &BTreeMap<u64, Counts>,
    since: Ts,
    vouching: &BTreeSet<u64>,
) {
    for (store, counts) in current {
        let mut counts = *counts;
        counts.is_partial = !vouching.contains(store);
        known.insert(*store, (since.get(), counts));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn second(number: u64) -> Ts {
        Ts::compose(number * 1000, 0)
    }

    /// Each store with the start of its process.
    fn read(stores: &[(u64, u64)], ingests: u64) -> BTreeMap<u64, Counts> {
        let counts = |(store, started): &(u64, u64)| {
            let page = format!(
                "process_start_time_seconds {started}\ntikv_import_ingest_count_count {ingests}\n"
            );
            (*store, Counts::read(page.as_bytes()))
        };
        stores.iter().map(counts).collect()
    }

    #[test]
    fn a_first_reading_vouches_only_if_an_older_process_has_counted_nothing() {
        let vouching = |current| vouching(&Readings::new(), &current, second(10), false);
        assert_eq!(vouching(read(&[(1, 5), (2, 15)], 0)), [1].into());
        assert!(vouching(read(&[(1, 5)], 1)).is_empty());
    }

    #[test]
    fn a_restarted_store_vouches_again_once_the_time_of_its_restart_is_accounted_for() {
        let mut known = Readings::new();
        advance(&mut known, &read(&[(1, 1), (2, 1)], 0), second(10));

        // Store 2 cannot be read while store 1 restarts.
        let current = read(&[(1, 15)], 0);
        for _ in 0..2 {
            let since = watched_until(&known, second(2));
            let stores = vouching(&known, &current, since, false);
            assert_eq!((since, stores.len()), (second(10), 0));
            hold(&mut known, &current, since, &stores);
        }

        let current = read(&[(1, 15), (2, 1)], 0);
        assert_eq!(vouching(&known, &current, second(10), false), [2].into());
        advance(&mut known, &current, second(30));
        assert_eq!(watched_until(&known, second(2)), second(30));
        assert_eq!(vouching(&known, &current, second(30), false), [1, 2].into());
    }
}
