//! Flushes a log before it is stopped, and checks that its end can be restored exactly.

use std::time::Duration;

use pitr_archive::Env;
use pitr_buckets::storage::open_archive_of;
use pitr_catalog::Timeline;
use pitr_checks::hidden_commits::{self, BYTES_PER_STEP, Search};
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_storage::SharedStorage;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use tokio::time::Instant;

use super::flush;

/// A log that has reached the time of the call.
pub struct Flushed {
    /// The end of the log.
    pub end: Ts,
    /// The reason why a restore to that time is unproven, if it is.
    pub doubt: Option<Failure>,
}

/// Fails if the log does not reach the present within `limit`, or if that time is known not to be exact.
/// The caller must then keep the task, because `serve` takes the snapshot that repairs the log only while it exists.
pub async fn run(
    cluster: &Cluster,
    task: &Task,
    clouds: &CloudAccess,
    limit: Duration,
) -> Result<Flushed, Failure> {
    let deadline = Instant::now() + limit;
    let at = cluster.now().await?.min(task.end_ts());
    let storage = open_archive_of(&task.info, clouds)?;
    let end = flush::reach(cluster, &storage, at, limit).await?;
    let is_searched = Box::pin(record_hidden_commits(cluster, task, &storage, deadline)).await?;

    let unproven = match flush::require_exact(&storage, at).await {
        Ok(()) => (!is_searched).then(|| unfinished_search(&storage)),
        // The log of BR is never proven, and must be stoppable.
        Err(failure) if failure.code == Code::Unproven => Some(failure),
        Err(failure) => return Err(failure),
    };
    let doubt = unproven.map(|failure| {
        failure.action(advice![
            "before you give the cluster up, compare it with the archive: ",
            command!["verify live", Cluster, Archive]
        ])
    });
    Ok(Flushed { end, doubt })
}

/// Records the commits that sidecars have missed, because no job searches for them after the stop.
/// Returns whether all keys were searched before the deadline.
async fn record_hidden_commits(
    cluster: &Cluster,
    task: &Task,
    storage: &SharedStorage,
    deadline: Instant,
) -> Result<bool, Failure> {
    let open = || Timeline::open(storage.clone(), Env::default());
    let timeline = open().await?;
    // TiKV's own log has these commits, and a log without a claim was written by TiKV too.
    if timeline
        .archive()
        .claim()
        .is_none_or(|claim| claim.by_stores)
    {
        return Ok(true);
    }

    let mut search = Search::default();
    loop {
        let commits = search
            .advance(cluster, &task.ranges, BYTES_PER_STEP)
            .await?;
        if !commits.is_empty() {
            hidden_commits::record(&open().await?, commits).await?;
        }
        if search.is_between_turns() || Instant::now() >= deadline {
            return Ok(search.is_between_turns());
        }
    }
}

fn unfinished_search(storage: &SharedStorage) -> Failure {
    let what = "the time was too short to search all keys for transactions with a `txn_source` of 256 or more, \
        which sidecars do not receive";
    Failure::new(Code::Unproven, what)
        .at(storage.uri())
        .effect("if a client sets that field, a restore may lack its latest transactions")
}
