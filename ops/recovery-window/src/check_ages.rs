//! The age of the evidence: how long ago the objects were listed and read, and the keys restored and compared with the cluster.

use std::time::Duration;

use pitr_archive::inventory::Inventory;
use pitr_archive::snapshots::Snapshot;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::catalog::evidence::Listing;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::last_runs;

/// The days of one rotation through the keys. A key can move into the next day's share, and is still checked within a week.
pub const ROTATION_DAYS: u32 = 6;
/// The age of a read at which it is repeated. The rest of the week is for the work.
pub const REREAD_AGE: Duration = Duration::from_secs(13 * 12 * 3600);
/// The bytes a second at which one processor reads the cluster.
pub const SCAN_RATE: u64 = 32 << 20;

/// The age at which a comparison of all keys replaces the audit of a snapshot. It exceeds the longest default `snapshot-interval`.
pub const MAX_UNCONFIRMED: Duration = Duration::from_secs(8 * 24 * 3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A check whose last result is older than promised, whatever has stopped it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LateCheck {
    /// What was not done.
    pub what: String,
    /// The time of its last result.
    pub since: Shown,
}

impl LateCheck {
    /// Returns the check that is the furthest behind. The end of the log serves as the clock, because a log that has stopped has its own
    /// fault. Each limit is the promised time, plus a day for the work.
    pub(crate) fn of(catalog: &Catalog, inventory: &Inventory) -> Option<Self> {
        let cadence = catalog.upkeep.cadence.filter(|it| it.reads_back)?;
        let (evidence, facts) = (&catalog.evidence, &inventory.facts);
        let now = facts.log_end?;
        let listed = evidence.listing.as_ref().map(Listing::checked_until);
        let mut checks = vec![
            (
                "the archive was not checked for gaps",
                listed.unwrap_or_default(),
                DAY * 3 / 2,
            ),
            (
                "new log files were not read back",
                evidence.log_read_until,
                2 * DAY,
            ),
            (
                "stored files were not read back",
                oldest_read(catalog, inventory),
                9 * DAY,
            ),
        ];

        // Without an origin, nothing can be restored from the archive alone.
        if let Some(first) = facts.origins().next() {
            let restored = if cadence.rotates {
                (evidence.keys.oldest("", "").restored, 8 * DAY)
            } else {
                let last = evidence.restore.as_ref().map_or(Ts::ZERO, |run| run.at);
                (
                    last,
                    Duration::from_secs(cadence.test_restore_seconds).saturating_add(DAY),
                )
            };
            checks.push((
                "keys were not test-restored",
                restored.0.max(first.at),
                restored.1,
            ));
            let compared = last_compared(catalog).max(first.at);
            checks.push((
                "keys were not compared with the cluster",
                compared,
                MAX_UNCONFIRMED + DAY,
            ));
        }

        let start = catalog.start.as_ref()?.start_ts;
        let delay = |(what, since, limit): (&'static str, Ts, Duration)| {
            let since = since.max(start);
            Some((time::lag(now, since).checked_sub(limit)?, what, since))
        };
        let (_, what, since) = checks.into_iter().filter_map(delay).max()?;
        Some(LateCheck {
            what: what.to_owned(),
            since: time::show(since),
        })
    }
}

/// The oldest results of the periodic checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OldestChecks {
    /// Every file of the log and of the usable snapshots was written or read back since this time.
    pub read: Shown,
    /// Every key was compared with the cluster since this time. It is the start of the log until all were compared once.
    pub compared: Shown,
}

impl OldestChecks {
    /// Returns `None` if no job reads the archive back.
    pub(crate) fn of(catalog: &Catalog, inventory: &Inventory) -> Option<Self> {
        catalog
            .upkeep
            .cadence
            .filter(|cadence| cadence.reads_back)?;
        Some(OldestChecks {
            read: time::show(oldest_read(catalog, inventory)),
            compared: time::show(last_compared(catalog)),
        })
    }
}

fn oldest_read(catalog: &Catalog, inventory: &Inventory) -> Ts {
    let of_log = catalog.evidence.log_read_at.max(inventory.facts.log_start);
    let of_snapshots = inventory.usable().map(|it| last_read(catalog, it));
    of_snapshots.fold(of_log, Ts::min)
}

/// Returns the time since which all files of a snapshot were written or read.
pub fn last_read(catalog: &Catalog, snapshot: &Snapshot) -> Ts {
    let reading = catalog.evidence.snapshots.get(&snapshot.folder);
    reading.map_or(snapshot.at, |reading| reading.began.max(snapshot.at))
}

/// Returns the time since which the test restores have read a key range from the snapshot in a folder, if they have.
pub fn last_restored(catalog: &Catalog, folder: &str, start: &str, end: &str) -> Option<Ts> {
    let check = catalog.evidence.keys.oldest(start, end);
    // A check names its snapshot by the time, which a replacement shares.
    let mut read = catalog
        .snapshots
        .iter()
        .filter(|entry| entry.at == check.snapshot);
    (read.next()?.folder == folder && read.next().is_none()).then_some(check.restored)
}

/// Records that all files of the snapshot in a folder were read since `began`.
pub fn put_read(catalog: &mut Catalog, folder: &str, began: Ts) {
    if catalog.snapshot(folder).is_some() {
        let reading = catalog
            .evidence
            .snapshots
            .entry(folder.to_owned())
            .or_default();
        reading.began = reading.began.max(began);
    }
}

/// See [`OldestChecks::compared`].
pub fn last_compared(catalog: &Catalog) -> Ts {
    let start = catalog
        .start
        .as_ref()
        .map_or(Ts::ZERO, |start| start.start_ts);
    last_runs::last_confirmed(catalog).max(start)
}

#[cfg(test)]
mod tests {
    use pitr_format::catalog::SnapshotEntry;
    use pitr_format::catalog::evidence::KeyCheck;

    use super::*;

    #[test]
    fn a_range_counts_as_read_only_if_all_its_keys_were_restored_from_that_snapshot() {
        let entry = |folder: &str, at| SnapshotEntry {
            folder: folder.to_owned(),
            at: Ts::new(at),
            ..SnapshotEntry::default()
        };
        let mut catalog = Catalog::default();
        catalog.snapshots = vec![entry("old/", 10), entry("new/", 20)];
        for (start, end, snapshot, restored) in [
            ("", "40", 20, 22),
            ("40", "60", 20, 21),
            ("60", "80", 10, 19),
        ] {
            let check = KeyCheck {
                snapshot: Ts::new(snapshot),
                restored: Ts::new(restored),
                compared: Ts::ZERO,
            };
            catalog
                .evidence
                .keys
                .update(start, end, |known| *known = check);
        }

        for (start, end, expected) in [
            ("", "40", Some(22)),
            ("30", "60", Some(21)),
            ("50", "61", None),
            ("60", "70", None),
            ("80", "", None),
            ("", "", None),
        ] {
            let found = last_restored(&catalog, "new/", start, end);
            assert_eq!(found, expected.map(Ts::new), "{start}..{end}");
        }

        catalog.snapshots.push(entry("replacement/", 20));
        assert_eq!(last_restored(&catalog, "new/", "", "40"), None);
    }
}
