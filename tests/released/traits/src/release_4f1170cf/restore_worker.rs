//! The traits of `pitr-restore-worker`.

use std::sync::Arc;
use std::time::Duration;

use pitr_proto::backup::StorageBackend;
use pitr_proto::import_sstpb::MultiIngestRequest;
use pitr_proto::kvrpcpb::Context;
use pitr_proto::metapb::{Region, RegionEpoch};
use pitr_restore_worker::engine::EngineOp;
use pitr_restore_worker::pitr_encryption::{Keys, MasterKey};
use pitr_restore_worker::service::destination::Destination;
use pitr_restore_worker::service::policy::{ImportPolicy, Transfer};
use pitr_restore_worker::service::{
    ImportDir, ImportError, ImportHost, RegionError, Replica, WriteFailure,
};
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;
use pitr_storage::cloud::CloudAccess;

/// Forwards the required methods.
pub struct MinimalDestination(pub Box<dyn Destination>);

impl Destination for MinimalDestination {
    fn check_region(&self, context: &Context) -> Result<Region, RegionError> {
        self.0.check_region(context)
    }

    fn epoch_of(&self, region_id: u64) -> Option<RegionEpoch> {
        self.0.epoch_of(region_id)
    }

    fn sst_tables(&self) -> Tables {
        self.0.sst_tables()
    }

    fn write_changes(&self, context: &Context, changes: &[EngineOp]) -> Result<(), ImportError> {
        self.0.write_changes(context, changes)
    }

    fn ingest_files(
        &self,
        dir: &ImportDir,
        request: &MultiIngestRequest,
    ) -> Result<(), RegionError> {
        self.0.ingest_files(dir, request)
    }
}

/// Forwards all methods.
pub struct CompleteDestination(pub Box<dyn Destination>);

impl Destination for CompleteDestination {
    fn check_region(&self, context: &Context) -> Result<Region, RegionError> {
        self.0.check_region(context)
    }

    fn epoch_of(&self, region_id: u64) -> Option<RegionEpoch> {
        self.0.epoch_of(region_id)
    }

    fn sst_tables(&self) -> Tables {
        self.0.sst_tables()
    }

    fn needs_rewritten_files(&self) -> bool {
        self.0.needs_rewritten_files()
    }

    fn write_changes(&self, context: &Context, changes: &[EngineOp]) -> Result<(), ImportError> {
        self.0.write_changes(context, changes)
    }

    fn ingest_files(
        &self,
        dir: &ImportDir,
        request: &MultiIngestRequest,
    ) -> Result<(), RegionError> {
        self.0.ingest_files(dir, request)
    }

    fn mode_requested(&self, import: bool) {
        self.0.mode_requested(import);
    }

    fn mode_changed(&self, import: bool) {
        self.0.mode_changed(import);
    }
}

/// Forwards the required methods.
pub struct MinimalImportPolicy(pub Box<dyn ImportPolicy>);

impl ImportPolicy for MinimalImportPolicy {
    fn open(&self, backend: &StorageBackend) -> Result<SharedStorage, String> {
        self.0.open(backend)
    }

    fn keys(&self, backend: &StorageBackend, requested: Vec<MasterKey>) -> Result<Keys, String> {
        self.0.keys(backend, requested)
    }
}

/// Forwards all methods.
pub struct CompleteImportPolicy(pub Box<dyn ImportPolicy>);

impl ImportPolicy for CompleteImportPolicy {
    fn open(&self, backend: &StorageBackend) -> Result<SharedStorage, String> {
        self.0.open(backend)
    }

    fn keys(&self, backend: &StorageBackend, requested: Vec<MasterKey>) -> Result<Keys, String> {
        self.0.keys(backend, requested)
    }

    fn admit_file(&self, bytes: u64) -> Result<(), String> {
        self.0.admit_file(bytes)
    }

    fn file_lifetime(&self) -> Duration {
        self.0.file_lifetime()
    }

    fn record(&self, transfer: Transfer, bytes: u64) {
        self.0.record(transfer, bytes);
    }
}

/// Forwards all methods.
pub struct CompleteImportHost<H>(pub H);

impl<H: ImportHost> ImportHost for CompleteImportHost<H> {
    type Engine = H::Engine;

    fn store_id(&self) -> u64 {
        self.0.store_id()
    }

    fn engine(&self) -> Arc<H::Engine> {
        self.0.engine()
    }

    fn replicas(&self) -> Vec<Replica<H::Engine>> {
        self.0.replicas()
    }

    fn region(&self, context: &Context) -> Result<Region, RegionError> {
        self.0.region(context)
    }

    fn region_epoch(&self, region_id: u64) -> Option<RegionEpoch> {
        self.0.region_epoch(region_id)
    }

    fn tables(&self) -> Tables {
        self.0.tables()
    }

    fn cloud_identity(&self) -> CloudAccess {
        self.0.cloud_identity()
    }

    fn import_mode(&self, import: bool) {
        self.0.import_mode(import);
    }

    fn change<R>(
        &self,
        context: &Context,
        change: impl FnOnce(&Region) -> R,
    ) -> Result<R, RegionError> {
        self.0.change(context, change)
    }

    fn write(&self, context: &Context, ops: &[EngineOp]) -> Result<(), WriteFailure> {
        self.0.write(context, ops)
    }

    fn ingested(&self, region_id: u64) {
        self.0.ingested(region_id);
    }
}
