//! The last test restore and the last comparison with the running cluster, as commands and jobs record and show them.

use std::time::Duration;

use pitr_catalog::Timeline;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::catalog::evidence::{self, Amounts, Evidence, Run};
use pitr_notation::time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::restore_time::ReadAmounts;

/// Every reader of the archive loads the catalog.
const MAX_PROBLEM_CHARS: usize = 2048;

/// What is compared with the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The archive alone: `verify restore`.
    Restore,
    /// The running cluster too: `verify live`.
    Live,
}

impl Kind {
    /// All of them.
    pub const ALL: [Kind; 2] = [Kind::Restore, Kind::Live];

    /// The word in labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Restore => "restore",
            Kind::Live => "live",
        }
    }
}

/// What was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// All is as it should be.
    Passed,
    /// Something is missing, damaged or different.
    Failed,
}

impl Outcome {
    /// The word in labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
        }
    }
}

/// The last verification of a kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastRun {
    /// What was verified.
    pub kind: Kind,
    /// When it ended.
    pub at: time::Shown,
    /// The moment that was restored or compared.
    pub moment: time::Shown,
    /// How long it took.
    pub milliseconds: u64,
    /// What was found.
    pub outcome: Outcome,
    /// Keys that had a value at the moment; 0 after a failure.
    pub keys: u64,
    /// What was read for it; absent in results of older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<ReadAmounts>,
    /// The percentage of the data that was verified; absent if that was all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_percent: Option<u32>,
    /// What failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Returns the last point in time at which a snapshot or `verify live` has confirmed the log; zero if none has.
pub fn last_confirmed(catalog: &Catalog) -> Ts {
    let live = catalog.evidence.live.iter();
    live.filter(|run| run.outcome == evidence::Outcome::Passed)
        .map(|run| run.moment)
        .fold(catalog.evidence.confirmed(), Ts::max)
}

/// Returns the last run of each kind that has one.
pub fn of(catalog: &Catalog) -> Vec<LastRun> {
    let runs = [&catalog.evidence.restore, &catalog.evidence.live];
    let present =
        |(kind, run): (Kind, &Option<Run>)| Some(LastRun::from_stored(kind, run.as_ref()?));
    Kind::ALL
        .into_iter()
        .zip(runs)
        .filter_map(present)
        .collect()
}

impl LastRun {
    /// `None` if it could not be done, which says nothing of the archive and must not hide an earlier result.
    pub fn of(
        kind: Kind,
        moment: Ts,
        read: ReadAmounts,
        took: Duration,
        keys: Result<u64, &Failure>,
    ) -> Option<Self> {
        (keys.is_ok() || keys.is_err_and(LastRun::is_result))
            .then(|| LastRun::new(kind, moment, read, took, keys))
    }

    /// Returns whether a failure shows a defect of the archive.
    pub fn is_result(failure: &Failure) -> bool {
        matches!(
            failure.code,
            Code::ArchiveDamaged
                | Code::ArchiveIncomplete
                | Code::RestoredAroundGaps
                | Code::VolumeReplaced
                | Code::ClusterDiffers
                | Code::TargetDiffers
        )
    }

    /// Like [`LastRun::of`], with any failure as a result.
    pub fn new(
        kind: Kind,
        moment: Ts,
        read: ReadAmounts,
        took: Duration,
        keys: Result<u64, &Failure>,
    ) -> Self {
        LastRun {
            kind,
            at: time::show(time::local_now()),
            moment: time::show(moment),
            milliseconds: took.as_millis() as u64,
            outcome: keys.map_or(Outcome::Failed, |_| Outcome::Passed),
            keys: keys.unwrap_or_default(),
            read: Some(read),
            share_percent: None,
            problem: keys.err().map(|failure| failure.what.clone()),
        }
    }

    fn from_stored(kind: Kind, run: &Run) -> Self {
        LastRun {
            kind,
            at: time::show(run.at),
            moment: time::show(run.moment),
            milliseconds: run.milliseconds,
            outcome: match run.outcome {
                evidence::Outcome::Passed => Outcome::Passed,
                evidence::Outcome::Failed => Outcome::Failed,
            },
            keys: run.keys,
            read: run.read.map(|read| ReadAmounts {
                snapshot_bytes: read.snapshot_bytes,
                log_bytes: read.log_bytes,
                log_milliseconds: read.log_milliseconds,
            }),
            share_percent: run.share_percent,
            problem: run.problem.clone(),
        }
    }

    fn to_stored(&self, timeline: &Timeline) -> Run {
        // A failure may quote keys, and the catalog is not encrypted.
        let is_encrypted = timeline.archive().catalog().key_ring.is_some();
        let describe = |problem: &String| {
            if is_encrypted && !self.is_lost_meta() {
                format!("`verify {}` shows the details", self.kind.as_str())
            } else {
                problem.chars().take(MAX_PROBLEM_CHARS).collect()
            }
        };
        Run {
            at: timeline.now(),
            moment: self.moment.ts(),
            milliseconds: self.milliseconds,
            outcome: match self.outcome {
                Outcome::Passed => evidence::Outcome::Passed,
                Outcome::Failed => evidence::Outcome::Failed,
            },
            keys: self.keys,
            read: self.read.map(|read| Amounts {
                snapshot_bytes: read.snapshot_bytes,
                log_bytes: read.log_bytes,
                log_milliseconds: read.log_milliseconds,
            }),
            share_percent: self.share_percent,
            problem: self.problem.as_ref().map(describe),
            failing_since: None,
        }
    }

    /// Whether it failed because of a log file that no meta refers to.
    pub fn is_lost_meta(&self) -> bool {
        // A stored run has only the text of its failure.
        const LOST_META: &str = "a meta is probably lost";
        let problem = self.problem.as_ref();
        problem.is_some_and(|problem| problem.starts_with(LOST_META))
    }

    /// In one line, for people: `passed in 12.5 s at 2026-12-21 20:48:01, for 2026-12-20 11:02:09`.
    pub fn line(&self) -> String {
        let problem = self.problem.as_ref();
        format!(
            "{} in {:.1} s at {}, for {}{}{}",
            self.outcome.as_str(),
            self.milliseconds as f64 / 1000.0,
            self.at.to_second(),
            self.moment.to_second(),
            self.share_percent
                .map_or(String::new(), |share| format!(" ({share}% of the data)")),
            problem.map_or(String::new(), |problem| format!(": {problem}")),
        )
    }
}

/// Records a run, together with what else it has `proven`.
pub async fn record(
    timeline: &Timeline,
    run: &LastRun,
    proven: impl Fn(&mut Evidence),
) -> Result<(), Failure> {
    let stored = run.to_stored(timeline);
    let newest = newest_snapshot(timeline).await;
    let change = |evidence: &mut Evidence| {
        match run.kind {
            Kind::Restore => evidence.put_restore(&stored, newest),
            Kind::Live => evidence.live = Some(stored.clone()),
        }
        proven(evidence);
    };
    timeline.record_evidence(change).await
}

/// If that is not known, every run counts as one of the latest state.
async fn newest_snapshot(timeline: &Timeline) -> Ts {
    let inventory = Box::pin(timeline.inventory(Some(Ts::MAX))).await;
    let facts = inventory.map(|it| it.facts).unwrap_or_default();
    let reached = facts
        .snapshots
        .iter()
        .rfind(|it| Some(it.at) <= facts.log_end);
    reached.map_or(Ts::ZERO, |origin| origin.based_on)
}
