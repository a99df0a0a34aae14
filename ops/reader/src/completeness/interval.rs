//! An interval of the log that is missing or has no proof, with the details that help to find its cause.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use pitr_archive::Archive;
use pitr_archive::coverage::{Coverage, MissingMetas, Stretch};
use pitr_archive::open::{MetaNames, MetaWalk};
use pitr_archive::verdict::Gap;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::object_name::MetaName;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_volume::ranges::{range_of, volume_of};

/// Metas on each side of a gap that are searched for the volumes that were written then.
const NEARBY_METAS: usize = 32;
/// Runs of lost metas that a message names.
const MAX_NAMED_RUNS: usize = 3;

/// Changes of some keys in an interval.
#[derive(Debug, Default)]
pub struct Interval {
    /// The last time before it.
    pub after: Ts,
    /// Its last time.
    pub up_to: Ts,
    /// The keys.
    pub keys: Vec<RawRange>,
    /// The JuiceFS volumes among them that were written around the first gap.
    pub volumes: Vec<String>,
    /// Whether a restore wrote the keys while the log was running.
    pub is_ingested: bool,
    /// The next snapshot, from which everything can be restored again.
    pub ends_at: Option<Ts>,
    /// The metas of this time that are gone.
    pub lost_metas: Vec<MissingMetas>,
    /// Why it has no proof; `None` if it is missing.
    pub reason: Option<String>,
    /// Whether the writer may never have received these changes.
    pub is_uncaptured: bool,
}

impl Interval {
    pub(super) fn of_unproven(gap: &Gap, until: Ts) -> Self {
        Interval {
            after: gap.after,
            up_to: gap.up_to.min(until.next()),
            keys: gap.keys.user_keys().into_iter().collect(),
            reason: Some(gap.cause.to_string()),
            is_uncaptured: gap.cause.is_uncaptured(),
            ..Interval::default()
        }
    }

    pub(super) fn times(&self) -> (Ts, Ts) {
        (self.after, self.up_to)
    }

    fn cause(&self) -> Option<String> {
        const RESTORED: &str = "a restore wrote or deleted them, bypassing the log";

        if !self.lost_metas.is_empty() {
            let describe = |metas: &MissingMetas| match metas.count {
                1 => format!("{}….meta is gone", metas.last_name()),
                count => format!("{count} metas up to {}….meta are gone", metas.last_name()),
            };
            let named = self.lost_metas.iter().take(MAX_NAMED_RUNS);
            Some(named.map(describe).collect::<Vec<_>>().join(", "))
        } else if !self.is_ingested {
            self.reason.clone()
        } else if self.ends_at.is_some() {
            Some(RESTORED.to_owned())
        } else {
            Some(format!("{RESTORED}; the gap ends with the next snapshot"))
        }
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = |ts| time::show(ts).local;
        let keys = ranges::show_all_as_text(&self.keys);
        write!(f, "{} to {}, {keys}", local(self.after), local(self.up_to))?;

        if !self.volumes.is_empty() {
            let names: Vec<_> = self
                .volumes
                .iter()
                .map(|name| format!("{name:?}"))
                .collect();
            write!(f, " (JuiceFS volumes {})", names.join(", "))?;
        }
        if let Some(cause) = self.cause() {
            write!(f, ": {cause}")?;
        }
        if let Some(snapshot) = self.ends_at {
            write!(f, "; it ends with the snapshot of {}", local(snapshot))?;
        }
        Ok(())
    }
}

/// Returns one interval for all stretches of the same time.
pub(super) fn group(stretches: &[Stretch], coverage: &Coverage) -> Vec<Interval> {
    let mut keys_by_time = BTreeMap::<(Ts, Ts), Vec<RawRange>>::new();
    for Stretch { range, from, to } in stretches {
        let keys = range.user_keys().unwrap_or_default();
        keys_by_time.entry((*from, *to)).or_default().push(keys);
    }

    let mut lost = coverage.missing.clone();
    lost.sort_by_key(|metas| metas.flush_ts);

    let mut intervals = Vec::new();
    for ((after, up_to), keys) in keys_by_time {
        // The next writer may have read what the last missing meta held at its end.
        let last = lost.iter().find(|metas| up_to <= metas.flush_ts);
        let last_flush = last.map_or(up_to, |metas| metas.flush_ts);
        let is_within =
            |metas: &&MissingMetas| after < metas.flush_ts && metas.flush_ts <= last_flush;

        let is_ingested = coverage.ingested.iter().any(|note| {
            let is_then = after < note.end.unwrap_or(Ts::MAX) && note.begin < up_to;
            is_then
                && note
                    .ranges
                    .iter()
                    .any(|range| ranges::overlap(&keys, range))
        });
        intervals.push(Interval {
            after,
            up_to,
            keys,
            is_ingested,
            lost_metas: lost.iter().filter(is_within).cloned().collect(),
            ..Interval::default()
        });
    }
    intervals
}

/// Sets the volumes of the intervals to those that have records in the metas before and after `time`.
pub(super) async fn name_volumes(
    intervals: &mut [Interval],
    archive: &Archive,
    time: Ts,
) -> Result<(), Failure> {
    let mut names = MetaNames::all(archive.storage());
    let (mut nearby, mut later) = (VecDeque::new(), 0);
    while later < NEARBY_METAS
        && let Some(listed) = names.next().await?
    {
        let path = listed.object.path;
        if later > 0 || MetaName::parse(&path).is_ok_and(|name| name.flush_ts > time) {
            later += 1;
        } else if nearby.len() == NEARBY_METAS {
            nearby.pop_front();
        }
        nearby.push_back(path);
    }

    let clock = archive.env().clock.clone();
    let mut walk = MetaWalk::over(archive.storage().clone(), clock, nearby.into());
    let mut volumes = BTreeSet::new();
    while let Some(meta) = walk.next().await? {
        for slice in meta.content.into_iter().flat_map(|content| content.slices) {
            for key in [slice.info.start_key, slice.info.end_key] {
                let user_key = ranges::user_key(&key).unwrap_or_default();
                volumes.extend(volume_of(&user_key).map(str::to_owned));
            }
        }
    }

    for interval in intervals {
        let is_affected = |volume: &&String| ranges::overlap(&interval.keys, &range_of(volume));
        interval.volumes = volumes.iter().filter(is_affected).cloned().collect();
    }
    Ok(())
}
