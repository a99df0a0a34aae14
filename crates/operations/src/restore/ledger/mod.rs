//! What is left to do of a restore, in the target's PD: the same command resumes it from any machine, and helps from others.
//!
//! ```text
//! /tikv-pitr/v1/resumable/plan            what is restored, in how many partitions (`Plan`)
//! /tikv-pitr/v1/resumable/bounds/ID/N     where the partitions begin (`Bound`, 4000 in each key)
//! /tikv-pitr/v1/resumable/taken/N         who works on partition N; goes with the lease of the process
//! /tikv-pitr/v1/resumable/done/N          what partition N has (`Done`); the target was read and has it
//! /tikv-pitr/v1/resumable/unproven/N      the same of one that is written, and was not read, or shows something else
//! /tikv-pitr/v1/resumable/finishing       who does what comes after the last partition
//! ```
//!
//! `plan` is written last and deleted first, so whoever finds it has everything. A partition that two processes restore is the same
//! twice, so a lease that ends too early does no harm. When the restore is complete, only `plan` stays.

mod done;
mod pd_ledger;
pub mod progress;

use pitr_cluster::etcd::op;
use pitr_cluster::tasks::imports;
use pitr_format::Ts;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::cluster::Cluster;
use crate::codes::Code;
use crate::failure::Failure;
use crate::time::{self, Point};
pub(super) use pd_ledger::PdLedger;

/// What all keys begin with.
const PREFIX: &str = "/tikv-pitr/v1/resumable/";
/// Partitions that are written and not proven: whoever resumes the restore writes them again.
const UNPROVEN: &str = "unproven/";
/// The version of these forms. A newer one cannot be resumed.
const VERSION: u32 = 1;

/// What a restore brings back. Whoever restores the same works on the same ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The cluster that the archive was taken of.
    pub source_cluster: u64,
    /// Changes after this.
    pub start_ts: u64,
    /// Changes up to this, inclusive.
    pub restored_ts: u64,
    /// The snapshot that it begins with; 0 = none.
    pub snapshot_ts: u64,
    /// Whether older versions are left out.
    pub newest_only: bool,
}

impl Subject {
    /// How the names begin under which processes register that work on this restore.
    pub fn registered_name(&self) -> String {
        // Numbers always have a JSON form.
        let text = serde_json::to_vec(self).unwrap_or_default();
        let digest = Sha256::digest(text);
        format!("{}{}-", imports::OWN_NAME, hex::encode(&digest[..8]))
    }
}

/// The value of `plan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    version: u32,
    /// The archive, without credentials.
    pub archive: String,
    pub subject: Subject,
    /// When it began, by PD.
    began_ts: u64,
    /// Under which id the bounds are.
    bounds: String,
    partitions: usize,
    /// Bytes of all partitions.
    bytes: u64,
    is_complete: bool,
}

impl Plan {
    /// Reads the plan of the last restore; `None` if there was none.
    pub async fn read(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let key = format!("{PREFIX}plan");
        let Some(found) = cluster.etcd.get(key.as_bytes()).await? else {
            return Ok(None);
        };
        match serde_json::from_slice::<Plan>(&found.value) {
            Ok(plan) if plan.version == VERSION => Ok(Some(plan)),
            _ => {
                let what = "a restore was begun by another version, which has to resume it";
                Err(Failure::new(Code::OtherRestoreBegun, what).at(key))
            }
        }
    }

    /// Reads the plan of a restore that is not complete; `None` if there is none.
    pub async fn read_unfinished(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let plan = Plan::read(cluster).await?;
        Ok(plan.filter(|plan| !plan.is_complete))
    }

    /// Whether a restore to `point` is this one: times before now, and the end of the archive, were other moments then.
    pub fn may_be(&self, point: Option<&Point>) -> bool {
        let restored = Ts::new(self.subject.restored_ts);
        match point {
            Some(Point::Tso(asked)) => *asked == restored,
            Some(Point::Instant(ms)) => *ms == restored.physical_ms(),
            _ => true,
        }
    }

    /// Refuses another restore.
    pub fn refuse(&self) -> Failure {
        let what = "another restore into this cluster was begun and is not complete";
        Failure::new(Code::OtherRestoreBegun, what).at(format!(
            "{} to {}",
            self.archive,
            time::line(Ts::new(self.subject.restored_ts))
        ))
    }
}

/// Marks a restore as complete, and forgets what was only needed to resume it. Others that work on it still read what each
/// partition has; the last one removes that. If PD does not take it, the next restore into an empty cluster replaces it.
pub(super) async fn complete(cluster: &Cluster, subject: &Subject) {
    if let Err(failure) = forget(cluster, subject).await {
        tracing::warn!(
            reason = failure.one_line(),
            "PD does not know that the restore is complete"
        );
    }
}

async fn forget(cluster: &Cluster, subject: &Subject) -> Result<(), Failure> {
    let Some(plan) = Plan::read(cluster)
        .await?
        .filter(|plan| plan.subject == *subject)
    else {
        return Ok(());
    };
    let name = subject.registered_name();
    let (running, _) = imports::running(&cluster.etcd).await?;
    let helpers = running.iter().filter(|key| imports::is_helper(key, &name));
    let mut folders = vec!["bounds/", "taken/", "finishing"];
    if helpers.count() <= 1 {
        folders.extend(["done/", UNPROVEN]);
    }
    let plan = Plan {
        is_complete: true,
        ..plan
    };
    let text = serde_json::to_vec(&plan).unwrap_or_default();
    let folders = folders.into_iter();
    let mut operations: Vec<_> = folders
        .map(|folder| op::delete_prefix(format!("{PREFIX}{folder}")))
        .collect();
    operations.push(op::put(format!("{PREFIX}plan"), text));
    cluster.etcd.txn(Vec::new(), operations).await?;
    Ok(())
}
