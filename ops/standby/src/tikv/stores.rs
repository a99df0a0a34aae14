//! What the stores of a standby report about themselves.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use pitr_cluster::net::status_address;
use pitr_cluster::pd::{Region, RegionListing};
use pitr_coordinator::own_log::{PROCESS_START, sum_of};
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_notation::size;
use pitr_proto::metapb::{PeerRole, Store};
use pitr_tikv::cluster::{Cluster, pages, reachability};
use tokio::time::timeout;

use crate::cluster::{Counters, Health};

const REQUESTS: &str = "tikv_grpc_msg_duration_seconds_count";
/// Stores that are asked at the same time.
const CONCURRENCY: usize = 16;
/// A store that hangs must not delay a failover for long.
const PAGE_TIMEOUT: Duration = Duration::from_secs(4);
/// The default of `storage.reserve-space`.
const DEFAULT_RESERVE: u64 = 5 << 30;

pub(super) async fn counters(
    cluster: &Cluster,
) -> Result<BTreeMap<u64, Result<Counters, String>>, Failure> {
    let read = |store: Store| async move { (store.id, counters_of(cluster, &store).await) };
    Ok(stream::iter(cluster.tikv_stores().await?)
        .map(read)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await)
}

/// Makes the metrics of a store include its latest requests.
pub(super) async fn publish(cluster: &Cluster, store: &Store) -> Result<(), String> {
    let publishing = cluster.counter_publishers.publish(&store.address);
    timeout(PAGE_TIMEOUT, publishing)
        .await
        .unwrap_or_else(|_| Err(format!("no response within {PAGE_TIMEOUT:?}")))
        .map_err(|why| format!("the counters may be outdated ({why})"))
}

/// Returns the metrics of a store. Its counters are complete only after [`publish`].
pub(super) async fn metrics_of(
    cluster: &Cluster,
    store: &Store,
) -> Result<impl Deref<Target = [u8]>, String> {
    let address = status_address(store).await;
    timeout(
        PAGE_TIMEOUT,
        pages::store_metrics(cluster.pd.security(), &address),
    )
    .await
    .map_err(|_| format!("no response within {PAGE_TIMEOUT:?}"))?
}

async fn counters_of(cluster: &Cluster, store: &Store) -> Result<Counters, String> {
    let published = publish(cluster, store).await;
    let page = metrics_of(cluster, store).await?;
    parse_counters(&page, published)
}

fn parse_counters(page: &[u8], published: Result<(), String>) -> Result<Counters, String> {
    let text = String::from_utf8_lossy(page);
    let requests = |kind| sum_of(&text, REQUESTS, &format!("\"{kind}\""));
    let counters = Counters {
        started: sum_of(&text, PROCESS_START, ""),
        prewrites: requests("kv_prewrite"),
        range_deletes: requests("kv_delete_range") + requests("unsafe_destroy_range"),
    };

    // Outdated counters can show a range delete, but they cannot rule one out.
    if counters.range_deletes == 0 {
        published?;
    }
    Ok(counters)
}

pub(super) async fn health(cluster: &Cluster) -> Result<Health, Failure> {
    let stores = cluster.tikv_stores().await?;
    let unreachable = &reachability::find_unreachable(&stores).await;
    let examine = |store: Store| async move {
        let problem = match unreachable.get(&store.id) {
            Some(why) => Some(format!("is down ({why})")),
            None => lack_of_space(cluster, &store).await?,
        };
        Ok::<_, Failure>(problem.map(|problem| {
            (
                store.id,
                format!("store {} at {} {problem}", store.id, store.address),
            )
        }))
    };
    let found: Vec<_> = stream::iter(stores)
        .map(examine)
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await?;
    let impaired: BTreeMap<_, _> = found.into_iter().flatten().collect();
    if impaired.is_empty() {
        return Ok(Health::default());
    }
    let lacks_majority = |region: &&Region| {
        let voters = region
            .meta
            .peers
            .iter()
            .filter(|peer| peer.role() != PeerRole::Learner);
        2 * voters
            .clone()
            .filter(|peer| impaired.contains_key(&peer.store_id))
            .count()
            >= voters.count()
    };

    let mut listing = RegionListing::new([EncodedRange::ALL]);
    let mut unwritable_regions = 0;
    while let Some(page) = listing.next_page(&cluster.pd).await? {
        unwritable_regions += page.regions.iter().filter(lacks_majority).count();
    }

    Ok(Health {
        unwritable_regions,
        impaired: impaired.into_values().collect(),
    })
}

/// TiKV rejects transactions once only its reserve is free, but still takes the writes of a follower.
async fn lack_of_space(cluster: &Cluster, store: &Store) -> Result<Option<String>, Failure> {
    let stats = cluster.pd.store_stats(store.id).await?;
    if stats.capacity == 0 {
        return Ok(None);
    }
    let reserve = match configured_reserve(cluster, store)
        .await
        .unwrap_or(DEFAULT_RESERVE)
    {
        0 => 0,
        configured => configured.max(stats.capacity / 20),
    };
    Ok((stats.available <= reserve).then(|| {
        format!(
            "is almost full ({} free, and TiKV reserves {})",
            size::bytes(stats.available),
            size::bytes(reserve)
        )
    }))
}

async fn configured_reserve(cluster: &Cluster, store: &Store) -> Option<u64> {
    let address = status_address(store).await;
    let page = timeout(
        PAGE_TIMEOUT,
        pages::get(cluster.pd.security(), &address, "/config"),
    )
    .await
    .ok()?
    .ok()?;
    let config: serde_json::Value = serde_json::from_slice(&page).ok()?;
    size::parse_size(config["storage"]["reserve-space"].as_str()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_counters_can_show_a_range_delete_but_not_rule_it_out() {
        let range_deletes = |count: u64, published: Result<(), String>| {
            let page = format!("{REQUESTS}{{type=\"kv_delete_range\"}} {count}\n");
            parse_counters(page.as_bytes(), published).map(|counters| counters.range_deletes)
        };
        let outdated = || "outdated".to_owned();

        assert_eq!(range_deletes(0, Ok(())), Ok(0));
        assert_eq!(range_deletes(0, Err(outdated())), Err(outdated()));
        assert_eq!(range_deletes(1, Err(outdated())), Ok(1));
    }
}
