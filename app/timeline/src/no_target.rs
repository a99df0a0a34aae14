//! A restore that leaves nothing: for those who only look at its records, or at the time that it takes.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_format::EncodedRange;
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};

/// Takes everything, and keeps nothing.
pub struct NoTarget;

#[async_trait]
impl Target for NoTarget {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _: &TargetRegion, _: &[SstFile]) -> Result<(), TargetError> {
        Ok(())
    }
}
