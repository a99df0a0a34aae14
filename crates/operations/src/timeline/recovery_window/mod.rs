//! Decides which moments of an archive can be restored. Every command, page and metric that shows them gets them here.
//!
//! A restore begins with the log if nothing was there before it, else with a snapshot, and needs every change from there on. So
//! a gap in the log ends at the next snapshot, and a snapshot that is newer than the log can be restored by itself:
//!
//! ```text
//! log         ├────────────┤ gap ├─────────────┤
//! snapshots       A                  B             C
//! restorable  ├────────────┤         ├─────────┤   │
//! ```
//!
//! [`ArchiveFacts`] reads what this depends on ([`ArchiveState`], which status documents contain), and [`RecoveryWindow`] decides.

mod facts;

use pitr_format::Ts;
use pitr_format::ts::without;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::{self, Shown};
use crate::timeline::archive_cost::LastCost;
use crate::timeline::last_proof::{Hole, LastProof};
use crate::timeline::last_runs::{LastRun, Outcome};

pub use facts::ArchiveFacts;

/// Stretches of time that a sentence names, the newest ones.
const NAMED_STRETCHES: usize = 3;

/// Moments between two others, both included. A snapshot that stands alone is one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stretch {
    /// The first one.
    pub from: Shown,
    /// The last one.
    pub to: Shown,
}

/// A snapshot that no restore can begin with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DamagedSnapshot {
    /// Its moment.
    pub at: Shown,
    /// What is missing or damaged.
    pub what: String,
}

/// To which moments an archive can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoverableReport {
    /// The first one.
    pub from: time::Shown,
    /// The end of the log. A snapshot that is newer can be restored too.
    pub to: time::Shown,
    /// Whether that takes a full copy too, taken after the log began: `restore point` asks for `--log-only`.
    pub needs_full_copy: bool,
}

/// What decides which moments of an archive can be restored. Every document about a task contains it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveState {
    /// To which moments the archive can be restored, as `restore point` will say it. Absent if the archive does not answer, or if it
    /// has no checkpoint yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable: Option<RecoverableReport>,
    /// What the last check of the archive found (`gaps`, `verify data`, `restore point`); absent if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_proof: Option<LastProof>,
    /// The last `verify restore` and `verify live` that came to a result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub verifications: Vec<LastRun>,
    /// When the snapshots in the archive were taken with which a restore can begin, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<Shown>,
    /// Snapshots that are damaged, so that no restore can begin with them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_snapshots: Vec<DamagedSnapshot>,
    /// Times in which a restore put keys into the cluster past the log. The next snapshot has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bypasses: Vec<Hole>,
    /// About how many seconds a restore to the present takes, as fast as the last `verify restore` was. Absent without one, and after one
    /// that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_seconds: Option<u64>,
    /// What the archive costs, by the last measurement. Absent in the first hour of a log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<LastCost>,
}

impl ArchiveState {
    /// Decides which moments can be restored.
    pub fn window(&self) -> RecoveryWindow {
        RecoveryWindow::new(self)
    }

    /// A verification whose last result is a failure.
    pub fn failed_verification(&self) -> Option<&LastRun> {
        let mut runs = self.verifications.iter();
        runs.find(|run| run.outcome == Outcome::Failed)
    }
}

/// Changes that are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Gap {
    /// Nothing is missing up to here.
    after: Ts,
    /// Nothing is missing after this.
    up_to: Ts,
    /// Objects of the archive are missing or damaged; else a restore put keys into the cluster past the log.
    is_loss: bool,
}

impl Gap {
    fn loss((after, up_to): (Ts, Ts)) -> Self {
        Gap {
            after,
            up_to,
            is_loss: true,
        }
    }
}

/// Which moments of an archive can be restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryWindow {
    /// The first moment, and the end of the log.
    log: Option<(Ts, Ts)>,
    /// The log holds changes only, and the archive has no snapshot.
    needs_full_copy: bool,
    /// It had some, and all are damaged.
    has_lost_all_snapshots: bool,
    /// Snapshots with which a restore can begin, ascending.
    snapshots: Vec<Ts>,
    gaps: Vec<Gap>,
    /// Something of unknown age is damaged.
    has_loss_of_unknown_time: bool,
}

impl RecoveryWindow {
    fn new(archive: &ArchiveState) -> Self {
        let ArchiveState {
            recoverable,
            last_proof,
            verifications: _,
            snapshots,
            damaged_snapshots,
            bypasses,
            restore_seconds: _,
            cost: _,
        } = archive;
        let (recoverable, last_proof) = (recoverable.as_ref(), last_proof.as_ref());
        let times = |hole: &Hole| (hole.from.ts(), hole.to.ts());
        let bypasses: Vec<_> = bypasses.iter().map(times).collect();
        let holes = last_proof.iter().flat_map(|proof| &proof.holes).map(times);
        let losses = holes.flat_map(|hole| without(hole, &bypasses));
        let mut gaps: Vec<_> = losses.map(Gap::loss).collect();
        let unknown = last_proof.filter(|proof| proof.found_a_loss() && proof.holes.is_empty());
        gaps.extend(unknown.map(|proof| Gap::loss((Ts::ZERO, proof.until.ts()))));
        gaps.extend(bypasses.iter().map(|(after, up_to)| Gap {
            after: *after,
            up_to: *up_to,
            // An object that cannot be read stands for a loss of anything: see `past_log::bypasses`.
            is_loss: after.is_zero(),
        }));
        let needs_full_copy = recoverable.is_some_and(|window| window.needs_full_copy);
        RecoveryWindow {
            log: recoverable.map(|window| (window.from.ts(), window.to.ts())),
            needs_full_copy,
            has_lost_all_snapshots: needs_full_copy && !damaged_snapshots.is_empty(),
            snapshots: snapshots.iter().map(Shown::ts).collect(),
            gaps,
            has_loss_of_unknown_time: unknown.is_some(),
        }
    }

    /// The same archive, where a look at the log up to `until` has just found these gaps.
    pub fn with_gaps(mut self, until: Ts, gaps: impl IntoIterator<Item = (Ts, Ts)>) -> Self {
        self.gaps.retain(|gap| gap.up_to > until);
        for gap in &mut self.gaps {
            gap.after = gap.after.max(until);
        }
        self.gaps.extend(gaps.into_iter().map(Gap::loss));
        self.has_loss_of_unknown_time = false;
        self
    }

    /// The same archive after a truncation that leaves only these snapshots. `log_alone`: whether a restore can still begin without one.
    pub fn truncated(&self, snapshots: &[Ts], log_alone: bool) -> Self {
        let log = self.log.and_then(|(first, end)| {
            let first = if log_alone {
                first
            } else {
                *snapshots.first()?
            };
            Some((first, end.max(first)))
        });
        RecoveryWindow {
            log,
            snapshots: snapshots.to_vec(),
            ..self.clone()
        }
    }

    /// Whether every time from `from` on that `other` can restore from its archive alone can be restored here too.
    pub fn includes(&self, other: &RecoveryWindow, from: Ts) -> bool {
        let own = self.stretches();
        let is_included = |(first, last): &(Ts, Ts)| {
            *last < from
                || own
                    .iter()
                    .any(|own| own.0 <= from.max(*first) && *last <= own.1)
        };
        other.needs_full_copy || other.stretches().iter().all(is_included)
    }

    /// All moments that can be restored, ascending: between the two of each pair every one, both included. Where the archive
    /// has no usable snapshot and the log is not everything, that takes a full copy from elsewhere.
    pub fn stretches(&self) -> Vec<(Ts, Ts)> {
        self.stretches_around(|_| true)
    }

    /// Those that can be restored from the archive alone, as reports have them.
    pub fn restorable(&self) -> Vec<Stretch> {
        let show = |(from, to): (Ts, Ts)| Stretch {
            from: time::show(from),
            to: time::show(to),
        };
        let stretches = self.stretches().into_iter().map(show);
        stretches.filter(|_| !self.needs_full_copy).collect()
    }

    /// [`RecoveryWindow::stretches`] if only gaps of some kind counted.
    fn stretches_around(&self, counts: impl Fn(&Gap) -> bool) -> Vec<(Ts, Ts)> {
        let Some((first, end)) = self.log else {
            return Vec::new();
        };
        let mut found: Vec<(Ts, Ts)> = Vec::new();
        let later = self.snapshots.iter().copied().filter(|at| *at > first);
        for start in std::iter::once(first).chain(later) {
            let needed = self
                .gaps
                .iter()
                .filter(|gap| counts(gap) && gap.up_to > start);
            let whole_until = needed.map(|gap| gap.after).min().unwrap_or(Ts::MAX);
            let last = whole_until.min(end).max(start);
            // The begin of a log, without one change, is nothing to go back to.
            if last == start && first != end && !self.snapshots.contains(&start) {
                continue;
            }
            match found.last_mut() {
                Some(before) if start <= before.1 => before.1 = before.1.max(last),
                _ => found.push((start, last)),
            }
        }
        found
    }

    /// The newest moment that can be restored.
    pub fn latest(&self) -> Option<Ts> {
        self.stretches().last().map(|(_, to)| *to)
    }

    /// Whether every moment from the first one on can be restored.
    pub fn is_whole(&self) -> bool {
        let first = self.stretches().first().copied();
        self.log.is_none() || first == self.log
    }

    /// Whether the end of the log can be restored, and so what will be written next.
    pub fn reaches_the_end(&self) -> bool {
        self.reaches_the_end_around(|_| true)
    }

    /// Whether the end of the log cannot be restored because objects of the archive are missing or damaged.
    pub fn has_lost_the_end(&self) -> bool {
        self.has_lost_all_snapshots || !self.reaches_the_end_around(|gap| gap.is_loss)
    }

    fn reaches_the_end_around(&self, counts: impl Fn(&Gap) -> bool) -> bool {
        let last = self.stretches_around(counts).pop();
        let end = self.log.map(|(_, end)| end);
        end.is_none() || last.map(|(_, to)| to) >= end
    }

    /// Gaps for which objects are missing or damaged, and which a later snapshot has ended.
    pub fn ended_losses(&self) -> usize {
        let (begin, newest) = (self.log.map(|(first, _)| first), self.newest_snapshot());
        let is_ended =
            |gap: &&Gap| gap.is_loss && Some(gap.up_to) > begin && Some(gap.up_to) <= newest;
        self.gaps.iter().filter(is_ended).count()
    }

    /// The newest snapshot with which a restore can begin.
    pub fn newest_snapshot(&self) -> Option<Ts> {
        self.snapshots.last().copied()
    }

    /// The snapshot with which a restore to this moment begins: the newest one before it.
    pub fn snapshot_for(&self, restored: Ts) -> Option<Ts> {
        let mut snapshots = self.snapshots.iter().rev();
        snapshots.find(|at| **at <= restored).copied()
    }

    /// The first snapshot from `gap_end` on that no other gap surrounds: what follows it can be restored.
    pub fn snapshot_after(&self, gap_end: Ts) -> Option<Ts> {
        let is_surrounded = |at: Ts| {
            let mut gaps = self.gaps.iter();
            gaps.any(|gap| gap.after < at && at < gap.up_to)
        };
        let mut later = self.snapshots.iter().copied();
        later.find(|at| gap_end <= *at && !is_surrounded(*at))
    }

    /// Whether a new snapshot would make the newest state restorable.
    pub fn needs_snapshot(&self) -> bool {
        let newest = self.newest_snapshot();
        let mut open = self.gaps.iter().filter(|gap| Some(gap.up_to) > newest);
        // One that is still growing would outlive the snapshot.
        let would_end = open.all(|gap| gap.up_to != Ts::MAX);
        self.needs_full_copy || (!self.reaches_the_end() && would_end)
    }

    /// The outcome of the last check, as it stands with the snapshots that there are now.
    pub fn outcome<'a>(&self, proof: &'a LastProof) -> &'a str {
        match (proof.found_a_loss(), self.has_lost_the_end()) {
            (true, false) => "unknown",
            (false, true) => "gaps",
            _ => &proof.outcome,
        }
    }

    /// One sentence for people. `checkpoint`: up to where the log reaches by PD, for an archive that does not answer.
    pub fn sentence(&self, checkpoint: Option<&Shown>) -> String {
        if self.log.is_none() {
            return match checkpoint {
                Some(checkpoint) => format!(
                    "The log extends to {}, but the recovery window cannot be read from its archive.",
                    checkpoint.to_second()
                ),
                None => "Nothing can be restored yet.".to_owned(),
            };
        }
        if self.has_lost_all_snapshots {
            return "Nothing can be restored from the archive alone: its log holds changes only, and its snapshots are damaged."
                .to_owned();
        }
        let stretches = self.stretches();
        if stretches.is_empty() {
            let why = if self.has_loss_of_unknown_time {
                "Not every second can be restored."
            } else {
                "Nothing can be restored without a loss."
            };
            return why.to_owned();
        }
        let with = if self.needs_full_copy {
            ", with an external snapshot that was taken after the log began"
        } else {
            ""
        };
        let named = &stretches[stretches.len().saturating_sub(NAMED_STRETCHES)..];
        format!("You can restore {}{with}.", in_words(named))
    }
}

/// `to any second from A to B, and from C to D, and to E`.
fn in_words(stretches: &[(Ts, Ts)]) -> String {
    let mut says_any_second = false;
    let words = stretches.iter().map(|(from, to)| {
        let is_point = from == to && stretches.len() > 1;
        let Some([first, last]) = rounded_inwards(*from, *to).filter(|_| !is_point) else {
            says_any_second = false;
            // Only its TSO can name a point between two milliseconds.
            let exact = rounded_inwards(*to, *to).map_or_else(|| time::line(*to), |[at, _]| at);
            return format!("to {exact}");
        };
        let begin = if says_any_second {
            ""
        } else {
            "to any second "
        };
        says_any_second = true;
        format!("{begin}from {first} to {last}")
    });
    words.collect::<Vec<_>>().join(", and ")
}

/// The first and the last whole second of an interval, so that both are accepted when they are pasted. Milliseconds if it contains no
/// whole second, and `None` if it contains no whole millisecond either.
fn rounded_inwards(from: Ts, to: Ts) -> Option<[String; 2]> {
    let first = from.physical_ms() + u64::from(from.logical() != 0);
    let last = to.physical_ms();
    let show = |ms: u64| time::show(Ts::compose(ms, 0));
    let first_second = first.next_multiple_of(1000);
    if first_second <= last {
        return Some([first_second, last].map(|ms| show(ms).to_second()));
    }
    (first <= last).then(|| [first, last].map(|ms| show(ms).local))
}

#[cfg(test)]
mod tests;
