//! The regions that have a peer on a store, reduced to what a sidecar needs while they arrive.

use std::sync::Arc;

use futures::future::BoxFuture;
use pitr_format::EncodedRange;

use crate::pd::Region;

/// Adds all regions that have a peer on the list's store to an empty list, in any order.
pub type StoreRegionsFn = Arc<
    dyn Fn(StoreRegionList) -> BoxFuture<'static, Result<StoreRegionList, ListError>> + Send + Sync,
>;

/// Why PD did not return the regions of a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// The response shows that this API is missing or not allowed. All regions are listed instead.
    #[error("{0}")]
    Unsupported(String),
    /// Any other failure. PD may be overloaded, so all regions are listed only if such failures persist.
    #[error("{0}")]
    Transient(String),
}

/// A region that another store leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LedElsewhere {
    /// The region.
    pub region_id: u64,
    /// Its `epoch.version`.
    pub version: u64,
    /// The store of its leader.
    pub store_id: u64,
}

/// The regions of a task that have a peer on one store.
#[derive(Debug)]
pub struct StoreRegionList {
    /// The store.
    pub store_id: u64,
    wanted: Arc<[EncodedRange]>,
    /// Those that the store leads, and those without a leader.
    pub regions: Vec<Region>,
    /// The others, which show where its former leaders have moved.
    pub led_elsewhere: Vec<LedElsewhere>,
    /// Regions that PD sent, including those that were filtered out.
    pub received: usize,
}

impl StoreRegionList {
    /// An empty list for the regions that overlap `wanted`.
    pub fn new(store_id: u64, wanted: Arc<[EncodedRange]>) -> Self {
        StoreRegionList {
            store_id,
            wanted,
            regions: Vec::new(),
            led_elsewhere: Vec::new(),
            received: 0,
        }
    }

    /// Takes any region, and retains what is needed of it.
    pub fn add(&mut self, region: Region) {
        self.received += 1;
        let (range, peers) = (region.range(), &region.meta.peers);
        let overlaps = |part: &EncodedRange| part.intersect(&range).is_some();
        let has_peer = peers.iter().any(|peer| peer.store_id == self.store_id);
        if !has_peer || !self.wanted.iter().any(overlaps) {
            return;
        }

        let store_id = region.leader_store();
        if store_id == 0 || store_id == self.store_id {
            self.regions.push(region);
        } else {
            self.led_elsewhere.push(LedElsewhere {
                region_id: region.meta.id,
                version: region.version(),
                store_id,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::metapb;

    use super::*;

    #[test]
    fn only_wanted_regions_that_the_store_may_lead_are_retained_in_full() {
        let peer = |store_id: u64| metapb::Peer {
            id: store_id,
            store_id,
            ..Default::default()
        };
        let wanted = vec![EncodedRange::new(vec![1u8], vec![5u8])];
        let mut list = StoreRegionList::new(4, wanted.into());

        for (id, replica, leader) in [(1u8, 4, 4), (2, 4, 7), (3, 4, 0), (4, 7, 7), (9, 4, 4)] {
            let meta = metapb::Region {
                id: id.into(),
                start_key: vec![id].into(),
                end_key: vec![id + 1].into(),
                peers: vec![peer(replica)],
                ..Default::default()
            };
            list.add(Region::new(meta, Some(peer(leader))));
        }

        let ids: Vec<_> = list.regions.iter().map(|region| region.meta.id).collect();
        assert_eq!((ids, list.received), (vec![1, 3], 5));
        let moved = LedElsewhere {
            region_id: 2,
            version: 0,
            store_id: 7,
        };
        assert_eq!(list.led_elsewhere, [moved]);
    }
}
