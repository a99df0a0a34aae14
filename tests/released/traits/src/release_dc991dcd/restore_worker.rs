//! The traits of `pitr-restore-worker`.

use async_trait::async_trait;
use bytes::Bytes;
use pitr_format::EncodedRange;
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};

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

    async fn prefetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.0.prefetch(region, keys, snapshot, files).await
    }

    fn parallelism(&self) -> usize {
        self.0.parallelism()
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
