//! The traits of `pitr-restore-worker`.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use pitr_format::{Cf, EncodedRange};
use pitr_proto::kvrpcpb::Context;
use pitr_proto::metapb::{Region, RegionEpoch};
use pitr_restore_worker::engine::{Engine, EngineCf, EngineError, EngineOp, Pair};
use pitr_restore_worker::filter::Sink;
use pitr_restore_worker::service::{ImportHost, RegionError, Replica, WriteFailure};
use pitr_restore_worker::sst::{
    SstBuilder, SstError, SstFactory, SstFile, SstReader, SstTable, Tables,
};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};

/// Has no keys, and refuses every change.
pub struct ReadOnlyEngine;

fn read_only(action: &'static str) -> EngineError {
    EngineError {
        path: PathBuf::new(),
        action,
        message: "the engine is read-only".to_owned(),
    }
}

impl Engine for ReadOnlyEngine {
    fn write(&self, _ops: &[EngineOp]) -> Result<(), EngineError> {
        Err(read_only("write"))
    }

    fn ingest(&self, _cf: EngineCf, _files: &[PathBuf]) -> Result<(), EngineError> {
        Err(read_only("ingest"))
    }

    fn get(&self, _cf: EngineCf, _key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(None)
    }

    fn scan<'a>(
        &'a self,
        _cf: EngineCf,
        _start: &[u8],
        _end: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Pair, EngineError>> + 'a> {
        Box::new(std::iter::empty())
    }
}

/// Counts records.
pub struct CountingSink(pub u64);

impl Sink for CountingSink {
    type Error = Infallible;

    fn record(&mut self, _cf: Cf, _key: &[u8], _value: &[u8]) -> Result<(), Infallible> {
        self.0 += 1;
        Ok(())
    }

    fn reference(&mut self, _key: &[u8]) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Creates builders that write nothing.
pub struct DiscardingFactory;

impl SstFactory for DiscardingFactory {
    fn create<'a>(&'a self, _path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        Ok(Box::new(CountingBuilder(0)))
    }
}

/// Counts the bytes of keys and values.
pub struct CountingBuilder(pub u64);

impl SstBuilder for CountingBuilder {
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError> {
        self.0 += (data_key.len() + value.len()) as u64;
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<u64, SstError> {
        Ok(self.0)
    }
}

/// Reads every file as an empty table.
pub struct EmptyReader;

impl SstReader for EmptyReader {
    fn open(&self, _path: &Path, _scratch: &Path) -> Result<Box<dyn SstTable>, SstError> {
        Ok(Box::new(MemoryTable(Vec::new())))
    }
}

/// Sorted pairs in memory.
pub struct MemoryTable(pub Vec<Pair>);

impl SstTable for MemoryTable {
    fn entries(&self) -> u64 {
        self.0.len() as u64
    }

    fn scan(&self) -> Box<dyn Iterator<Item = Result<Pair, SstError>> + '_> {
        Box::new(self.0.iter().cloned().map(Ok))
    }
}

/// One region that discards its files.
pub struct DiscardingTarget;

#[async_trait]
impl Target for DiscardingTarget {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: range.clone(),
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _region: &TargetRegion, _ssts: &[SstFile]) -> Result<(), TargetError> {
        Ok(())
    }
}

/// A store with one region.
pub struct MinimalImportHost<E> {
    /// The engine of the store.
    pub engine: Arc<E>,
    /// The region that every request means.
    pub region: Region,
}

impl<E: Engine> ImportHost for MinimalImportHost<E> {
    type Engine = E;

    fn store_id(&self) -> u64 {
        1
    }

    fn engine(&self) -> Arc<E> {
        Arc::clone(&self.engine)
    }

    fn region(&self, _context: &Context) -> Result<Region, RegionError> {
        Ok(self.region.clone())
    }

    fn region_epoch(&self, _region_id: u64) -> Option<RegionEpoch> {
        self.region.region_epoch
    }

    fn tables(&self) -> Tables {
        Tables {
            writer: Arc::new(DiscardingFactory),
            reader: Arc::new(EmptyReader),
        }
    }

    fn change<R>(
        &self,
        context: &Context,
        change: impl FnOnce(&Region) -> R,
    ) -> Result<R, RegionError> {
        Ok(change(&self.region(context)?))
    }
}

/// A store with one region and no replicas.
pub struct CompleteImportHost<E>(pub MinimalImportHost<E>);

impl<E: Engine> ImportHost for CompleteImportHost<E> {
    type Engine = E;

    fn store_id(&self) -> u64 {
        1
    }

    fn engine(&self) -> Arc<E> {
        Arc::clone(&self.0.engine)
    }

    fn region(&self, _context: &Context) -> Result<Region, RegionError> {
        Ok(self.0.region.clone())
    }

    fn region_epoch(&self, _region_id: u64) -> Option<RegionEpoch> {
        self.0.region.region_epoch
    }

    fn tables(&self) -> Tables {
        Tables {
            writer: Arc::new(DiscardingFactory),
            reader: Arc::new(EmptyReader),
        }
    }

    fn change<R>(
        &self,
        context: &Context,
        change: impl FnOnce(&Region) -> R,
    ) -> Result<R, RegionError> {
        Ok(change(&self.region(context)?))
    }

    fn replicas(&self) -> Vec<Replica<E>> {
        Vec::new()
    }

    fn import_mode(&self, _import: bool) {}

    fn write(&self, context: &Context, ops: &[EngineOp]) -> Result<(), WriteFailure> {
        self.region(context).map_err(WriteFailure::Region)?;
        self.0.engine.write(ops).map_err(WriteFailure::Engine)
    }

    fn ingested(&self, _region_id: u64) {}
}
