//! The reads with which a restore confirms a partition by its changes.

use std::collections::HashMap;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_cluster::kv::KvError;
use pitr_failure::chain;
use pitr_failure::restore::target_error;
use pitr_format::digest::PairChecksum;
use pitr_format::{EncodedRange, RawRange, Ts};
use pitr_restore_worker::target::{TargetError, TargetReader};
use pitr_tikv::cluster::Cluster;

/// Reads from the leaders of a cluster.
pub(super) struct ClusterReader<'a>(pub &'a Cluster);

#[async_trait]
impl TargetReader for ClusterReader<'_> {
    async fn now(&self) -> Result<Ts, TargetError> {
        self.0.now().await.map_err(|failure| target_error(&failure))
    }

    async fn is_empty(&self, ranges: &[EncodedRange]) -> Result<bool, TargetError> {
        let now = self.now().await?;
        self.0
            .kv()
            .are_empty(&user_keys(ranges), now)
            .await
            .map_err(|error| failed(&error))
    }

    async fn values(&self, keys: &[Bytes], at: Ts) -> Result<HashMap<Bytes, Bytes>, TargetError> {
        self.0
            .kv()
            .committed_values(keys, at)
            .await
            .map_err(|error| failed(&error))
    }

    async fn checksum(&self, ranges: &[EncodedRange], at: Ts) -> Result<PairChecksum, TargetError> {
        self.0
            .kv()
            .checksum(&user_keys(ranges), at)
            .await
            .map_err(|error| failed(&error))
    }
}

fn user_keys(ranges: &[EncodedRange]) -> Vec<RawRange> {
    ranges.iter().filter_map(EncodedRange::user_keys).collect()
}

fn failed(error: &KvError) -> TargetError {
    TargetError::new(error.class(), chain(error))
}
