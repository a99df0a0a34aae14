//! The regions, and who leads them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use pitr_format::EncodedKey;
use pitr_format::key::first_user_key;
use pitr_proto::{errorpb, metapb};

/// Above the IDs of the stores, and those that PD allocates in a run.
const FIRST_ID: u64 = 1 << 24;
/// A region and its three peers.
const IDS_PER_REGION: u64 = 4;

#[derive(Clone)]
pub struct Region {
    pub id: u64,
    pub start: Bytes,
    pub end: Bytes,
    pub version: u64,
    pub term: u64,
    pub stores: [u64; 3],
    /// An index into `stores`.
    pub leader: usize,
}

impl Region {
    fn peer(&self, index: usize) -> metapb::Peer {
        metapb::Peer {
            id: self.id + 1 + index as u64,
            store_id: self.stores[index],
            ..Default::default()
        }
    }

    pub fn leader_peer(&self) -> metapb::Peer {
        self.peer(self.leader)
    }

    pub fn meta(&self) -> metapb::Region {
        metapb::Region {
            id: self.id,
            start_key: self.start.clone(),
            end_key: self.end.clone(),
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: 3,
                version: self.version,
            }),
            peers: (0..3).map(|index| self.peer(index)).collect(),
            ..Default::default()
        }
    }

    /// Its bounds as keys of clients.
    pub fn user_range(&self) -> (Bytes, Bytes) {
        (
            first_user_key(&self.start).into(),
            first_user_key(&self.end).into(),
        )
    }

    /// A key of a client in the region.
    pub fn key(&self) -> Bytes {
        [&first_user_key(&self.start)[..], b"key"].concat().into()
    }
}

pub struct Regions {
    by_id: HashMap<u64, Arc<Region>>,
    /// For each store, by start key.
    led: Vec<BTreeMap<Bytes, Arc<Region>>>,
}

/// The start of a region: a row of a table, so that keys have their usual length.
fn bound(index: u64, count: u64) -> Bytes {
    if index == 0 || index == count {
        return Bytes::new();
    }
    let row = (1 << 63) | (index << 20);
    EncodedKey::encode(&[&b"t\x80\0\0\0\0\0\0\x64_r"[..], &row.to_be_bytes()].concat()).into_bytes()
}

impl Regions {
    /// Store 1 leads the first region. The other leaders are scattered.
    pub fn new(stores: u64, count: u64) -> Self {
        let mut regions = Regions {
            by_id: HashMap::new(),
            led: vec![BTreeMap::new(); stores as usize],
        };
        for index in 0..count {
            let hash = index.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
            let first = (hash * stores) >> 32;
            let distance = 1 + hash % (stores - 2);
            regions.put(Region {
                id: FIRST_ID + IDS_PER_REGION * index,
                start: bound(index, count),
                end: bound(index + 1, count),
                version: 2,
                term: 6,
                stores: [0, distance, distance + 1].map(|offset| 1 + (first + offset) % stores),
                leader: 0,
            });
        }
        regions
    }

    pub fn put(&mut self, region: Region) -> Arc<Region> {
        let region = Arc::new(region);
        if let Some(old) = self.by_id.insert(region.id, region.clone()) {
            self.led[old.stores[old.leader] as usize - 1].remove(&old.start);
        }
        self.led[region.stores[region.leader] as usize - 1]
            .insert(region.start.clone(), region.clone());
        region
    }

    pub fn get(&self, id: u64) -> Option<&Arc<Region>> {
        self.by_id.get(&id)
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Region>> {
        self.by_id.values()
    }

    pub fn led_by(&self, store: u64) -> &BTreeMap<Bytes, Arc<Region>> {
        &self.led[store as usize - 1]
    }

    /// The region of a request, if the store leads it at this version.
    pub fn check(
        &self,
        store: u64,
        region_id: u64,
        version: u64,
    ) -> Result<Arc<Region>, Box<errorpb::Error>> {
        let mut error = errorpb::Error::default();
        match self.get(region_id) {
            None => error.region_not_found = Some(errorpb::RegionNotFound { region_id }),
            Some(region) if region.stores[region.leader] != store => {
                error.not_leader = Some(errorpb::NotLeader {
                    region_id,
                    leader: Some(region.leader_peer()),
                });
            }
            Some(region) if region.version != version => {
                error.epoch_not_match = Some(errorpb::EpochNotMatch {
                    current_regions: vec![region.meta()],
                });
            }
            Some(region) => return Ok(region.clone()),
        }
        Err(Box::new(error))
    }

    /// Returns the parts in key order. The last one keeps the ID and its stores; the others are spread evenly at once.
    pub fn split(&mut self, region: &Region, bounds: &[Bytes]) -> Vec<Arc<Region>> {
        let mut rest = region.clone();
        rest.version += bounds.len() as u64;

        let mut left = Vec::new();
        for bound in bounds {
            let index = (self.by_id.len() + left.len()) as u64;
            left.push(Region {
                id: FIRST_ID + IDS_PER_REGION * index,
                stores: [0, 1, 2].map(|offset| 1 + (index + offset) % self.led.len() as u64),
                leader: 0,
                end: bound.clone(),
                ..rest.clone()
            });
            rest.start = bound.clone();
        }

        // First, because it removes the old start key from the index.
        let last = self.put(rest);
        left.into_iter()
            .map(|part| self.put(part))
            .chain([last])
            .collect()
    }
}
