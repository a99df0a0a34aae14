//! What a reader asks of a [`Timeline`]: the time, the keys, and the risks that its user accepts.

use pitr_catalog::{Timeline, When};
use pitr_notation::ranges::RawRange;
use pitr_notation::time::Point;
use pitr_restore_worker::open::Begin;
use pitr_restore_worker::rewrite::Rewrite;
use pitr_volume::ranges::{SEPARATOR, range_of};
use serde::{Deserialize, Serialize};

use crate::trust::Consent;

/// How the point in time was given. A relative one resolves to another time when the command is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestedTime {
    /// A TSO, or a date and a time.
    Absolute,
    /// The end of the archive.
    Latest,
    /// That many milliseconds before the command.
    AgoMs(u64),
}

impl RequestedTime {
    /// The form of `--at`.
    pub fn of(point: Option<&Point>) -> Self {
        match point {
            Some(Point::Tso(_) | Point::Instant(_)) => Self::Absolute,
            Some(Point::Ago(span)) => Self::AgoMs(span.as_millis().try_into().unwrap_or(u64::MAX)),
            Some(Point::Latest) | None => Self::Latest,
        }
    }
}

/// The keys that are read.
#[derive(Clone, Debug, Default)]
pub enum KeySelection {
    /// All that the log covers.
    #[default]
    Logged,
    /// These, which the log has to cover.
    Ranges(Vec<RawRange>),
    /// One JuiceFS volume, which may get another name.
    Volume(VolumeRename),
}

impl KeySelection {
    /// These ranges, or all keys of the log if there are none.
    pub fn of(ranges: Vec<RawRange>) -> Self {
        if ranges.is_empty() {
            KeySelection::Logged
        } else {
            KeySelection::Ranges(ranges)
        }
    }

    /// One key.
    pub fn key(key: &[u8]) -> Self {
        KeySelection::Ranges(vec![pitr_notation::ranges::of_key(key)])
    }
}

/// Which volume is restored, and its name in the target. Names are paths in metadata URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRename {
    /// The volume in the archive.
    pub from: String,
    /// The volume in the target.
    pub to: String,
}

impl VolumeRename {
    /// Its keys in the archive.
    pub fn source(&self) -> RawRange {
        range_of(&self.from)
    }

    /// Its keys in the target.
    pub fn target(&self) -> RawRange {
        range_of(&self.to)
    }

    /// From one to the other.
    pub fn rewrite(&self) -> Rewrite {
        let prefix = |name: &str| [name.as_bytes(), &[SEPARATOR]].concat();
        Rewrite::prefix(prefix(&self.from), prefix(&self.to))
    }
}

/// How a state is put together, and which risks are accepted. The default accepts none.
#[derive(Clone, Default)]
pub struct Policy {
    /// What it begins with.
    pub begin: Begin,
    /// Read although changes are missing from the archive.
    pub accept_gaps: bool,
    /// Read although the files of a destroyed JuiceFS volume come back among those of its successor.
    pub accept_destroyed: bool,
    /// Succeed although the data is unproven. See [`Trust`](crate::trust::Trust).
    pub accept_doubts: bool,
    /// The reader cannot mix up the files of two JuiceFS volumes, so a replaced one is not refused. This accepts no loss.
    pub ignores_volumes: bool,
    /// Why the given snapshot may have another history than the log, if the user has accepted that.
    pub snapshot_doubt: Option<String>,
}

impl Policy {
    /// The risks that its user has accepted.
    pub fn consent(&self) -> Consent {
        Consent {
            gaps: self.accept_gaps,
            range_deletes: self.accept_destroyed,
            doubts: self.accept_doubts,
        }
    }

    /// Whether a JuiceFS volume that was destroyed and formatted again is refused.
    pub fn checks_volumes(&self) -> bool {
        !self.accept_destroyed && !self.ignores_volumes
    }
}

/// The request of a command for a state of an archive.
#[derive(Clone)]
pub struct LogSource {
    /// The archive.
    pub timeline: Timeline,
    /// The point in time.
    pub when: When,
    /// The keys.
    pub keys: KeySelection,
    /// The accepted risks.
    pub policy: Policy,
}

impl LogSource {
    /// Selects some keys at a point in time.
    pub fn new(timeline: &Timeline, when: &When, keys: &KeySelection, policy: &Policy) -> Self {
        LogSource {
            timeline: timeline.clone(),
            when: when.clone(),
            keys: keys.clone(),
            policy: policy.clone(),
        }
    }

    /// Everything in the archive, up to its end.
    pub fn whole(timeline: Timeline) -> Self {
        LogSource::at(timeline, When::default())
    }

    /// All keys at a point in time.
    pub fn at(timeline: Timeline, when: When) -> Self {
        LogSource {
            timeline,
            when,
            keys: KeySelection::Logged,
            policy: Policy::default(),
        }
    }

    /// The same request with another beginning.
    pub fn with_begin(&self, begin: Begin) -> Self {
        let mut source = self.clone();
        source.policy.begin = begin;
        source
    }
}
