//! What is left to do of a restore, in the target's PD: the same command resumes it from any machine, and helps from others. Workers use it too.
//!
//! ```text
//! /tikv-pitr/v1/resumable/plan            what is restored, in how many partitions (`Plan`)
//! /tikv-pitr/v1/resumable/bounds/ID/N     where the partitions begin (`Bound`, 4000 in each key)
//! /tikv-pitr/v1/resumable/taken/N         who works on partition N; goes with the lease of the process
//! /tikv-pitr/v1/resumable/done/N          what partition N has (`Done`); the target was read and had it
//! /tikv-pitr/v1/resumable/unproven/N      the same of one that is written, and was not read, or shows something else
//! /tikv-pitr/v1/resumable/finishing       who does what comes after the last partition
//! ```
//!
//! `plan` is written last and deleted first, so whoever finds it has everything. A partition that two processes restore is the same
//! twice, so a lease that ends too early does no harm. When the restore is complete, only `plan` stays.

mod backlog;
mod done;
mod pd_ledger;
pub mod progress;
pub mod shared;

use pitr_buckets::json;
use pitr_cluster::etcd::op;
use pitr_cluster::tasks::imports;
use pitr_failure::{Code, Failure};
use pitr_notation::time;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};

use super::checks;
use super::completion::Completion;
use super::identity::Identity;
pub use backlog::Backlog;
pub(super) use done::Done;
pub(super) use pd_ledger::{PdLedger, WorkerRole};

/// What all keys begin with.
const PREFIX: &str = "/tikv-pitr/v1/resumable/";
/// The key of the [`Plan`].
const PLAN: &str = "/tikv-pitr/v1/resumable/plan";
/// Partitions that are written and not proven: whoever resumes the restore writes them again.
const UNPROVEN: &str = "unproven/";
/// The version of these forms. A newer one cannot be resumed.
const VERSION: u32 = 1;

/// The value of `plan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    version: u32,
    #[serde(flatten)]
    pub identity: Identity,
    /// When it began, by PD.
    began_ts: u64,
    /// Under which id the bounds are.
    bounds: String,
    partitions: usize,
    /// Bytes of all partitions.
    bytes: u64,
    is_complete: bool,
    /// The result of a complete restore. Older versions and standbys record none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completion: Option<Completion>,
}

impl Plan {
    /// Reads the plan of the last restore; `None` if there was none.
    pub async fn read(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let Some(found) = cluster.etcd.get(PLAN.as_bytes()).await? else {
            return Ok(None);
        };
        match serde_json::from_slice::<Plan>(&found.value) {
            Ok(plan) if plan.version == VERSION => Ok(Some(plan)),
            _ => {
                let what = "a restore was started by another version of tikv-pitr; resume it with that version";
                Err(Failure::new(Code::OtherRestoreBegun, what).at(PLAN))
            }
        }
    }

    /// Reads the plan of a restore that is not complete; `None` if there is none.
    pub async fn read_unfinished(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let plan = Plan::read(cluster).await?;
        Ok(plan.filter(|plan| !plan.is_complete))
    }

    /// Reads the plan of the last restore if that is complete.
    pub async fn read_complete(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let plan = Plan::read(cluster).await?;
        Ok(plan.filter(|plan| plan.is_complete))
    }

    /// Processes that are registered for the restore. One that died stays for up to three minutes.
    async fn workers(&self, cluster: &Cluster) -> Result<usize, Failure> {
        let name = self.identity.subject.registered_name();
        let (running, _) = imports::running(&cluster.etcd).await?;
        let workers = running.iter().filter(|key| imports::is_helper(key, &name));
        Ok(workers.count())
    }

    /// Whether this is the plan of the restore that is `asked` for.
    pub fn is_of(&self, asked: &Identity) -> bool {
        self.identity.difference(asked).is_none()
    }

    /// Refuses any other restore if this one has left a part of its data, or if that one took its point in time from this one.
    pub async fn refuse_other(&self, cluster: &Cluster, asked: &Identity) -> Result<(), Failure> {
        let begun = &self.identity;
        let Some(difference) = begun.difference(asked) else {
            return Ok(());
        };
        if !begun.has_lent_time_to(asked) {
            match checks::empty(cluster, &begun.target_ranges()).await {
                Err(failure) if failure.code == Code::TargetNotEmpty => {}
                is_empty => return is_empty,
            }
        }
        let what = format!(
            "another restore into this cluster was started and is not complete: {difference}"
        );
        let place = format!("{} to {}", begun.archive, time::line(begun.restored()));
        Err(Failure::new(Code::OtherRestoreBegun, what).at(place))
    }
}

/// Marks a restore as complete, and forgets what was only needed to resume it. Others that work on it still read what each
/// partition has; the last one removes that. If PD does not take it, the next restore into an empty cluster replaces it.
pub(super) async fn complete(cluster: &Cluster, identity: &Identity) {
    if let Err(failure) = forget(cluster, identity, 1, None).await {
        tracing::warn!(
            reason = failure.one_line(),
            "cannot record in PD that the restore is complete"
        );
    }
}

/// [`complete`] with a result, for a process that is no longer registered.
pub(super) async fn record(
    cluster: &Cluster,
    identity: &Identity,
    completion: Completion,
) -> Result<(), Failure> {
    forget(cluster, identity, 0, Some(completion)).await
}

/// Removes what was kept for a process that has only helped, and is no longer registered.
pub(super) async fn clean_up(cluster: &Cluster, identity: &Identity) -> Result<(), Failure> {
    match Plan::read_complete(cluster).await? {
        Some(_) => forget(cluster, identity, 0, None).await,
        None => Ok(()),
    }
}

async fn forget(
    cluster: &Cluster,
    identity: &Identity,
    own_registrations: usize,
    completion: Option<Completion>,
) -> Result<(), Failure> {
    let plan = Plan::read(cluster).await?;
    let Some(plan) = plan.filter(|plan| plan.is_of(identity)) else {
        return Ok(());
    };
    let mut folders = vec!["bounds/", "taken/", "finishing"];
    if plan.workers(cluster).await? <= own_registrations {
        folders.extend(["done/", UNPROVEN]);
    }
    let plan = Plan {
        is_complete: true,
        completion: completion.or(plan.completion),
        ..plan
    };
    let text = json::encode(&plan);
    let folders = folders.into_iter();
    let mut operations: Vec<_> = folders
        .map(|folder| op::delete_prefix(format!("{PREFIX}{folder}")))
        .collect();
    operations.push(op::put(PLAN, text));
    cluster.etcd.txn(Vec::new(), operations).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_of_an_older_version_is_read_and_written_unchanged() {
        let stored = serde_json::json!({
            "version": 1,
            "archive": "s3://bucket/log",
            "subject": {
                "source_cluster": 7_500_000_000_000_000_001_u64,
                "start_ts": 470_000_000_000_000_001_u64,
                "restored_ts": 470_000_000_000_000_003_u64,
                "snapshot_ts": 0,
                "newest_only": true,
            },
            "began_ts": 470_000_000_000_000_005_u64,
            "bounds": "id",
            "partitions": 2,
            "bytes": 9,
            "is_complete": false,
        });
        let plan: Plan = serde_json::from_str(&stored.to_string()).unwrap();
        assert_eq!(plan.identity.restored().get(), 470_000_000_000_000_003);
        assert_eq!(serde_json::to_value(plan).unwrap(), stored);
    }
}
