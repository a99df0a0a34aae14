//! Stores that write their parts of one log, as their sidecars would, without a clock.

use std::sync::Arc;

use bytes::Bytes;
use pitr_format::{EncodedKey, EncodedRange, RecordBatch, Ts};
use pitr_observer::{
    Env, Flusher, FlusherConfig, Generation, RegionMeta, ShardCore, SourceEvent, SubId, TaskRanges,
};
use pitr_storage::SharedStorage;
use prometheus::Registry;

use crate::Result;

/// Stores of the cluster.
pub const STORES: u64 = 3;
/// Regions of each of them.
pub const REGIONS: u64 = 30;

/// One store.
pub struct LogStore {
    core: ShardCore,
    flusher: Flusher,
    first_region: u64,
    /// Subscriptions, by region.
    subs: Vec<SubId>,
    next_sub: SubId,
    /// Flushes since it started.
    generations: u64,
    step: u64,
    flushes_between_moves: u64,
}

/// The first user key of a region.
pub fn region_start(id: u64) -> [u8; 8] {
    id.to_be_bytes()
}

impl LogStore {
    /// The store with this number, from 0. It flushes once in `step`, and after some flushes one of its regions goes elsewhere and comes
    /// back.
    pub async fn start(
        storage: &SharedStorage,
        number: u64,
        step: u64,
        flushes_between_moves: u64,
    ) -> Result<Self> {
        Self::resume(storage, number, step, flushes_between_moves, 1).await
    }

    /// The same store after a restart: it continues with the flush that has the number `next_flush`.
    pub async fn resume(
        storage: &SharedStorage,
        number: u64,
        step: u64,
        flushes_between_moves: u64,
        next_flush: u64,
    ) -> Result<Self> {
        let env = Env::with_registry(&Registry::new(), 1 << 30)?;
        let ranges = Arc::new(TaskRanges::new([EncodedRange::ALL]));
        let config = FlusherConfig::new(number + 1);
        let mut store = LogStore {
            core: ShardCore::new(ranges, 1 << 20, env.clone()),
            flusher: Flusher::open(storage.clone(), config, &env).await?,
            first_region: number * REGIONS,
            subs: vec![0; REGIONS as usize],
            next_sub: 1,
            generations: 0,
            step,
            flushes_between_moves,
        };
        (0..REGIONS as usize)
            .for_each(|region| store.subscribe(region, Ts::new(next_flush * step)));
        Ok(store)
    }

    fn subscribe(&mut self, region: usize, checkpoint_ts: Ts) {
        let id = self.first_region + region as u64;
        let bound = |id: u64| match id {
            0 => Bytes::new(),
            id if id == STORES * REGIONS => Bytes::new(),
            id => EncodedKey::encode(&region_start(id)).into_bytes(),
        };
        let sub = self.next_sub;
        self.next_sub += 1;
        self.subs[region] = sub;
        self.core.apply(SourceEvent::Started {
            sub,
            region: RegionMeta {
                id: id + 1,
                conf_ver: 1,
                version: 1,
                range: EncodedRange::new(bound(id), bound(id + 1)),
            },
            checkpoint_ts,
        });
    }

    /// Flushes for the `number`th time, from 1, what these regions of the store have written, by position.
    pub async fn flush(&mut self, number: u64, written: Vec<(usize, RecordBatch)>) -> Result<()> {
        let ts = Ts::new((number + 1) * self.step);
        if number.is_multiple_of(self.flushes_between_moves) {
            let region = (number / self.flushes_between_moves % REGIONS) as usize;
            let sub = self.subs[region];
            self.core.apply(SourceEvent::Ended { sub });
            self.subscribe(region, Ts::new(number * self.step));
        }
        for (region, records) in written {
            let sub = self.subs[region];
            self.core.apply(SourceEvent::Batch { sub, records });
        }
        for sub in self.subs.clone() {
            self.core.apply(SourceEvent::Resolved { sub, ts });
        }
        self.generations += 1;
        let mut generation = Generation::assemble(self.generations, vec![self.core.seal()])?;
        self.flusher.flush(&mut generation, ts.next()).await?;
        Ok(())
    }
}
