//! Finds the leaders that move after a sidecar has ended, and which it can no longer report.
//!
//! Only regions with a peer on its store are concerned. For a large task, the sidecar of the next store reads these from PD and notifies
//! the sidecars of their leaders. If it fails, the coordinator's requests for lagging regions and the audits find them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::regions::{LedElsewhere, StoreRegionList};
use pitr_format::EncodedRange;
use pitr_proto::logbackup::RegionIdentity;
use tokio::time::Instant;

use super::Capture;
use super::region_moves::notify_sidecars;
use super::store_regions::StoreRegions;

/// Elections take time, so the search is repeated.
const SEARCHES: u32 = 3;
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// Decides when to search, and who does it. No I/O; the time is an argument.
#[derive(Default)]
pub(super) struct EndedSidecars {
    /// The stores that have a sidecar.
    served: BTreeSet<u64>,
    /// By store: when its next search is due, and how many remain.
    searches: BTreeMap<u64, (Instant, u32)>,
}

impl EndedSidecars {
    /// Takes the stores that have a sidecar now, and returns those for which a search is due.
    pub fn due(&mut self, served: BTreeSet<u64>, now: Instant) -> Vec<u64> {
        for store in self.served.difference(&served) {
            self.searches.insert(*store, (now, SEARCHES));
        }
        self.served = served;

        let mut due = Vec::new();
        self.searches.retain(|store, (next, remaining)| {
            if now >= *next {
                due.push(*store);
                *next = now + SEARCH_INTERVAL;
                *remaining -= 1;
            }
            *remaining > 0
        });
        due
    }

    /// The store whose sidecar searches for `store`.
    pub fn successor(&self, store: u64) -> Option<u64> {
        let later = self.served.iter().find(|id| **id > store);
        later.or(self.served.first()).copied()
    }
}

/// Notifies the sidecars of the stores that lead the task's regions with a peer on `store`.
pub(super) async fn notify_leaders(
    capture: Arc<Capture>,
    source: Arc<StoreRegions>,
    ranges: Vec<EncodedRange>,
    store: u64,
) {
    let of_store = match source
        .read(StoreRegionList::new(store, ranges.into()))
        .await
    {
        Ok(list) => by_leader(list.led_elsewhere),
        Err(error) => {
            tracing::warn!(store, %error, "cannot find the new leaders of this store's regions; they will be captured later");
            return;
        }
    };
    notify_sidecars(&capture.seat, capture.cluster.pd.security(), of_store).await;
}

fn by_leader(regions: Vec<LedElsewhere>) -> BTreeMap<u64, Vec<RegionIdentity>> {
    let mut of_store: BTreeMap<u64, Vec<RegionIdentity>> = BTreeMap::new();
    for region in regions {
        of_store
            .entry(region.store_id)
            .or_default()
            .push(RegionIdentity {
                id: region.region_id,
                epoch_version: region.version,
            });
    }
    of_store
}

#[cfg(test)]
mod tests {
    use pitr_cluster::pd::Region;
    use pitr_proto::metapb;

    use super::*;

    #[test]
    fn each_ended_sidecar_causes_three_searches_by_its_successor() {
        let start = Instant::now();
        let mut ended = EndedSidecars::default();
        let mut searches = Vec::new();

        for second in 0..100 {
            let served = match second {
                0 => BTreeSet::from([1, 4, 7]),
                1..=4 => BTreeSet::from([1, 7]),
                _ => BTreeSet::from([1, 4]),
            };
            for store in ended.due(served, start + Duration::from_secs(second)) {
                searches.push((second, store, ended.successor(store).unwrap()));
            }
        }

        assert_eq!(
            searches,
            [
                (1, 4, 7),
                (5, 7, 1),
                (11, 4, 1),
                (15, 7, 1),
                (21, 4, 1),
                (25, 7, 1)
            ]
        );
    }

    #[test]
    fn only_regions_of_the_task_with_another_leader_are_reported() {
        let region = |id: u8, store_id: u64| {
            let meta = metapb::Region {
                id: id.into(),
                start_key: vec![id].into(),
                end_key: vec![id + 1].into(),
                region_epoch: Some(metapb::RegionEpoch {
                    conf_ver: 1,
                    version: 6,
                }),
                peers: vec![metapb::Peer {
                    store_id: 4,
                    ..Default::default()
                }],
                ..Default::default()
            };
            let leader = metapb::Peer {
                id: store_id,
                store_id,
                ..Default::default()
            };
            Region::new(meta, Some(leader))
        };
        let regions = [region(1, 4), region(2, 7), region(3, 0), region(9, 7)];
        let task = vec![EncodedRange::new(vec![1u8], vec![5u8])];
        let mut list = StoreRegionList::new(4, task.into());
        for region in regions {
            list.add(region);
        }

        let expected = vec![RegionIdentity {
            id: 2,
            epoch_version: 6,
        }];
        assert_eq!(
            by_leader(list.led_elsewhere),
            BTreeMap::from([(7, expected)])
        );
    }
}
