//! How far a restore is that several processes may work on, and how it is given up.

use std::time::Duration;

use pitr_cluster::etcd::op;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use super::done::Done;
use super::{PLAN, PREFIX, Plan};
use crate::completion::Completion;
use crate::last::LastRestore;
use crate::volume_restore::VolumeOrigin;

/// How often those are looked at who still work on a restore that was given up.
const WORKERS_CHECKED_EVERY: Duration = Duration::from_millis(500);

/// How far a restore is.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct RestoreProgress {
    /// The archive, without credentials.
    pub archive: String,
    /// Changes up to this, inclusive, are restored.
    pub restored: time::Shown,
    /// When the restore began.
    pub began: time::Shown,
    /// Processes that work on it. Without any, give the same command again to resume it.
    pub processes: usize,
    /// Parts in which it is done.
    pub partitions: usize,
    /// Those that are written, and were read back.
    pub partitions_done: usize,
    /// Bytes of keys and values that the target has of them.
    pub bytes_written: u64,
    /// The share that is done, from 0 to 1.
    pub done: f64,
    /// Seconds until the end if it continues as it did since it began; null before the first part is done.
    pub seconds_left: Option<f64>,
    /// When it ended; absent while it is running or interrupted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<time::Shown>,
    /// Whether it was verified then; absent while it is running or interrupted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<bool>,
}

impl RestoreProgress {
    /// Looks at the restore that is not complete.
    pub async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let plan = Plan::read_unfinished(cluster).await?.ok_or_else(none)?;
        let prefix = format!("{PREFIX}done/");
        let (found, _) = cluster.etcd.get_prefix(prefix.as_bytes()).await?;
        let parsed = found
            .iter()
            .filter_map(|kv| serde_json::from_slice::<Done>(&kv.value).ok());
        let (mut read, mut written) = (0, 0);
        for done in parsed {
            read += done.plain_bytes;
            written += done.written_bytes;
        }
        let done = (read as f64 / plan.bytes.max(1) as f64).min(1.0);
        let began = Ts::new(plan.began_ts);
        let elapsed = time::lag(cluster.now().await?, began).as_secs_f64();
        Ok(RestoreProgress {
            archive: plan.identity.archive.clone(),
            restored: time::show(plan.identity.restored()),
            began: time::show(began),
            processes: plan.workers(cluster).await?,
            partitions: plan.partitions,
            partitions_done: found.len(),
            bytes_written: written,
            done,
            seconds_left: (done > 0.0).then(|| elapsed * (1.0 - done) / done),
            completed: None,
            verified: None,
        })
    }

    /// Looks at the last restore, if it has ended with a result.
    pub async fn read_completed(cluster: &Cluster) -> Result<Option<(Self, Completion)>, Failure> {
        let Some(last) = LastRestore::read(cluster).await? else {
            return Ok(None);
        };
        let (completion, began_ts, partitions) = match (&last.volume, Plan::read(cluster).await?) {
            (_, Some(plan)) if !plan.is_complete => return Ok(None),
            (Some(volume), _) => {
                let origin = VolumeOrigin::read(cluster, volume).await?;
                (origin.and_then(|it| it.completion), last.began_ts, 1)
            }
            (None, Some(plan)) => (plan.completion, plan.began_ts, plan.partitions),
            (None, None) => return Ok(None),
        };
        let Some(completion) = completion else {
            return Ok(None);
        };
        let output = completion.output.as_ref();
        let written = output.and_then(|output| output.document["bytes_written"].as_u64());
        let progress = RestoreProgress {
            restored: time::show(Ts::new(last.restored_ts)),
            archive: last.archive,
            began: time::show(Ts::new(began_ts)),
            processes: 0,
            partitions,
            partitions_done: partitions,
            bytes_written: written.unwrap_or(0),
            done: 1.0,
            seconds_left: Some(0.0),
            completed: Some(time::show(completion.completed())),
            verified: Some(completion.is_verified),
        };
        Ok(Some((progress, completion)))
    }
}

/// Gives a restore up: processes that work on it end, and it cannot be resumed. Returns when none is left, with what the target
/// holds.
pub async fn abort(cluster: &Cluster) -> Result<RestoreProgress, Failure> {
    let plan = Plan::read_unfinished(cluster).await?.ok_or_else(none)?;
    let progress = RestoreProgress::read(cluster).await?;
    // Whoever works on it looks for the plan.
    cluster.etcd.delete(PLAN.as_bytes()).await?;
    while plan.workers(cluster).await? > 0 {
        sleep(WORKERS_CHECKED_EVERY).await;
    }
    let rest = op::delete_prefix(PREFIX);
    cluster.etcd.txn(Vec::new(), vec![rest]).await?;
    Ok(RestoreProgress {
        processes: 0,
        ..progress
    })
}

pub(crate) fn none() -> Failure {
    Failure::new(
        Code::NoUnfinishedRestore,
        "no restore into this cluster is running or interrupted",
    )
}
