//! The times that an archive can restore, as status documents record them.

use std::sync::Arc;

use pitr_archive::inventory::gaps;
use pitr_archive::verdict::{Cause, Facts, Gap, Grade, Origin};
use pitr_catalog::stretches::{NAMED_STRETCHES, in_words};
use pitr_format::Ts;
use pitr_format::catalog::evidence::Listing;
use pitr_format::catalog::upkeep::Cadence;
use pitr_notation::plural::counted;
use pitr_notation::time::{self, Shown};
use pitr_reader::DamagedSnapshot;
use pitr_reader::br::BrWindow;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::check_ages::{LateCheck, OldestChecks};
use crate::daily_work::SnapshotInterval;
use crate::last_cost::LastCost;
use crate::last_runs::LastRun;
use crate::report::{Defect, Doubt, Hole, LastProof, Pin, Stretch, VerdictReport};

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
    /// The last point in time at which the cluster has confirmed the log: by a snapshot, or by `verify live`. Absent if it never has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_at: Option<Shown>,
    /// When `serve` takes routine snapshots. Absent if it takes none, or has not recorded that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_interval: Option<SnapshotInterval>,
    /// The oldest results of the periodic checks. Absent if no `serve` reads the archive back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_checks: Option<OldestChecks>,
    /// Whether the latest state has failed its test restore again after a snapshot, so that a newer one is no proof of a cure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_failing_restore: bool,
    /// The check whose last result is older than `serve` promises, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_check: Option<LateCheck>,
    /// The copies that `serve` was asked to maintain, without credentials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub promised_copies: Vec<String>,
    /// Whether the latest state is inexact only because TiDB has built indexes, for which a restore prints SQL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_index_repair: bool,
    /// The keys and times of the newest difference between the log and the cluster; absent if the log has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub difference: Option<String>,
    /// When the snapshots in the archive were taken with which a restore can begin, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<Shown>,
    /// The points in time that `keep`, standbys and copies protect from retention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<Pin>,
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
    /// Which points in time are exact, and why others are not. Absent if the archive does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<VerdictReport>,
    /// What `br restore point` can restore. Absent without `br-backups`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub br: Option<BrWindow>,
    /// The intervals of the jobs and the size of the newest snapshot, in the process that has read the archive.
    #[serde(skip)]
    pub workload: Option<(Cadence, u64)>,
    /// The input of `verdict`, in the process that has read the archive.
    #[serde(skip)]
    pub facts: Option<Arc<Facts>>,
}

impl ArchiveState {
    /// Returns the points in time that can be restored.
    pub fn window(&self) -> RecoveryWindow {
        let of_older_version = || {
            Some(VerdictReport::of(
                &self.facts_of_older_version()?,
                &self.damaged_snapshots,
            ))
        };
        let needs_full_copy = self
            .recoverable
            .as_ref()
            .is_some_and(|window| window.needs_full_copy);
        RecoveryWindow {
            log: self
                .recoverable
                .as_ref()
                .map(|window| (window.from.ts(), window.to.ts())),
            needs_full_copy,
            has_lost_all_snapshots: needs_full_copy && !self.damaged_snapshots.is_empty(),
            newest_snapshot: self.snapshots.last().map(Shown::ts),
            has_loss_of_unknown_time: self
                .last_proof
                .as_ref()
                .is_some_and(|proof| proof.found_a_loss() && proof.holes.is_empty()),
            verdict: self
                .verdict
                .clone()
                .or_else(of_older_version)
                .unwrap_or_default(),
        }
    }

    /// Takes a checkpoint into account that was published since the archive was read.
    pub fn advance_to(&mut self, checkpoint: &Shown) {
        let Some(window) = self
            .recoverable
            .as_mut()
            .filter(|window| window.to.tso < checkpoint.tso)
        else {
            return;
        };
        window.to = checkpoint.clone();
        if let Some(facts) = self
            .facts
            .as_mut()
            .map(Arc::make_mut)
            .filter(|facts| facts.lost_end < Some(checkpoint.ts()))
        {
            facts.log_end = Some(checkpoint.ts());
            self.verdict = Some(VerdictReport::of(facts, &self.damaged_snapshots));
        }
    }

    /// The document of a sidecar that has not been upgraded has some facts instead of a verdict.
    fn facts_of_older_version(&self) -> Option<Facts> {
        let log = self.recoverable.as_ref()?;
        let mut facts = Facts::of_log(log.from.ts(), Some(log.to.ts()), !log.needs_full_copy);
        facts.snapshots.extend(
            self.snapshots
                .iter()
                .map(|at| Origin::snapshot(at.ts(), at.ts())),
        );
        facts.add_gaps(self.bypasses.iter().map(|Hole { from, to }| {
            let cause = if from.tso == 0 {
                Cause::Missing
            } else {
                Cause::Removed
            };
            Gap::new((from.ts(), to.ts()), cause)
        }));
        if let Some(proof) = &self.last_proof {
            let holes = proof.holes.iter().map(|hole| (hole.from.tso, hole.to.tso));
            let check = Listing {
                until: proof.until.tso,
                outcome: proof.outcome.clone(),
                holes: holes.collect(),
                ..Listing::default()
            };
            gaps::add_recorded(&mut facts, check.missing());
            if check.outcome == Listing::DAMAGED && check.holes.is_empty() {
                facts.add_gaps([Gap::new((Ts::ZERO, proof.until.ts()), Cause::Corrupt)]);
            }
        }
        Some(facts)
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
    newest_snapshot: Option<Ts>,
    verdict: VerdictReport,
    /// Something of unknown age is damaged.
    has_loss_of_unknown_time: bool,
}

impl RecoveryWindow {
    /// The periods that are exact or unproven, ascending, with both ends. If the archive needs an external snapshot, one is assumed.
    pub fn stretches(&self) -> Vec<(Ts, Ts)> {
        self.verdict
            .periods
            .iter()
            .map(|period| (period.from.ts(), period.to.ts()))
            .collect()
    }

    /// Those that can be restored from the archive alone.
    pub fn restorable(&self) -> Vec<Stretch> {
        if self.needs_full_copy {
            Vec::new()
        } else {
            self.verdict.periods.clone()
        }
    }

    /// The periods whose restore is not verified.
    pub fn doubts(&self) -> &[Doubt] {
        &self.verdict.doubts
    }

    /// A sentence for each of the newest [doubts](RecoveryWindow::doubts).
    pub fn doubt_lines(&self) -> impl Iterator<Item = String> {
        let doubts = self.doubts().iter().rev().take(NAMED_STRETCHES).rev();
        doubts.map(|doubt| {
            let grade = if doubt.grade == Grade::Inexact {
                "Inexact"
            } else {
                "Unproven"
            };
            format!(
                "{grade} from {} to {}: {}.",
                doubt.from.local, doubt.to.local, doubt.cause
            )
        })
    }

    /// Why a restore of the newest state is not exact.
    pub fn defect(&self) -> Option<&Defect> {
        self.verdict.defect.as_ref()
    }

    /// The point in time that `latest` means, whether it can be restored or not.
    pub fn latest(&self) -> Option<Ts> {
        self.verdict.latest.as_ref().map(Shown::ts)
    }

    /// Whether every moment from the first one on can be restored.
    pub fn is_whole(&self) -> bool {
        let first = self.stretches().first().copied();
        self.log.is_none() || first == self.log
    }

    /// Whether the end of the log can be restored, and so what will be written next.
    pub fn reaches_the_end(&self) -> bool {
        self.log.is_none() || self.verdict.reaches_present
    }

    /// Whether the end of the log cannot be restored because objects of the archive are missing or damaged.
    pub fn has_lost_the_end(&self) -> bool {
        self.verdict.has_open_loss
    }

    /// Gaps for which objects are missing or damaged, and which a later snapshot has ended.
    pub fn ended_losses(&self) -> usize {
        self.verdict.ended_losses
    }

    /// The newest snapshot with which a restore can begin.
    pub fn newest_snapshot(&self) -> Option<Ts> {
        self.newest_snapshot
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
        let (earlier, named) = stretches.split_at(stretches.len().saturating_sub(NAMED_STRETCHES));
        let more = match earlier.len() {
            0 => String::new(),
            count => format!(", and in {}", counted(count, "earlier period")),
        };
        format!("You can restore {}{more}{with}.", in_words(named))
    }
}

#[cfg(test)]
mod tests;
