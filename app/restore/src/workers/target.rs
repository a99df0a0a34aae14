//! The cluster as a worker writes to it.

use async_trait::async_trait;
use bytes::Bytes;
use pitr_format::{Class, EncodedRange};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::protocol::Step;
use crate::stalls::{RETRY_INTERVAL, TARGET_TIMEOUT};
use crate::target::ClusterTarget;

/// The cluster, which is changed only after the command has allowed it.
pub(super) struct WorkerTarget<'a> {
    pub target: ClusterTarget<'a>,
    pub command: &'a Connection,
    pub stores_fetch: bool,
    pub prepared: OnceCell<()>,
    pub ingesting: OnceCell<()>,
}

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl Target for WorkerTarget<'_> {
    async fn prepare(&self, starts: &[Bytes]) -> Result<(), TargetError> {
        // The first call is for the bounds of all partitions, which the command prepares. Later ones divide one partition.
        if self.prepared.initialized() {
            self.target.spreader.prepare(starts, &[], &[]).await;
        }
        self.prepared
            .get_or_init(|| self.command.ask(Step::Prepare))
            .await;
        Ok(())
    }

    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        outlast_outage(|| self.target.regions(range)).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.ingesting
            .get_or_init(|| self.command.ask(Step::Ingest))
            .await;
        outlast_outage(|| self.target.ingest(region, ssts)).await
    }

    async fn can_fetch(&self, _: &Base) -> bool {
        self.stores_fetch
    }

    async fn prefetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.target.prefetch(region, keys, snapshot, files).await
    }

    fn needs_upload(&self, region: &TargetRegion, files: &[&File]) -> bool {
        self.target.needs_upload(region, files)
    }

    fn parallelism(&self) -> usize {
        self.target.parallelism()
    }

    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.ingesting
            .get_or_init(|| self.command.ask(Step::Ingest))
            .await;
        outlast_outage(|| self.target.fetch(region, keys, snapshot, files)).await
    }
}

/// The engine of a worker has few attempts, so that others take over soon if it loses the storage. An outage of the target affects all
/// of them, so it must not use up those attempts.
async fn outlast_outage<T, Call: Future<Output = Result<T, TargetError>>>(
    call: impl Fn() -> Call,
) -> Result<T, TargetError> {
    let deadline = Instant::now() + TARGET_TIMEOUT;
    loop {
        match call().await {
            Err(error) if error.class == Class::Retry => {
                if Instant::now() >= deadline {
                    return Err(TargetError::new(Class::Permanent, error.message));
                }
                tracing::debug!(target: "restore_retries", %error, "retrying a call to the target");
                sleep(error.wait.unwrap_or(RETRY_INTERVAL)).await;
            }
            result => return result,
        }
    }
}
