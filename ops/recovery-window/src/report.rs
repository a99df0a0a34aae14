//! The answers of the verdict, in the form of status documents.

use pitr_archive::verdict::{Cause, Facts, Gap, Grade, Period};
use pitr_catalog::doubts;
use pitr_failure::Advice;
use pitr_format::catalog::evidence::Listing;
use pitr_format::{Ts, ts};
use pitr_notation::time::{self, Shown};
use pitr_reader::DamagedSnapshot;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long `serve` may take to make an unproven present exact again.
const SETTLING_MS: u64 = 15 * 60 * 1000;

/// Moments between two others, both included. A snapshot that stands alone is one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stretch {
    /// The first one.
    pub from: Shown,
    /// The last one.
    pub to: Shown,
}

/// What the last look at an archive found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastProof {
    /// The verb that looked.
    pub verb: String,
    /// When it did.
    pub at: time::Shown,
    /// Up to which moment of the log.
    pub until: time::Shown,
    /// `proven`, `unknown` or `gaps` (as `gaps` says it), `damaged`, or `restored` after a restore that was proved.
    pub outcome: String,
    /// Times in which changes of some keys are missing, earliest first. Empty after a loss: nobody knows when.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<Hole>,
}

/// A time in which changes of some keys are missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hole {
    /// Changes after this.
    pub from: time::Shown,
    /// Changes up to this.
    pub to: time::Shown,
}

impl From<(u64, u64)> for Hole {
    fn from((from, to): (u64, u64)) -> Self {
        Hole {
            from: time::show(Ts::new(from)),
            to: time::show(Ts::new(to)),
        }
    }
}

impl LastProof {
    /// Whether a part of the archive is missing or damaged.
    pub fn found_a_loss(&self) -> bool {
        Listing::is_loss(&self.outcome)
    }

    /// Presents a stored check.
    pub fn of(check: &Listing) -> Self {
        LastProof {
            verb: check.verb.clone(),
            at: time::show(Ts::new(check.at)),
            until: time::show(Ts::new(check.until)),
            outcome: check.outcome.clone(),
            holes: check.holes.iter().copied().map(Hole::from).collect(),
        }
    }
}

/// A point in time from which on the archive is retained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pin {
    /// Its name.
    pub name: String,
    /// Its time.
    pub at: Shown,
}

/// Why a restore of the newest state is not exact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Defect {
    /// The result of such a restore.
    pub grade: Grade,
    /// What happened, and when.
    pub cause: String,
    /// What to do.
    pub action: Advice,
    /// If the state is unproven: the time by which `serve` should have settled that. Absent if the cause has to be removed first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Shown>,
}

/// Points in time whose restore is not verified. Both ends are included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Doubt {
    /// The first one.
    pub from: Shown,
    /// The last one.
    pub to: Shown,
    /// `unproven`, or `inexact` if a restore is known to differ from the cluster.
    pub grade: Grade,
    /// The reason at the start of the period.
    pub cause: String,
}

/// What an archive can restore, as far as its records and its last check show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VerdictReport {
    /// The point in time that `latest` means; null without a checkpoint.
    pub latest: Option<Shown>,
    /// The periods that are exact or unproven. If the archive needs an external snapshot, one is assumed.
    pub periods: Vec<Stretch>,
    /// The periods that are unproven or inexact.
    pub doubts: Vec<Doubt>,
    /// Null if the newest state is exact.
    pub defect: Option<Defect>,
    /// Whether what is logged from now on can be restored, given an external snapshot if the archive needs one.
    pub reaches_present: bool,
    /// Whether missing or damaged objects prevent that.
    pub has_open_loss: bool,
    /// The number of intervals with missing or damaged objects that a snapshot follows.
    pub ended_losses: usize,
}

impl VerdictReport {
    pub(super) fn of(own: &Facts, damaged: &[DamagedSnapshot]) -> Self {
        let mut facts = own.clone();
        let needs_external = own.origins().next().is_none();
        facts.starts_empty |= needs_external;
        let (present, mut periods) = (facts.judge_present(), facts.periods());
        // The start of a log, without a single change, is nothing to go back to.
        let is_only_start = |(_, to): &(_, _)| {
            *to == facts.log_start
                && Some(*to) != facts.log_end
                && facts.snapshots.iter().all(|origin| origin.at != *to)
        };
        let accepted = periods
            .iter()
            .filter(|period| period.grade < Grade::Inexact);
        let merged = ts::joined(accepted.map(|period| (period.from, period.to.next())));
        let offered = merged
            .into_iter()
            .map(|(from, end)| (from, end.prev()))
            .filter(|times| !is_only_start(times));
        periods.retain(|period| period.grade > Grade::Exact);
        let (first, newest) = (
            facts.origins().next().map(|origin| origin.at),
            present.origin().map(|origin| origin.at),
        );
        let is_ended_loss = |gap: &&Gap| {
            gap.cause.is_loss() && first < Some(gap.up_to) && Some(gap.up_to) <= newest
        };
        VerdictReport {
            latest: facts.latest().ok().flatten().map(time::show),
            periods: offered
                .map(|(from, to)| Stretch {
                    from: time::show(from),
                    to: time::show(to),
                })
                .collect(),
            doubts: periods.iter().filter_map(Doubt::of).collect(),
            defect: Defect::of(own, damaged),
            reaches_present: present.grade < Grade::Inexact,
            has_open_loss: present.gaps().any(|gap| gap.cause.is_loss())
                || (needs_external && !damaged.is_empty()),
            ended_losses: ts::joined(
                facts
                    .gaps()
                    .iter()
                    .filter(is_ended_loss)
                    .map(|gap| (gap.after, gap.up_to)),
            )
            .len(),
        }
    }
}

impl Doubt {
    fn of(period: &Period) -> Option<Self> {
        Some(Doubt {
            from: time::show(period.from),
            to: time::show(period.to),
            grade: period.grade,
            cause: doubts::describe(period.gap.as_ref()?),
        })
    }
}

impl Defect {
    fn of(facts: &Facts, damaged: &[DamagedSnapshot]) -> Option<Self> {
        let (grade, gap) = match facts.latest() {
            Err(lost) => (Grade::Refused, lost),
            Ok(_) => facts.judge_present().findings().first()?.clone(),
        };
        let cause = match (&gap.cause, damaged.last()) {
            (Cause::NoSnapshot, Some(snapshot)) => format!("{}: {}", gap.cause, snapshot.what),
            _ => doubts::describe(&gap),
        };
        let deadline = facts
            .doubt_awaits_proof_since()
            .filter(|_| grade == Grade::Unproven)
            .map(|since| time::show(Ts::compose(since.physical_ms() + SETTLING_MS, 0)));
        Some(Defect {
            grade,
            cause,
            deadline,
            action: doubts::remedy(&gap),
        })
    }
}
