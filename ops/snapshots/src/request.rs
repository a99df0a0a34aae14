//! Asks the coordinator for a snapshot. The request is stored in PD ([`SNAPSHOT_DUE`]`<storage>`), so that it survives a failover:
//!
//! ```json
//! {"after":470630730887572481,"reason":"GC removed changes after 2026-11-22 10:00:00"}
//! ```

use std::time::Duration;

use pitr_buckets::json;
use pitr_catalog::catalog;
use pitr_cluster::etcd::{compare, op};
use pitr_env::SystemClock;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};

/// Where PD keeps that an archive needs a new snapshot.
pub const SNAPSHOT_DUE: &str = "/tikv-pitr/v1/snapshot-due/";

/// The least time between two snapshots for a cause that keeps occurring.
pub const REPEATED_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(3600);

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
    /// Its only causes are ingests and schema changes, so it lapses if they are found to be index builds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_ddl: bool,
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
        may_be_ddl: false,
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
    let newest = catalog::newest(archive).await?.map(Ts::get);
    let has_lapsed = due.may_be_ddl && {
        let stored = pitr_archive::catalog::read(archive.as_ref(), &SystemClock::new()).await?;
        stored.catalog.upkeep.index_builds_until.get() >= due.after
    };
    if !has_lapsed && newest.is_none_or(|newest| newest < due.after) {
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

/// The snapshot that is due, and the revision at which that was written.
pub async fn read(cluster: &Cluster, uri: &str) -> Result<Option<(SnapshotDue, i64)>, Failure> {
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
