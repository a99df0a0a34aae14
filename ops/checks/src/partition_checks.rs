//! Checks each partition as soon as it is in the scratch engine, and removes it.

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_failure::restore::target_error;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::digest::QuickDigest;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::plural::counted;
use pitr_notation::ranges;
use pitr_queries::remove_keys;
use pitr_queries::scan::read_engine;
use pitr_restore_worker::Env;
use pitr_restore_worker::browse::BrowseError;
use pitr_restore_worker::digest::quick_digest;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::restore::{Ledger, MemoryLedger, Partition, RestoredPartition};
use pitr_restore_worker::target::TargetError;

use super::differing_keys::{DifferingKeys, DifferingRange};
use super::live_cluster::LiveCluster;

/// See the module.
pub(super) struct PartitionChecks<'a> {
    ledger: MemoryLedger,
    engine: RocksEngine,
    at: Ts,
    env: Env,
    live: Option<LiveCluster>,
    differing: &'a Mutex<DifferingKeys>,
}

impl<'a> PartitionChecks<'a> {
    /// `differing` receives the keys in which the `live` cluster differs.
    pub fn new(
        engine: RocksEngine,
        at: Ts,
        env: Env,
        live: Option<LiveCluster>,
        differing: &'a Mutex<DifferingKeys>,
    ) -> Self {
        *differing.lock() = DifferingKeys::default();
        PartitionChecks {
            ledger: MemoryLedger::default(),
            engine,
            at,
            env,
            live,
            differing,
        }
    }

    /// Fails if the cluster differs.
    pub fn judge(&self, uri: &str) -> Result<(), Failure> {
        let differing = self.differing.lock();
        let Some(first) = differing.ranges().first() else {
            return Ok(());
        };
        let bounds: Vec<_> = differing
            .ranges()
            .iter()
            .map(DifferingRange::bounds)
            .collect();
        let what = format!(
            "the cluster differs from the archive: {} of the keys in {} differ, the first is hex:{}",
            differing.count(),
            ranges::show_all_as_text(&bounds),
            hex::encode_upper(&first.first),
        );
        Err(Failure::new(Code::ClusterDiffers, what).at(uri))
    }

    async fn check(&self, restored: &RestoredPartition) -> Result<(), Failure> {
        let (engine, at, ranges) = (self.engine.clone(), self.at, restored.ranges.clone());
        let seen = read_engine(&self.env, move || digest(&engine, &ranges, at)).await?;
        let expected = restored.report.expected_scan;
        if Some(seen) != expected.quick() {
            let what = format!(
                "the restored data would differ from the archive: the digest of its {} is not that of the {} expected",
                counted(seen.count(), "key"),
                expected.count()
            );
            return Err(Failure::new(Code::TargetDiffers, what).action(advice![
                "run ",
                command!["verify data", Archive],
                ", and report the problem with the output of ",
                command!["diagnose", Cluster]
            ]));
        }
        if let Some(live) = &self.live {
            live.pace(&self.env, restored.report.written_bytes).await;
            if live.digest(&restored.ranges).await? != seen {
                for range in &restored.ranges {
                    let found = live.compare(&self.engine, &self.env, range).await?;
                    self.differing.lock().extend(found);
                }
            }
        }
        let (engine, ranges) = (self.engine.clone(), restored.ranges.clone());
        let removed = self.env.unblock(move || {
            let mut ranges = ranges.iter();
            ranges.try_for_each(|range| remove_keys(&engine, range))
        });
        removed
            .await
            .map_err(Failure::internal)?
            .map_err(|error| Failure::from_error(Code::BadTempDir, &error))
    }
}

/// What a reader sees in these ranges.
fn digest(
    engine: &RocksEngine,
    ranges: &[EncodedRange],
    at: Ts,
) -> Result<QuickDigest, BrowseError> {
    let mut digest = QuickDigest::default();
    for range in ranges {
        digest.merge(&quick_digest(engine, range, at)?);
    }
    Ok(digest)
}

#[async_trait]
impl Ledger for PartitionChecks<'_> {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        self.ledger.begin(proposed).await
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        self.ledger.take(most).await
    }

    async fn written(&self, restored: RestoredPartition) -> Result<(), TargetError> {
        let checked = self.check(&restored).await;
        checked.map_err(|failure| target_error(&failure))?;
        self.ledger.written(restored).await
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        self.ledger.restored().await
    }
}
