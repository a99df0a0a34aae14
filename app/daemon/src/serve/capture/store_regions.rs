//! Reads the regions that have a peer on a store from PD's HTTP API. Its gRPC calls have no such filter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use pitr_cluster::pd::Region;
use pitr_cluster::regions::StoreRegionsFn;
use pitr_foundation::cluster::{Cluster, pages};
use pitr_proto::metapb;
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::Capture;

/// All sidecars start a task at once, and PD builds each answer in memory. So each waits this long for every store with a smaller ID.
const START_DELAY_PER_STORE: Duration = Duration::from_millis(100);

/// The source for the trackers of one task.
pub(super) struct StoreRegions {
    cluster: Cluster,
    not_before: Instant,
    /// Held during a request, so that only one answer is in memory.
    running: Mutex<()>,
    is_task_large: AtomicBool,
}

impl StoreRegions {
    pub fn new(capture: &Capture) -> Arc<Self> {
        let stores = capture.seat.stores();
        let earlier = stores
            .iter()
            .filter(|store| store.store_id < capture.store.id)
            .count();

        Arc::new(StoreRegions {
            cluster: capture.cluster.clone(),
            not_before: Instant::now() + START_DELAY_PER_STORE * earlier as u32,
            running: Mutex::new(()),
            is_task_large: AtomicBool::new(false),
        })
    }

    pub fn for_tracker(self: &Arc<Self>) -> StoreRegionsFn {
        let shared = self.clone();
        Arc::new(move |store_id: u64| {
            shared.is_task_large.store(true, Ordering::Relaxed);
            let source = shared.clone();
            async move { source.read(store_id).await }.boxed()
        })
    }

    /// Whether a tracker has asked for regions, which it does only for a large task.
    pub fn is_task_large(&self) -> bool {
        self.is_task_large.load(Ordering::Relaxed)
    }

    pub async fn read(&self, store_id: u64) -> Result<Vec<Region>, String> {
        sleep_until(self.not_before).await;
        let _running = self.running.lock().await;

        let path = format!("/pd/api/v1/regions/store/{store_id}");
        let failed = |why: String| format!("cannot read {path} from PD: {why}");
        let page = pages::region_list(&self.cluster, &path)
            .await
            .map_err(failed)?;

        spawn_blocking(move || parse(&page))
            .await
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(failed)
    }
}

#[derive(Deserialize)]
struct RegionList<'a> {
    #[serde(borrow)]
    regions: Vec<RegionEntry<'a>>,
}

/// The keys have no default: an empty one would extend the region to the end of the key space.
#[derive(Deserialize)]
struct RegionEntry<'a> {
    id: u64,
    start_key: &'a str,
    end_key: &'a str,
    epoch: EpochEntry,
    peers: Vec<PeerEntry>,
    /// PD sends a peer without an ID if it knows no leader.
    leader: Option<PeerEntry>,
}

/// PD omits numbers that are zero.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EpochEntry {
    conf_ver: u64,
    version: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PeerEntry {
    id: u64,
    store_id: u64,
    role: i32,
    is_witness: bool,
}

impl PeerEntry {
    fn into_peer(self) -> metapb::Peer {
        metapb::Peer {
            id: self.id,
            store_id: self.store_id,
            role: self.role,
            is_witness: self.is_witness,
        }
    }
}

impl RegionEntry<'_> {
    fn into_region(self) -> Result<Region, String> {
        let id = self.id;
        let decode = |key: &str| {
            hex::decode(key).map_err(|error| format!("region {id} has an invalid key: {error}"))
        };

        let meta = metapb::Region {
            id,
            start_key: decode(self.start_key)?.into(),
            end_key: decode(self.end_key)?.into(),
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: self.epoch.conf_ver,
                version: self.epoch.version,
            }),
            peers: self.peers.into_iter().map(PeerEntry::into_peer).collect(),
            ..Default::default()
        };
        Ok(Region::new(meta, self.leader.map(PeerEntry::into_peer)))
    }
}

fn parse(page: &[u8]) -> Result<Vec<Region>, String> {
    let list: RegionList<'_> = serde_json::from_slice(page)
        .map_err(|error| format!("the response is not a list of regions: {error}"))?;
    list.regions
        .into_iter()
        .map(RegionEntry::into_region)
        .collect()
}

#[cfg(test)]
mod tests {
    use pitr_format::EncodedRange;

    use super::*;

    const PAGE: &str = r#"{"count":2,"regions":[
        {"id":4,"start_key":"","end_key":"6D00000000000000F8","epoch":{"conf_ver":5,"version":2},
         "peers":[{"role_name":"Voter","id":5,"store_id":1},{"role_name":"Learner","is_learner":true,"id":6,"store_id":2,"role":1}],
         "leader":{"role_name":"Voter","id":5,"store_id":1},"cpu_usage":0,"approximate_size":1},
        {"id":7,"start_key":"6D00000000000000F8","end_key":"","epoch":{"version":2},
         "peers":[{"role_name":"Voter","id":8,"store_id":1}],"leader":{"role_name":""}}]}"#;

    #[test]
    fn a_list_has_the_bounds_epochs_and_leaders_of_its_regions() {
        let regions = parse(PAGE.as_bytes()).unwrap();
        let middle = b"m\0\0\0\0\0\0\0\xF8".to_vec();

        assert_eq!(regions[0].range(), EncodedRange::new("", middle.clone()));
        assert_eq!(regions[0].meta.region_epoch.unwrap().conf_ver, 5);
        assert_eq!((regions[0].version(), regions[0].leader_store()), (2, 1));
        assert_eq!(regions[0].meta.peers[1].role, 1);
        assert_eq!(regions[1].range(), EncodedRange::new(middle, ""));
        assert_eq!(regions[1].leader, None);
    }

    #[test]
    fn an_incomplete_list_is_an_error() {
        for page in [
            "{}",
            &PAGE[..PAGE.len() - 1],
            PAGE.replace("6D00000000000000F8", "?").as_str(),
            PAGE.replace("end_key", "end").as_str(),
            PAGE.replace("epoch", "other").as_str(),
        ] {
            assert!(parse(page.as_bytes()).is_err(), "{page}");
        }
    }
}
