//! A log whose history GC has removed continues after the gap, in the same archive. The gap stays visible: no meta covers it,
//! so `gaps` reports it and no restore leads across. A new snapshot has everything that the cluster holds, so every moment
//! after it can be restored again.
//!
//! PD keeps that the snapshot is due ([`SNAPSHOT_DUE`]`<storage>` → JSON), so that a coordinator that takes over knows it:
//!
//! ```json
//! {"after":470630730887572481,"reason":"GC removed changes after 2026-11-22 10:00:00"}
//! ```

use std::time::Duration;

use pitr_authority::claim::terms;
use pitr_authority::history;
use pitr_cluster::etcd::{compare, op};
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_storage::SharedStorage;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::gc_holds;
use crate::codes::Code;
use crate::failure::Failure;
use crate::foundation::json;
use crate::timeline::base;
use crate::{storage, time};

/// Where PD keeps that an archive needs a new snapshot.
pub const SNAPSHOT_DUE: &str = "/tikv-pitr/v1/snapshot-due/";

/// The least time between two snapshots for a cause that keeps occurring.
pub const REPEATED_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(3600);
/// How long GC is held at the new begin, until the sidecars hold it.
const HOLD_TTL: Duration = Duration::from_secs(1800);

/// A snapshot that an archive needs before later moments can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotDue {
    /// It has to be taken after this ts.
    pub after: u64,
    /// Why, for people.
    pub reason: String,
    /// The same cause has led to a snapshot recently, so this one waits for [`REPEATED_SNAPSHOT_INTERVAL`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_repeated: bool,
}

/// Prepares the log of a task to continue although GC has removed changes after `checkpoint`. Returns from when on: GC is
/// held there. The caller moves the checkpoint.
///
/// Refused if the archive holds another history than the cluster, which shows only as long as the checkpoint stands; and after
/// the end of the task, because the archive would claim to reach it.
pub async fn skip(
    cluster: &Cluster,
    archive: &SharedStorage,
    task: &Task,
    checkpoint: Ts,
) -> Result<Ts, Failure> {
    terms::refuse_others(&*cluster.pd, &cluster.etcd, archive).await?;
    history::check(&cluster.tasks, archive, task).await?;
    let from = cluster.now().await?;
    if from >= task.end_ts() {
        let end = time::line(task.end_ts());
        let what = format!(
            "the log was set to end at {end}, so it cannot continue after the lost history"
        );
        return Err(Failure::new(Code::HistoryGone, what));
    }
    let id = gc_holds::pause_service(&task.name);
    let reached = gc_holds::hold_after(&cluster.pd, &id, HOLD_TTL, from).await?;
    let gc = cluster.pd.gc_safe_point().await?.max(reached);
    if is_history_lost(from, gc) {
        let what = gc_holds::note_of_future(from, gc)
            .unwrap_or_else(|| "cannot set a GC safepoint at PD's current time".to_owned());
        return Err(Failure::new(Code::HistoryGone, what));
    }
    let reason = format!("GC removed changes after {}", time::line(checkpoint));
    require_snapshot(cluster, &storage::uri_of_task(&task.info), from, reason).await?;
    Ok(from)
}

/// Notes that an archive needs a snapshot that is taken after `after`.
pub async fn require_snapshot(
    cluster: &Cluster,
    uri: &str,
    after: Ts,
    reason: String,
) -> Result<(), Failure> {
    let due = SnapshotDue {
        after: after.get(),
        reason,
        is_repeated: false,
    };
    require(cluster, uri, &due).await
}

/// Notes that an archive needs a snapshot.
pub async fn require(cluster: &Cluster, uri: &str, due: &SnapshotDue) -> Result<(), Failure> {
    cluster.etcd.put(key(uri), json::encode(due)).await?;
    Ok(())
}

/// Returns the snapshot that an archive still needs. Once it is there, the key in PD is removed.
pub async fn snapshot_due(
    cluster: &Cluster,
    archive: &SharedStorage,
    uri: &str,
) -> Result<Option<SnapshotDue>, Failure> {
    let Some((due, revision)) = read(cluster, uri).await? else {
        return Ok(None);
    };
    let newest = base::newest(archive).await?.map(Ts::get);
    if newest.is_none_or(|newest| newest < due.after) {
        return Ok(Some(due));
    }
    // A later one may be due by now.
    let unchanged = compare::unchanged(key(uri), revision);
    let removed = cluster
        .etcd
        .txn(vec![unchanged], vec![op::delete(key(uri))]);
    removed.await?;
    Ok(None)
}

/// What an operator should know of the archives of these tasks.
pub async fn notes(cluster: &Cluster, tasks: &[Task]) -> Result<Vec<String>, Failure> {
    let mut notes = Vec::new();
    for task in tasks {
        let uri = storage::uri_of_task(&task.info);
        if let Some((due, _)) = read(cluster, &uri).await? {
            notes.push(format!(
                "task {}: {}. The log continues; its sidecars take a new snapshot, and points in time after that can \
                 be restored again",
                task.name, due.reason
            ));
        }
    }
    Ok(notes)
}

/// The snapshot that is due, and the revision at which that was written.
async fn read(cluster: &Cluster, uri: &str) -> Result<Option<(SnapshotDue, i64)>, Failure> {
    let Some(found) = cluster.etcd.get(key(uri).as_bytes()).await? else {
        return Ok(None);
    };
    // A value that cannot be read was written by a later version.
    let due = serde_json::from_slice(&found.value).ok();
    Ok(due.map(|due| (due, found.mod_revision)))
}

fn key(uri: &str) -> String {
    format!("{SNAPSHOT_DUE}{uri}")
}
