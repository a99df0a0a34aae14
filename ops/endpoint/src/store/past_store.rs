//! The store of a view. Its regions are fixed, and only its owner writes to the engine, so reads need no lock.

use std::path::Path;

use pitr_format::Ts;
use pitr_format::write_cf::WriteType;
use pitr_proto::kvrpcpb::{Context, ResolveLockRequest, ResolveLockResponse};
use pitr_proto::metapb::Region;
use pitr_restore_worker::engine::EngineError;
use pitr_restore_worker::engine::rocks::RocksEngine;

use super::answer::answer;
use super::context::check_context;
use super::error::{KvError, TxnError};
use super::region::{RegionMap, RegionMapError};
use super::snapshot::Snapshot;
use super::view::{TxnRecord, View, ViewSource};

/// Why the store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The regions do not partition the key space.
    #[error(transparent)]
    Regions(#[from] RegionMapError),
}

/// A read-only store that leads all regions.
pub struct PastStore {
    id: u64,
    engine: RocksEngine,
    regions: RegionMap,
}

impl PastStore {
    /// Opens store `id` in a directory.
    pub fn open(dir: &Path, id: u64, regions: Vec<Region>) -> Result<Self, OpenError> {
        let regions = RegionMap::new(regions)?;
        Ok(PastStore {
            id,
            engine: RocksEngine::open(dir)?,
            regions: regions.with_leaders(regions.iter().map(|region| (region.id, Some(id)))),
        })
    }

    /// The engine, into which the owner restores the data.
    pub fn engine(&self) -> &RocksEngine {
        &self.engine
    }

    /// The regions.
    pub fn regions(&self) -> &RegionMap {
        &self.regions
    }
}

impl ViewSource for PastStore {
    fn read_view(&self, context: Option<&Context>, _: Ts) -> Result<View<'_>, KvError> {
        Ok(View {
            region: check_context(&self.regions, self.id, context)?,
            snapshot: Snapshot::of(&self.engine),
        })
    }
}

/// `KvResolveLock` in a store without locks. It changes nothing, and fails if the request contradicts the records of a key.
pub(super) fn resolve_lock(store: &dyn ViewSource, req: ResolveLockRequest) -> ResolveLockResponse {
    let result = store
        .read_view(req.context.as_ref(), Ts::ZERO)
        .and_then(|view| Ok(check_resolved(&view, req)?));
    answer(result, |()| ResolveLockResponse::default())
}

fn check_resolved(view: &View<'_>, req: ResolveLockRequest) -> Result<(), TxnError> {
    let (start_ts, commit_ts) = (Ts::new(req.start_version), Ts::new(req.commit_version));
    let is_commit = !commit_ts.is_zero();
    for key in req.keys {
        if start_ts.is_zero() {
            return Err(TxnError::InvalidRequest(
                "keys of no transaction are resolved",
            ));
        }
        let encoded = view.key(&key)?;
        if is_commit && commit_ts <= start_ts {
            return Err(TxnError::InvalidTxnTso {
                start_ts,
                commit_ts,
            });
        }
        let committed = match view.txn_record(&encoded, start_ts)? {
            TxnRecord::Own { commit_ts, write } if write.kind != WriteType::Rollback => {
                Some(commit_ts)
            }
            _ => None,
        };
        match committed {
            Some(commit_ts) if !is_commit => {
                return Err(TxnError::Committed {
                    start_ts,
                    commit_ts,
                    key,
                });
            }
            None if is_commit => {
                return Err(TxnError::TxnLockNotFound {
                    start_ts,
                    commit_ts,
                    key,
                });
            }
            _ => {}
        }
    }
    Ok(())
}
