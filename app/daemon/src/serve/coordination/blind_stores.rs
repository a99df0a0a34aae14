//! Decides for which interval range deletes and ingested files cannot be detected, because the metrics of a running store cannot be read.
//!
//! The counters of a store are cumulative. So the interval is withdrawn if the same process can be read again, and remains only if the
//! store has restarted, or was never read before.

use std::collections::{BTreeMap, BTreeSet};

use pitr_coordinator::store_counts::Readings;
use pitr_format::Ts;
use pitr_format::finding::{Finding, FindingKind};

/// What has to be recorded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Blindness {
    /// It has begun.
    Began(Finding),
    /// It is over, and what was missed cannot be found any more.
    Ended,
    /// It is over, and the counters cover the whole interval.
    Withdrawn,
}

/// The stores that could not be read.
#[derive(Clone, Default)]
pub(super) struct BlindStores {
    /// For each, the time from which nothing is known of it.
    since: BTreeMap<u64, Ts>,
    /// Whether the archive has an open finding; `None` until this process has written it.
    is_recorded: Option<bool>,
    has_missed_changes: bool,
}

impl BlindStores {
    /// Notes that the next readings are attributed to an import, so that they show nothing of a blind interval.
    pub fn discard_readings(&mut self) {
        self.has_missed_changes = true;
    }

    /// Takes the `current` readings after the `known` ones. `unread` are the other stores, and `running` those of them that accept
    /// connections.
    pub fn update(
        &mut self,
        (known, current): (&Readings, &Readings),
        (unread, running): (&BTreeSet<u64>, &BTreeSet<u64>),
        now: Ts,
    ) -> Option<Blindness> {
        // A new coordinator does not know which stores an open finding concerns.
        let was_blind = |store: &u64| self.is_recorded.is_none() || self.since.contains_key(store);
        self.has_missed_changes |= current.iter().any(|(store, (_, counts))| {
            let before = known.get(store);
            was_blind(store) && before.is_none_or(|(_, before)| counts.has_restarted_since(before))
        });

        // One failed reading may be a store that is starting.
        let blind = running
            .iter()
            .filter_map(|store| Some((*self.since.get(store)?, *store)))
            .min();
        let is_removed = |store: &u64| !unread.contains(store) && !current.contains_key(store);
        self.has_missed_changes |= self.since.keys().any(is_removed);
        self.since.retain(|store, _| unread.contains(store));
        for store in running {
            let last_read = known.get(store).map_or(now, |(at, _)| Ts::new(*at));
            self.since.entry(*store).or_insert(last_read);
        }

        if self.since.is_empty() {
            // The finding of an earlier coordinator may concern a store that is down now.
            if self.is_recorded.is_none() && !unread.is_empty() {
                return None;
            }
            let has_missed_changes = std::mem::take(&mut self.has_missed_changes);
            return match self.is_recorded.replace(false) {
                Some(false) => None,
                _ if has_missed_changes => Some(Blindness::Ended),
                _ => Some(Blindness::Withdrawn),
            };
        }

        let (since, store) = blind.filter(|_| self.is_recorded != Some(true))?;
        self.is_recorded = Some(true);
        let detail = format!(
            "range deletes and ingested files are not detected, because the metrics of store {store} cannot be read"
        );
        Some(Blindness::Began(Finding::new(
            FindingKind::Unmonitored,
            (since, Ts::MAX),
            detail,
        )))
    }
}

#[cfg(test)]
mod tests {
    use pitr_coordinator::store_counts::Counts;

    use super::*;

    fn reading(at: u64, started: u64) -> Readings {
        let page = format!("process_start_time_seconds {started}\n");
        Readings::from([(1, (at, Counts::read(page.as_bytes())))])
    }

    #[test]
    fn a_store_that_is_never_read_again_withdraws_nothing() {
        let (known, none, one) = (reading(10, 1), BTreeSet::new(), BTreeSet::from([1]));
        let mut stores = BlindStores::default();
        let mut update = |unread, running| {
            stores.update((&known, &Readings::new()), (unread, running), Ts::new(50))
        };
        assert_eq!(update(&one, &none), None);
        assert_eq!(update(&one, &one), None);
        assert!(matches!(update(&one, &one), Some(Blindness::Began(_))));
        assert_eq!(update(&none, &none), Some(Blindness::Ended));
    }

    #[test]
    fn blindness_is_withdrawn_only_if_the_same_process_is_read_again() {
        let (known, none, one) = (reading(10, 1), BTreeSet::new(), BTreeSet::from([1]));
        for (started, end) in [(1, Blindness::Withdrawn), (2, Blindness::Ended)] {
            let mut stores = BlindStores::default();
            let mut update = |current: &Readings, unread, running| {
                stores.update((&known, current), (unread, running), Ts::new(50))
            };
            assert_eq!(update(&known, &none, &none), Some(Blindness::Withdrawn));

            // A store that is down changes nothing.
            for running in [&none, &none, &one] {
                assert_eq!(update(&Readings::new(), &one, running), None);
            }
            let Some(Blindness::Began(finding)) = update(&Readings::new(), &one, &one) else {
                panic!("the second failure is not recorded");
            };
            assert_eq!((finding.from, finding.to), (Ts::new(10), Ts::MAX));
            assert_eq!(update(&Readings::new(), &one, &none), None);

            assert_eq!(update(&reading(60, started), &none, &none), Some(end));
        }
    }
}
