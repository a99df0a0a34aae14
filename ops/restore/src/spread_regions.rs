//! Divides the regions of a target where the partitions of a restore begin, and spreads them over the stores, so that all of them
//! share the work. Otherwise everything would go into one region: a store in import mode does not look at the size of its regions.
//!
//! All of it is best effort: without it the restore is only slower.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_cluster::net::status_address;
use pitr_failure::Failure;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_notation::plural::counted;
use pitr_notation::size::parse_size;
use pitr_proto::metapb::Region;
use pitr_tikv::cluster::{Cluster, pages};
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use super::balance;

/// Regions in one request to PD.
const SCATTERED_AT_ONCE: usize = 128;
/// Regions that are asked about at a time.
const ASKED_AT_ONCE: usize = 32;
/// How long PD may take to move the first replicas, and how much longer for each region.
const MOVE_WITHIN: Duration = Duration::from_secs(60);
const MOVE_REGION_WITHIN: Duration = Duration::from_millis(200);
const MOVES_CHECKED_EVERY: Duration = Duration::from_millis(500);
/// Stores that are asked for their region size. Behind a firewall, each of them costs a timeout.
const STORES_ASKED_FOR_SIZE: usize = 5;

/// Divides and spreads the regions of one restore: once for all partitions, and again within each large one.
pub(super) struct Spreader<'a> {
    cluster: &'a Cluster,
    /// Listed once instead of once per partition.
    stores: OnceCell<Vec<u64>>,
}

impl<'a> Spreader<'a> {
    pub fn new(cluster: &'a Cluster) -> Self {
        Spreader {
            cluster,
            stores: OnceCell::new(),
        }
    }

    /// Makes regions begin at these encoded keys, and waits until they have all their replicas. The leaders of all regions in
    /// `even_ranges` are spread evenly. Only regions inside of `ranges` are moved, if there are any.
    pub async fn prepare(
        &self,
        starts: &[Bytes],
        ranges: &[EncodedRange],
        even_ranges: &[EncodedRange],
    ) {
        if let Err(failure) = self.spread(starts, ranges, even_ranges).await {
            tracing::warn!(
                reason = failure.one_line(),
                "the regions of the target are not spread over its stores: the restore takes longer"
            );
        }
    }

    async fn spread(
        &self,
        starts: &[Bytes],
        ranges: &[EncodedRange],
        even_ranges: &[EncodedRange],
    ) -> Result<(), Failure> {
        let cluster = self.cluster;
        let keys = starts.iter().filter_map(|start| {
            let key = EncodedKey::from_encoded(start.clone()).decode().ok()?;
            (!key.is_empty()).then(|| Bytes::from(key))
        });
        let keys: Vec<_> = keys.collect();
        let made = cluster.kv().split(&keys).await?;
        let regions = movable(&made, ranges);
        let stores = self.stores.get_or_try_init(|| list_stores(cluster)).await?;
        if regions.is_empty() || stores.len() < 2 {
            return Ok(());
        }
        let (began, count) = (Instant::now(), regions.len());
        let limit = MOVE_WITHIN + MOVE_REGION_WITHIN * u32::try_from(count).unwrap_or(u32::MAX);
        for regions in regions.chunks(SCATTERED_AT_ONCE) {
            // The stores of a new cluster are still getting their replicas.
            while !cluster.pd.scatter(regions).await? && began.elapsed() < limit {
                sleep(MOVES_CHECKED_EVERY).await;
            }
        }
        wait_until_placed(cluster, regions, began + limit).await;
        let moving = balance::replicas(cluster, starts, even_ranges, stores).await?;
        wait_until_placed(cluster, moving, began + limit).await;
        let moving = balance::leaders(cluster, even_ranges).await?;
        wait_until_placed(cluster, moving, began + limit).await;
        tracing::info!(
            regions = count,
            seconds = began.elapsed().as_secs(),
            "the regions of the target are spread"
        );
        Ok(())
    }
}

async fn list_stores(cluster: &Cluster) -> Result<Vec<u64>, Failure> {
    let stores = cluster.tikv_stores().await?;
    Ok(stores.iter().map(|store| store.id).collect())
}

/// The ids of the regions inside of `ranges`. A region that reaches beyond them may hold live data.
fn movable(regions: &[Region], ranges: &[EncodedRange]) -> Vec<u64> {
    let is_inside = |region: &&Region| {
        let keys = EncodedRange::new(region.start_key.clone(), region.end_key.clone());
        let covers = |range: &EncodedRange| range.intersect(&keys).as_ref() == Some(&keys);
        ranges.is_empty() || ranges.iter().any(covers)
    };
    regions.iter().filter(is_inside).map(|it| it.id).collect()
}

/// Waits until PD moves no replica and no leader of these regions.
async fn wait_until_placed(cluster: &Cluster, regions: Vec<u64>, until: Instant) {
    let is_moving = |region: u64| async move { cluster.pd.is_moving(region).await.unwrap_or(true) };
    let unconfirmed = poll_moves(regions, until, is_moving).await;
    if unconfirmed > 0 {
        tracing::warn!(
            "PD may still be moving replicas of {}",
            counted(unconfirmed, "region")
        );
    }
}

/// Polls a few regions at a time, so that the rate of requests does not grow with the number of regions that wait for their move.
/// Returns how many were not seen at rest by `until`.
async fn poll_moves<Answer: Future<Output = bool>>(
    regions: Vec<u64>,
    until: Instant,
    is_moving: impl Fn(u64) -> Answer,
) -> usize {
    let is_moving = &is_moving;
    let wait = |region: u64| async move {
        while Instant::now() <= until {
            if !is_moving(region).await {
                return true;
            }
            sleep(MOVES_CHECKED_EVERY).await;
        }
        false
    };

    let waits = stream::iter(regions).map(wait);
    let are_placed: Vec<bool> = waits.buffer_unordered(ASKED_AT_ONCE).collect().await;
    are_placed.iter().filter(|is_placed| !**is_placed).count()
}

/// The size at which the stores divide a region; `None` if none of the first ones says.
pub(super) async fn region_bytes(cluster: &Cluster) -> Option<u64> {
    let stores = cluster.tikv_stores().await.ok()?;
    for store in stores.into_iter().take(STORES_ASKED_FOR_SIZE) {
        match pages::get(
            cluster.pd.security(),
            &status_address(&store).await,
            "/config",
        )
        .await
        {
            Ok(page) => {
                let config: Value = serde_json::from_slice(&page).ok()?;
                let size = config.pointer("/coprocessor/region-split-size")?;
                return parse_size(size.as_str()?).filter(|bytes| *bytes > 0);
            }
            Err(error) => {
                tracing::debug!(store = store.id, error, "its configuration is not known")
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_for_moves_costs_few_requests_per_region() {
        const REGIONS: u64 = 4096;
        let (began, requests) = (Instant::now(), Cell::new(0));
        // PD completes 100 moves a second, the last region first.
        let is_moving = |region: u64| {
            requests.set(requests.get() + 1);
            ready(began.elapsed() < Duration::from_millis(10 * (REGIONS - region)))
        };

        let until = began + Duration::from_secs(60);
        let unconfirmed = poll_moves((0..REGIONS).collect(), until, is_moving).await;

        assert_eq!(unconfirmed, 0);
        assert!(began.elapsed() >= Duration::from_millis(10 * REGIONS));
        assert!(requests.get() < 2 * REGIONS, "{}", requests.get());
    }

    #[tokio::test(start_paused = true)]
    async fn a_move_that_never_ends_is_given_up() {
        let until = Instant::now() + Duration::from_secs(60);
        let is_moving = |region: u64| ready(region == 7);
        assert_eq!(poll_moves((0..100).collect(), until, is_moving).await, 1);
    }

    #[test]
    fn sizes_are_read_as_tikv_prints_them() {
        for (text, bytes) in [
            ("96MiB", 96 << 20),
            ("1GiB", 1 << 30),
            ("1.5KiB", 1536),
            ("7B", 7),
        ] {
            assert_eq!(parse_size(text), Some(bytes));
        }
        assert_eq!(parse_size("96"), None);
    }

    #[test]
    fn the_neighbors_of_a_restored_range_are_not_moved() {
        let region = |(id, start, end): (u64, &'static str, &'static str)| Region {
            id,
            start_key: start.into(),
            end_key: end.into(),
            ..Region::default()
        };
        let regions = [(1, "", "b"), (2, "b", "c"), (3, "c", "d"), (4, "d", "")].map(region);
        assert_eq!(movable(&regions, &[EncodedRange::new("b", "d")]), [2, 3]);
        assert_eq!(movable(&regions, &[]), [1, 2, 3, 4]);
    }
}
