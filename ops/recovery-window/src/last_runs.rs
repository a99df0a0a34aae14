//! `tikv-pitr/last-verify-restore.json` and `tikv-pitr/last-verify-live.json`: the last verifications of an archive that came to a
//! result.
//!
//! ```json
//! {"at":470630700887572481,"moment":470630700887500000,"milliseconds":12500,"outcome":"passed","keys":641,
//!  "read":{"snapshot_bytes":2048,"log_bytes":1024,"log_milliseconds":60000}}
//! ```

use std::time::Duration;

use pitr_buckets::json;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::Catalog;
use pitr_format::{Ts, object_name};
use pitr_notation::time;
use pitr_storage::{SharedStorage, StorageError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::restore_time::ReadAmounts;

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

    fn object(self) -> &'static str {
        match self {
            Kind::Restore => object_name::LAST_VERIFY_RESTORE,
            Kind::Live => object_name::LAST_VERIFY_LIVE,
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
pub fn last_confirmed(catalog: &Catalog, runs: &[LastRun]) -> Ts {
    runs.iter()
        .filter(|run| run.kind == Kind::Live && run.outcome == Outcome::Passed)
        .map(|run| run.moment.ts())
        .fold(catalog.audit.confirmed, Ts::max)
}

#[derive(Serialize, Deserialize)]
struct Stored {
    at: u64,
    moment: u64,
    milliseconds: u64,
    outcome: Outcome,
    keys: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    read: Option<ReadAmounts>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    share_percent: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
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
        let (outcome, keys, problem) = match keys {
            Ok(keys) => (Outcome::Passed, keys, None),
            Err(failure) => match failure.code {
                Code::ArchiveDamaged
                | Code::ArchiveIncomplete
                | Code::RestoredAroundGaps
                | Code::VolumeReplaced
                | Code::ClusterDiffers
                | Code::TargetDiffers => (Outcome::Failed, 0, Some(failure.what.clone())),
                _ => return None,
            },
        };
        Some(LastRun {
            kind,
            at: time::show(time::local_now()),
            moment: time::show(moment),
            milliseconds: took.as_millis() as u64,
            outcome,
            keys,
            read: Some(read),
            share_percent: None,
            problem,
        })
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

/// Leaves a result in the archive, where the caller may write.
pub async fn keep(archive: &SharedStorage, run: &LastRun) {
    // The description of a difference quotes keys, and the object is not encrypted.
    let quotes_keys = run.kind == Kind::Live && archive.keys().is_some() && !run.is_lost_meta();
    let problem = match &run.problem {
        Some(_) if quotes_keys => {
            Some("the comparison failed; `verify live` shows the details".to_owned())
        }
        problem => problem.clone(),
    };
    let stored = Stored {
        at: run.at.tso,
        moment: run.moment.tso,
        milliseconds: run.milliseconds,
        outcome: run.outcome,
        keys: run.keys,
        read: run.read,
        share_percent: run.share_percent,
        problem,
    };
    json::write_result(archive, run.kind.object(), &stored).await;
}

/// Reads the last results, of which there may be none.
pub async fn read(archive: &SharedStorage) -> Result<Vec<LastRun>, StorageError> {
    let mut runs = Vec::new();
    for kind in Kind::ALL {
        if let Some(stored) = json::read_result::<Stored>(archive, kind.object()).await? {
            runs.push(LastRun {
                kind,
                at: time::show(Ts::new(stored.at)),
                moment: time::show(Ts::new(stored.moment)),
                milliseconds: stored.milliseconds,
                outcome: stored.outcome,
                keys: stored.keys,
                read: stored.read,
                share_percent: stored.share_percent,
                problem: stored.problem,
            });
        }
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_result_of_each_kind_is_found_again_and_a_run_without_a_result_hides_none() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        assert_eq!(read(&archive).await.unwrap(), []);
        let failed = |code| Err(Failure::new(code, "what failed"));
        let amounts = ReadAmounts {
            snapshot_bytes: 1,
            log_bytes: 2,
            log_milliseconds: 3,
        };
        let took = Duration::from_millis(1500);
        let run = |kind, keys: Result<u64, Failure>| {
            LastRun::of(kind, Ts::new(7), amounts, took, keys.as_ref().copied())
        };
        assert_eq!(run(Kind::Live, failed(Code::StorageUnreachable)), None);
        let differs = run(Kind::Live, failed(Code::ClusterDiffers)).unwrap();
        assert!(
            differs.line().ends_with("what failed"),
            "{}",
            differs.line()
        );
        keep(&archive, &differs).await;
        let passed = run(Kind::Restore, Ok(3)).unwrap();
        keep(&archive, &passed).await;
        assert_eq!(read(&archive).await.unwrap(), [passed, differs]);
    }
}
