//! The traits of `pitr-restore-worker`.

use async_trait::async_trait;
use bytes::Bytes;
use pitr_format::{Cf, EncodedRange};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::filter::Sink;
use pitr_restore_worker::restore::{Ledger, Partition, RestoredPartition};
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};

/// Forwards all methods.
pub struct CompleteSink<S>(pub S);

impl<S: Sink> Sink for CompleteSink<S> {
    type Error = S::Error;

    fn record(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> Result<(), S::Error> {
        self.0.record(cf, key, value)
    }

    fn reference(&mut self, key: &[u8]) -> Result<(), S::Error> {
        self.0.reference(key)
    }

    fn needs_references(&self) -> bool {
        self.0.needs_references()
    }
}

/// Forwards all methods.
pub struct CompleteTarget(pub Box<dyn Target>);

#[async_trait]
impl Target for CompleteTarget {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.0.regions(range).await
    }

    async fn prepare(&self, starts: &[Bytes]) -> Result<(), TargetError> {
        self.0.prepare(starts).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.0.ingest(region, ssts).await
    }

    async fn can_fetch(&self, snapshot: &Base) -> bool {
        self.0.can_fetch(snapshot).await
    }

    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.0.fetch(region, keys, snapshot, files).await
    }
}

/// Forwards all methods.
pub struct ForwardingLedger(pub Box<dyn Ledger>);

#[async_trait]
impl Ledger for ForwardingLedger {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        self.0.begin(proposed).await
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        self.0.take(most).await
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        self.0.written(partition).await
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        self.0.restored().await
    }
}
