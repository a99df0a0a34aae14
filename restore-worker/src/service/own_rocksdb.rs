//! A RocksDB that the service owns, without PD or Raft.
//!
//! The caller defines the regions: any store, region and key is accepted. An epoch below the newest one seen of its region is stale.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use pitr_proto::errorpb;
use pitr_proto::import_sstpb::MultiIngestRequest;
use pitr_proto::kvrpcpb::Context;
use pitr_proto::metapb::{Region, RegionEpoch};

use super::destination::Destination;
use super::ingest::failed;
use crate::engine::rocks::RocksEngine;
use crate::engine::{Engine, EngineOp, ingest_into};
use crate::service::error::ImportError;
use crate::service::host::RegionError;
use crate::service::import_dir::ImportDir;
use crate::service::ingest::ingest_checked;
use crate::sst::Tables;

/// Beyond this, the epochs of the regions with the lowest IDs are forgotten.
const MAX_REGIONS: usize = 100_000;

/// A destination that syncs every write before it is acknowledged.
pub struct OwnRocksDb {
    engine: RocksEngine,
    epochs: Mutex<BTreeMap<u64, RegionEpoch>>,
}

impl OwnRocksDb {
    /// Takes over an open database.
    pub fn new(engine: RocksEngine) -> Self {
        OwnRocksDb {
            engine,
            epochs: Mutex::default(),
        }
    }
}

impl Destination for OwnRocksDb {
    fn check_region(&self, context: &Context) -> Result<Region, RegionError> {
        let region = |region_epoch| Region {
            id: context.region_id,
            region_epoch,
            peers: context.peer.into_iter().collect(),
            ..Region::default()
        };
        let sent = context.region_epoch.unwrap_or_default();
        let mut epochs = self.epochs.lock();
        if let Some(current) = epochs.get(&context.region_id) {
            if sent.version < current.version {
                return Err(Box::new(errorpb::Error {
                    message: format!(
                        "EpochNotMatch current epoch of region {} is {current:?}, but you sent {sent:?}",
                        context.region_id
                    ),
                    epoch_not_match: Some(errorpb::EpochNotMatch {
                        current_regions: vec![region(Some(*current))],
                    }),
                    ..errorpb::Error::default()
                }));
            }
        }
        epochs.insert(context.region_id, sent);
        if epochs.len() > MAX_REGIONS {
            epochs.pop_first();
        }
        Ok(region(context.region_epoch))
    }

    fn epoch_of(&self, region_id: u64) -> Option<RegionEpoch> {
        Some(
            self.epochs
                .lock()
                .get(&region_id)
                .copied()
                .unwrap_or_default(),
        )
    }

    fn sst_tables(&self) -> Tables {
        Tables::rocks()
    }

    fn write_changes(&self, context: &Context, changes: &[EngineOp]) -> Result<(), ImportError> {
        self.check_region(context).map_err(ImportError::Region)?;
        let written = self.engine.write(changes).and_then(|()| self.engine.sync());
        written.map_err(|error| ImportError::Engine(error.to_string()))
    }

    fn ingest_files(
        &self,
        dir: &ImportDir,
        request: &MultiIngestRequest,
    ) -> Result<(), RegionError> {
        ingest_checked(self, dir, request, |region, files| {
            let files: Vec<_> = files
                .iter()
                .map(|file| (file.cf, file.path.clone()))
                .collect();
            ingest_into(&self.engine, &files).map_err(|error| failed(region.id, &error))
        })
    }
}
