//! The upgrade from sidecars that lose changes to keys that begin with `r` ([`pitr_format::r_keys`]).

use std::time::Duration;

use pitr_buckets::storage;
use pitr_catalog::catalog;
use pitr_cluster::tasks::Task;
use pitr_failure::{Exit, Failure};
use pitr_format::{Ts, r_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_snapshots::request::{self, SnapshotDue};
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::time::{sleep, timeout};

/// Longer than an election, because the store is often restarted together with its sidecar.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Requests a snapshot for a log that an older sidecar has written until now, because only later times can be proven. An archive
/// without snapshots gets its first one only if the cluster has such keys.
pub async fn request_snapshot(
    cluster: &Cluster,
    task: &Task,
    archive: &SharedStorage,
) -> Result<(), Failure> {
    let affected = ranges::unproven(&task.ranges);
    if affected.is_empty() {
        return Ok(());
    }
    let now = cluster.now().await?;
    if may_have_records(cluster, affected).await {
        record_loss(archive, now).await?;
    } else if catalog::newest(archive).await?.is_none() {
        return Ok(());
    }
    let uri = storage::uri_of_task(&task.info);
    let due = SnapshotDue {
        after: now.get(),
        may_be_ddl: false,
        reason: "sidecars of an older version did not log keys that begin with `r`".to_owned(),
        is_repeated: false,
    };
    request::require(cluster, &uri, &due).await
}

/// A recorded loss is permanent, so the search is retried. But a region that stays down must not keep the log from starting.
async fn may_have_records(cluster: &Cluster, ranges: Vec<RawRange>) -> bool {
    let search = async {
        loop {
            match has_records(cluster, ranges.clone()).await {
                Ok(found) => return found,
                Err(failure) => tracing::info!(
                    reason = failure.one_line(),
                    "retrying the search for keys that begin with `r`"
                ),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(SEARCH_TIMEOUT, search).await.unwrap_or_else(|_| {
tracing::warn!("cannot search for keys that begin with `r`; assuming that the older sidecar has lost some");
true
})
}

/// Unlike a read, this also finds deleted keys, until GC removes them.
async fn has_records(cluster: &Cluster, ranges: Vec<RawRange>) -> Result<bool, Failure> {
    for (start, end) in ranges {
        if cluster.kv().leftover(start, end).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lets restores report the loss, and standbys reload, even if none of the keys is in the archive.
async fn record_loss(archive: &SharedStorage, now: Ts) -> Result<(), Failure> {
    let recording = async {
        let opened = catalog::open(archive).await?;
        catalog::record(&opened, |catalog| catalog.put_unlogged(r_keys::loss(now))).await
    };
    match recording.await {
        // An upgrade must not stop the log, which stays unproven without the entry.
        Err(failure) if failure.exit() != Exit::TryAgain => {
            tracing::warn!(
                reason = failure.one_line(),
                "cannot record that the log lacks keys that begin with `r`; reload its standbys after the next snapshot"
            );
            Ok(())
        }
        recorded => recorded.map(drop),
    }
}
