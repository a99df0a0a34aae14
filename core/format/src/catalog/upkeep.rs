//! The progress of the periodic checks, and the schedule of the snapshots.
//!
//! It describes one storage, so a copy does not adopt it. Its loss causes only more snapshots and repeated checks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::TsNumber;
use crate::Ts;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upkeep {
    /// The intervals that the jobs last applied.
    pub cadence: Option<Cadence>,
    /// DDL jobs explain the ingests and schema changes from the newest snapshot up to this time.
    #[serde(with = "TsNumber")]
    pub index_builds_until: Ts,
    /// The last complete read of each snapshot, by its folder.
    pub snapshots: BTreeMap<String, Reading>,
    /// The flushes up to this time were read back.
    #[serde(with = "TsNumber")]
    pub log_read_until: Ts,
    /// When the last read of all retained flushes began.
    #[serde(with = "TsNumber")]
    pub log_read_at: Ts,
    /// The position of the rotating check.
    pub round: Round,
    /// The last check of the keys from each of these, in hex, up to the next.
    keys: BTreeMap<String, KeyCheck>,
}

/// How often the jobs that read data run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cadence {
    /// The shortest time between two routine snapshots; 0 if there are none.
    pub snapshot_seconds: u64,
    /// The longest one, if snapshots follow the need.
    pub max_snapshot_seconds: Option<u64>,
    /// The retention period.
    pub retention_seconds: Option<u64>,
    /// The time between two test restores of all keys; 0 if there are none.
    pub test_restore_seconds: u64,
    /// Whether a share of the keys is restored and compared with the cluster each day.
    pub rotates: bool,
    /// Whether the log and the older snapshots are read back.
    pub reads_back: bool,
    /// The time between two requested flushes; 0 if the stores follow their own interval.
    pub flush_seconds: u64,
}

/// A pass over all files of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// No file was read earlier.
    #[serde(with = "TsNumber")]
    pub began: Ts,
    /// When an audit last ended that found all of them intact.
    #[serde(with = "TsNumber")]
    pub audited: Ts,
}

/// One rotation through all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The checkpoint at its start; zero before the first one.
    #[serde(with = "TsNumber")]
    pub began: Ts,
    /// The number of its daily shares that are done.
    pub shares: u32,
    /// The first key that it has not checked, in hex; `None` if it is complete.
    pub next_key: Option<String>,
}

/// The last checks of a key range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCheck {
    /// The point in time that was restored.
    #[serde(with = "TsNumber")]
    pub restored: Ts,
    /// The snapshot that was read for it; zero if there was none, or several.
    #[serde(with = "TsNumber")]
    pub snapshot: Ts,
    /// The point in time at which the cluster had the same data; zero if that was not shown.
    #[serde(with = "TsNumber")]
    pub compared: Ts,
}

impl KeyCheck {
    /// Returns what holds for the keys of both.
    #[must_use]
    pub fn join(self, other: KeyCheck) -> KeyCheck {
        KeyCheck {
            restored: self.restored.min(other.restored),
            snapshot: if self.snapshot == other.snapshot {
                self.snapshot
            } else {
                Ts::ZERO
            },
            compared: self.compared.min(other.compared),
        }
    }
}

impl Upkeep {
    pub(super) fn is_empty(&self) -> bool {
        *self == Upkeep::default()
    }

    /// Records a check of the keys from `start` up to `end`, both in hex. An empty `end` is that of all keys.
    pub fn put_key_check(&mut self, start: &str, end: &str, check: KeyCheck) {
        if !end.is_empty() {
            self.keys.insert(end.to_owned(), self.key_check(end));
        }
        self.keys
            .retain(|key, _| key.as_str() < start || (!end.is_empty() && key.as_str() >= end));
        self.keys.insert(start.to_owned(), check);
    }

    /// Returns what holds for all keys.
    pub fn oldest_key_check(&self) -> KeyCheck {
        self.oldest_key_check_in("", "")
    }

    /// Returns what holds for the keys from `start` up to `end`, as in [`Upkeep::put_key_check`].
    pub fn oldest_key_check_in(&self, start: &str, end: &str) -> KeyCheck {
        self.keys
            .range(start.to_owned()..)
            .take_while(|(key, _)| end.is_empty() || key.as_str() < end)
            .map(|(_, check)| *check)
            .fold(self.key_check(start), KeyCheck::join)
    }

    fn key_check(&self, key: &str) -> KeyCheck {
        let found = self.keys.range(..=key.to_owned()).next_back();
        found.map(|(_, check)| *check).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_check_advances_only_when_no_key_is_left_out() {
        let mut upkeep = Upkeep::default();
        for (start, end, time, oldest) in [
            ("61", "", 1, 0),
            ("", "60", 2, 0),
            ("60", "6100", 3, 1),
            ("6101", "", 4, 1),
            ("6100", "62", 5, 2),
            ("", "", 6, 6),
        ] {
            let check = KeyCheck {
                compared: Ts::new(time),
                ..KeyCheck::default()
            };
            upkeep.put_key_check(start, end, check);
            assert_eq!(
                upkeep.oldest_key_check().compared.get(),
                oldest,
                "at {time}"
            );
        }
        assert_eq!(upkeep.keys.len(), 1);
    }
}
