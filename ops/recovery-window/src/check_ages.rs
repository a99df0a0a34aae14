//! How long ago the stored bytes were read, and the keys were compared with the cluster.

use std::time::Duration;

use pitr_archive::inventory::Inventory;
use pitr_archive::snapshots::Snapshot;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::last_runs::{self, LastRun};

/// The days of one rotation through the keys. A key can move into the next day's share, and is still checked within a week.
pub const ROTATION_DAYS: u32 = 6;
/// The age of a read at which it is repeated. The rest of the week is for the work.
pub const REREAD_AGE: Duration = Duration::from_secs(13 * 12 * 3600);
/// The bytes a second at which one processor reads the cluster.
pub const SCAN_RATE: u64 = 32 << 20;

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
    pub(crate) fn of(catalog: &Catalog, inventory: &Inventory, runs: &[LastRun]) -> Option<Self> {
        catalog
            .upkeep
            .cadence
            .filter(|cadence| cadence.reads_back)?;
        let of_log = catalog.upkeep.log_read_at.max(inventory.facts.log_start);
        let read = inventory
            .usable()
            .map(|snapshot| last_read(catalog, snapshot))
            .fold(of_log, Ts::min);
        Some(OldestChecks {
            read: time::show(read),
            compared: time::show(last_compared(catalog, runs)),
        })
    }
}

/// Returns the time since which all files of a snapshot were written or read.
pub fn last_read(catalog: &Catalog, snapshot: &Snapshot) -> Ts {
    let reading = catalog.upkeep.snapshots.get(&snapshot.folder);
    reading.map_or(snapshot.at, |reading| reading.began.max(snapshot.at))
}

/// Returns the time since which the test restores have read a key range from the snapshot in a folder, if they have.
pub fn last_restored(catalog: &Catalog, folder: &str, start: &str, end: &str) -> Option<Ts> {
    let check = catalog.upkeep.oldest_key_check_in(start, end);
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
            .upkeep
            .snapshots
            .entry(folder.to_owned())
            .or_default();
        reading.began = reading.began.max(began);
    }
}

/// See [`OldestChecks::compared`].
pub fn last_compared(catalog: &Catalog, runs: &[LastRun]) -> Ts {
    let start = catalog
        .start
        .as_ref()
        .map_or(Ts::ZERO, |start| start.start_ts);
    last_runs::last_confirmed(catalog, runs)
        .max(catalog.upkeep.oldest_key_check().compared)
        .max(start)
}

#[cfg(test)]
mod tests {
    use pitr_format::catalog::SnapshotEntry;
    use pitr_format::catalog::upkeep::KeyCheck;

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
            catalog.upkeep.put_key_check(start, end, check);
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
