//! What a target must be before a byte is written: another cluster than the source (its own log
//! would mix), ahead of the restored ts (a commit ts ahead of PD's clock can abort a TiKV and hides
//! behind every read), without a log, which would not have what is ingested, and truly empty: a
//! delete that is newer than the restored ts would hide what is put under it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use pitr_catalog::time_gate::{CLOCK_TOLERANCE, Limit, wait_for_clock};
use pitr_cluster::kv::{Leftover, LeftoverKind};
use pitr_cluster::pd::RegionListing;
use pitr_cluster::tasks::imports;
use pitr_failure::{Code, Failure};
use pitr_format::write_cf::WriteType;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::metapb;
use pitr_tikv::cluster::{Cluster, reachability};
use tokio::time::sleep;

use super::identity::Subject;
use super::registration;
use super::stalls::{RETRY_INTERVAL, STORE_DOWN_REMEDY};

/// Connection attempts after the first, for a store that is restarting.
const RECONNECTS: u32 = 3;
/// Stores that a worker connects to before it joins a restore.
const WORKER_SAMPLE: usize = 3;

/// Refuses a target in which a replica of these ranges is unreachable: every replica needs each file before it is ingested.
pub async fn reachable(cluster: &Cluster, ranges: &[EncodedRange]) -> Result<(), Failure> {
    let mut stores = cluster.tikv_stores().await?;
    let mut unreachable = reachability::find_unreachable(&stores).await;
    if unreachable.is_empty() {
        return Ok(());
    }

    let needed = region_of_each_store(cluster, ranges).await?;
    stores.retain(|store| needed.contains_key(&store.id));
    unreachable.retain(|store_id, _| needed.contains_key(store_id));
    for _ in 0..RECONNECTS {
        if unreachable.is_empty() {
            break;
        }
        sleep(RETRY_INTERVAL).await;
        unreachable = reachability::find_unreachable(&stores).await;
    }
    let Some(place) = reachability::describe(&stores, &unreachable) else {
        return Ok(());
    };
    let what = "a store of the target is unreachable, and a restore needs every replica";
    Err(refused(Code::ClusterUnreachable, what)
        .at(place)
        .action(format!("{STORE_DOWN_REMEDY}. Then run the command again")))
}

/// [`reachable`] for a worker, which checks only a sample unless that fails: the command has checked all stores, and takes back the
/// partitions of a worker that cannot reach one later.
pub(super) async fn reachable_from_worker(
    cluster: &Cluster,
    ranges: &[EncodedRange],
) -> Result<(), Failure> {
    let sample = worker_sample(cluster.tikv_stores().await?);
    if reachability::find_unreachable(&sample).await.is_empty() {
        return Ok(());
    }
    reachable(cluster, ranges).await
}

/// The stores with the latest heartbeats. One that is down would make every worker list all regions.
fn worker_sample(mut stores: Vec<metapb::Store>) -> Vec<metapb::Store> {
    stores.sort_by_key(|store| Reverse(store.last_heartbeat));
    stores.truncate(WORKER_SAMPLE);
    stores
}

/// Returns the stores that have a replica of these ranges, each with the first such region.
pub(super) async fn region_of_each_store(
    cluster: &Cluster,
    ranges: &[EncodedRange],
) -> Result<BTreeMap<u64, metapb::Region>, Failure> {
    let mut found = BTreeMap::new();
    let mut listing = RegionListing::new(ranges.to_vec());
    while let Some(page) = listing.next_page(&cluster.pd).await? {
        for region in &page.regions {
            for peer in &region.meta.peers {
                let store = found.entry(peer.store_id);
                store.or_insert_with(|| region.meta.clone());
            }
        }
    }
    Ok(found)
}

/// Refuses a target that must not be written to. Others may work on the restore of `subject`. With `skips_search`, it need not be empty.
pub async fn target(
    cluster: &Cluster,
    subject: &Subject,
    ranges: &[EncodedRange],
    skips_search: bool,
) -> Result<(), Failure> {
    not_source(cluster, Some(subject.source_cluster))?;
    ahead_of(cluster, Ts::new(subject.restored_ts), CLOCK_TOLERANCE).await?;
    let name = subject.registered_name();
    registration::refuse_imports_but(cluster, |key| imports::is_helper(key, &name)).await?;
    registration::refuse_logs(cluster, ranges).await?;
    if skips_search {
        return Ok(());
    }
    empty(cluster, ranges).await
}

/// The same of a target that is in use: only the ranges have to be empty, and a log may cover them.
pub async fn living_target(
    cluster: &Cluster,
    restored: Ts,
    ranges: &[EncodedRange],
) -> Result<(), Failure> {
    ahead_of(cluster, restored, CLOCK_TOLERANCE).await?;
    registration::refuse_imports(cluster).await?;
    empty(cluster, ranges).await
}

fn not_source(cluster: &Cluster, source_cluster: Option<u64>) -> Result<(), Failure> {
    let own = cluster.pd.cluster_id();
    if source_cluster == Some(own) {
        return Err(refused(
            Code::TargetIsSource,
            "the target is the cluster that the archive was taken from",
        )
        .at(format!("cluster {own}"))
        .action("restore into a new cluster; rewind some keys of this one with `--prefix PREFIX --at TIME`; or restore one \
         volume into it under another name: `--volume NAME --as NEW_NAME`"));
    }
    Ok(())
}

/// Refuses to import a time that the clock of the target does not pass within `max_wait`. Restores and the requests to workers all ask here.
pub(crate) async fn ahead_of(
    cluster: &Cluster,
    restored: Ts,
    max_wait: Duration,
) -> Result<(), Failure> {
    let now = wait_for_clock(|| cluster.now(), restored, max_wait).await?;
    Limit::TargetClock(now)
        .check(restored)
        .map_err(|failure| failure.effect("nothing was written"))
}

/// Refuses a target in which transactions left anything, whether a read shows it or not.
pub async fn empty(cluster: &Cluster, ranges: &[EncodedRange]) -> Result<(), Failure> {
    let client = cluster.kv();
    match client.first_leftover(ranges.to_vec()).await? {
        None => Ok(()),
        Some(leftover) => {
            let what = "the target is not empty";
            Err(refused(Code::TargetNotEmpty, what).at(describe(&leftover)))
        }
    }
}

fn describe(leftover: &Leftover) -> String {
    let what = match leftover.kind {
        LeftoverKind::Written(WriteType::Put) => "a value",
        LeftoverKind::Written(WriteType::Delete) => "a delete, which hides older records,",
        LeftoverKind::Written(WriteType::Lock | WriteType::Rollback) => {
            "a transaction marker, which can hide older records,"
        }
        LeftoverKind::Locked => "a lock",
        LeftoverKind::Unknown => "a record",
    };
    format!("{what} at the key {}", leftover.key.escape_ascii())
}

fn refused(code: Code, what: &str) -> Failure {
    Failure::new(code, what).effect("nothing was written")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_probes_a_few_running_stores_of_a_large_cluster() {
        let store = |id: u64| metapb::Store {
            id,
            last_heartbeat: if id < 3 { 1 } else { 1_000 },
            ..metapb::Store::default()
        };
        let sample = worker_sample((1..=100).map(store).collect());
        let ids: Vec<_> = sample.iter().map(|store| store.id).collect();
        assert_eq!(ids, [3, 4, 5]);
    }
}
