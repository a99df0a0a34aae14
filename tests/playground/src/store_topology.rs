//! The stores of the process as the own PD sees them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_proto::metapb;

use crate::config::PlaygroundConfig;
use crate::pd::topology::{Placed, Topology};
use crate::server::StoreServer;
use crate::store::{RegionMap, SplitError, Store};

/// Ids of stores that do not exist.
const GHOST_IDS: u64 = 1 << 32;

/// See the module.
pub(crate) struct StoreTopology {
    /// Any of the stores: all know all regions.
    store: Arc<Store>,
    servers: Vec<Arc<StoreServer>>,
    /// How many stores are listed and do not exist.
    ghosts: u64,
    free_space: Option<u64>,
    /// What was told last: most questions find the map unchanged.
    told: Mutex<Option<Told>>,
}

/// Regions with their leaders, and the map that they are of.
struct Told {
    of: Arc<RegionMap>,
    regions: Arc<Vec<Placed>>,
}

impl StoreTopology {
    pub(crate) fn new(
        store: Arc<Store>,
        servers: Vec<Arc<StoreServer>>,
        config: &PlaygroundConfig,
    ) -> Self {
        StoreTopology {
            store,
            servers,
            ghosts: config.ghost_stores,
            free_space: config.free_space,
            told: Mutex::default(),
        }
    }
}

impl Topology for StoreTopology {
    fn stores(&self) -> Vec<metapb::Store> {
        self.servers.iter().map(|server| server.meta()).collect()
    }

    fn ghosts(&self) -> Vec<metapb::Store> {
        let first = self.servers.first().map(|server| server.meta());
        let ghost = |n| metapb::Store {
            id: GHOST_IDS + n,
            address: format!("ghost-{n}:20160"),
            ..first.clone().unwrap_or_default()
        };
        (0..self.ghosts).map(ghost).collect()
    }

    fn free_space(&self) -> Option<u64> {
        self.free_space
    }

    fn regions(&self) -> Arc<Vec<Placed>> {
        let regions = self.store.regions();
        let mut told = self.told.lock();
        if let Some(last) = told.as_ref().filter(|last| Arc::ptr_eq(&last.of, &regions)) {
            return last.regions.clone();
        }
        let placed = |region: &Arc<metapb::Region>| Placed {
            region: metapb::Region::clone(region),
            leader: regions.leader(region.id).cloned(),
        };
        let all: Arc<Vec<Placed>> = Arc::new(regions.iter().map(placed).collect());
        *told = Some(Told {
            of: regions,
            regions: all.clone(),
        });
        all
    }

    fn scatter(&self, region_id: u64) {
        let regions = self.store.regions();
        let up = self.servers.iter().filter(|s| s.store().is_up());
        let load = |s: &&Arc<StoreServer>| regions.led_by(Some(s.store().store_id())).len();
        let (Some(idle), Some(leader)) = (up.min_by_key(load), regions.leader(region_id)) else {
            return;
        };
        let leads = regions.led_by(Some(leader.store_id)).len();
        if leads <= load(&idle) + 1 {
            return;
        }
        // A region that changed meanwhile stays where it is.
        let _ = idle
            .store()
            .transfer_leader(region_id, idle.store().store_id());
    }

    fn split(&self, keys: &[Bytes]) -> Result<Vec<u64>, String> {
        // One split per region, as PD's operators do it: the parts get one version.
        let mut wanted: BTreeMap<u64, (Arc<metapb::Region>, Vec<Bytes>)> = BTreeMap::new();
        let store = &self.store;
        let regions = store.regions();
        for key in keys {
            if let Some(region) = regions.find(key)
                && region.start_key != *key
            {
                let entry = wanted.entry(region.id);
                let (_, keys) = entry.or_insert_with(|| (region.clone(), Vec::new()));
                keys.push(key.clone());
            }
        }
        let mut new = Vec::new();
        for (id, (region, keys)) in wanted {
            let context = store.regions().context(&region);
            let parts = store.leading(id).split(Some(&context), keys);
            let parts = parts.map_err(|e| match e {
                SplitError::Refused(error) => error.message,
                other => other.to_string(),
            })?;
            new.extend(parts.iter().map(|p| p.id).filter(|part| *part != id));
        }
        Ok(new)
    }
}
