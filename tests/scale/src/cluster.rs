//! What the simulated stores share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use pitr_proto::kvrpcpb::LockInfo;
use serde::Deserialize;
use tokio::runtime::Handle;

use crate::counts::Counts;
use crate::pd::Pd;
use crate::regions::{Region, Regions};
use crate::s3::Bucket;
use crate::status::Padding;
use crate::store::Store;
use crate::{Result, front, log, restore, s3, seats, store};

/// All ports are on the loopback address.
#[derive(Deserialize)]
pub struct Config {
    pub pd_port: u16,
    /// Of clients 1, 2, and so on.
    pub front_ports: Vec<u16>,
    /// Reserved, but closed. All fronts name it too, because an archive recognizes its cluster by a common address.
    pub identity_port: u16,
    pub storage_port: u16,
    /// The service and the status port of stores 1, 2, and so on.
    pub store_ports: Vec<(u16, u16)>,
    pub regions: u64,
    pub latency_ms: u64,
    pub flush_seconds: u64,
}

pub struct Cluster {
    pub config: Config,
    pub pd: Pd,
    pub counts: Counts,
    pub bucket: Bucket,
    pub restore: restore::State,
    pub stores: Vec<Arc<Store>>,
    pub regions: RwLock<Regions>,
    /// By the ID of the region, which has at most one.
    pub locks: Mutex<BTreeMap<u64, LockInfo>>,
    pub task: Mutex<Option<log::Task>>,
    /// Written regions of each store.
    pub write_rate: AtomicU64,
    /// The stores up to this one have a real sidecar. Zero while TiKV writes the log.
    pub real_sidecars: AtomicU64,
    /// Whether the check for an empty range finds a key.
    pub shows_key: AtomicBool,
    pub padding: Padding,
}

impl Cluster {
    /// Returns when PD has received all stores and regions. The fronts of PD run on `fronts`.
    pub async fn start(config: Config, fronts: &Handle) -> Result<Arc<Self>> {
        let store_count = config.store_ports.len() as u64;
        if store_count < 3 || config.regions == 0 || config.flush_seconds == 0 {
            return Err("a cluster needs three stores, a region and a flush interval".into());
        }
        let cluster = Arc::new(Cluster {
            pd: Pd::connect(config.pd_port).await?,
            counts: Counts::default(),
            bucket: Bucket::default(),
            restore: restore::State::default(),
            stores: (1..)
                .zip(&config.store_ports)
                .map(|(id, ports)| Arc::new(Store::new(id, *ports)))
                .collect(),
            regions: RwLock::new(Regions::new(store_count, config.regions)),
            locks: Mutex::default(),
            task: Mutex::default(),
            write_rate: AtomicU64::new(0),
            real_sidecars: AtomicU64::new(0),
            shows_key: AtomicBool::new(false),
            padding: Padding::new()?,
            config,
        });

        let mut regions: Vec<_> = cluster.regions.read().all().cloned().collect();
        regions.sort_by_key(|region| region.id);
        cluster
            .pd
            .bootstrap(cluster.stores[0].meta(), &regions[0])
            .await?;
        for id in 1..=store_count {
            store::start(&cluster, id).await?;
        }
        cluster.pd.region_heartbeats(regions).await?;

        for (client, port) in (1..).zip(&cluster.config.front_ports) {
            fronts
                .spawn(front::start(cluster.clone(), client, *port))
                .await??;
        }
        s3::start(cluster.clone()).await?;
        tokio::spawn(log::follow_task(cluster.clone()));
        tokio::spawn(seats::imitate(cluster.clone()));
        Ok(cluster)
    }

    pub fn store(&self, id: u64) -> Result<&Arc<Store>> {
        let found = self.stores.iter().find(|store| store.id == id);
        Ok(found.ok_or_else(|| format!("there is no store {id}"))?)
    }

    pub async fn delay(&self) {
        tokio::time::sleep(Duration::from_millis(self.config.latency_ms)).await;
    }

    /// Lets the peer with this index lead the regions that a store led at first.
    pub async fn move_leaders(&self, store: u64, leader: usize) -> Result<()> {
        let moved = {
            let mut regions = self.regions.write();
            let changed: Vec<_> = regions
                .all()
                .filter(|region| region.stores[0] == store && region.leader != leader)
                .map(|region| Region {
                    leader,
                    term: region.term + 1,
                    ..Region::clone(region)
                })
                .collect();
            changed
                .into_iter()
                .map(|region| regions.put(region))
                .collect()
        };
        self.pd.region_heartbeats(moved).await
    }

    /// The regions of a store that clients write to at this time. They take turns.
    pub fn written_regions(&self, store: u64, second: u64) -> Vec<Arc<Region>> {
        if let Some(regions) = self.restore.take_unlogged() {
            return regions;
        }
        let rate = self.write_rate.load(std::sync::atomic::Ordering::Relaxed) as usize;
        let regions = self.regions.read();
        let led = regions.led_by(store);
        if rate == 0 || led.is_empty() {
            return Vec::new();
        }
        led.values()
            .cycle()
            .skip(second as usize * rate % led.len())
            .take(rate.min(led.len()))
            .cloned()
            .collect()
    }
}

/// What clients write.
pub static VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);
