//! Compares what a running cluster shows at a moment with what the archive has: by a digest, and where that differs, key by key.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_cluster::kv::KvClient;
use pitr_env::Pacer;
use pitr_failure::{Code, Failure};
use pitr_format::digest::QuickDigest;
use pitr_format::{EncodedRange, Ts, tidb_keys};
use pitr_queries::scan::{Found, engine_pages};
use pitr_recovery_window::check_ages::SCAN_RATE;
use pitr_restore_worker::Env;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_tikv::cluster::{Cluster, scan};
use tokio::sync::OnceCell;

use super::differing_keys::{Collector, DifferingKeys, Schemas};
use super::tidb_schema::Schema;

/// A partition with more regions than this has small ones, whose scans mostly wait for answers.
const REGIONS_PER_SCAN: usize = 128;
/// For each partition.
const SCANS_AT_A_TIME: usize = 8;

/// The running cluster with which an archive is compared.
#[derive(Clone, Copy)]
pub enum Live<'a> {
    /// For a user, who wants to know soon whether a restore equals it.
    Requested(&'a Cluster),
    /// For the periodic checks, which read at a limited rate, and ignore the keys of what TiDB has dropped.
    Audited(&'a Cluster),
    /// The same after index builds that no snapshot contains yet. Index entries that only the cluster has are ignored too.
    AfterIndexBuilds(&'a Cluster),
}

impl<'a> Live<'a> {
    pub(super) fn cluster(self) -> &'a Cluster {
        let (Live::Requested(cluster) | Live::Audited(cluster) | Live::AfterIndexBuilds(cluster)) =
            self;
        cluster
    }

    pub(super) fn is_audit(self) -> bool {
        !matches!(self, Live::Requested(_))
    }
}

/// See the module.
pub(super) struct LiveCluster {
    cluster: Cluster,
    client: KvClient,
    at: Ts,
    /// Limits all partitions of an audit together.
    audit_pacer: Option<Mutex<Pacer>>,
    ignores_new_indexes: bool,
    /// Read when the first range differs.
    schemas: OnceCell<Arc<Schemas>>,
}

impl LiveCluster {
    pub fn new(live: Live<'_>, at: Ts) -> Self {
        LiveCluster {
            cluster: live.cluster().clone(),
            client: live.cluster().kv(),
            at,
            audit_pacer: live.is_audit().then(Mutex::default),
            ignores_new_indexes: matches!(live, Live::AfterIndexBuilds(_)),
            schemas: OnceCell::new(),
        }
    }

    /// Waits until an audit may read so many more bytes.
    pub async fn pace(&self, env: &Env, bytes: u64) {
        if let Some(pacer) = &self.audit_pacer {
            let now = env.clock.now();
            let period = pacer.lock().reserve(now, bytes, SCAN_RATE);
            env.clock.sleep(period.end - now).await;
        }
    }

    /// The digest of what the cluster shows in these ranges.
    pub async fn digest(&self, ranges: &[EncodedRange]) -> Result<QuickDigest, Failure> {
        let mut digest = QuickDigest::default();
        for range in ranges {
            let mut rest = Some(range.clone());
            while let Some(range) = rest {
                let parts;
                (parts, rest) = scan::divide(&self.cluster, &range, REGIONS_PER_SCAN).await?;
                let mut scans = futures::stream::iter(parts)
                    .map(|part| scan::quick_digest(&self.client, vec![part], self.at, |(), _| ()))
                    .buffer_unordered(SCANS_AT_A_TIME);
                while let Some((part, ())) = scans.try_next().await? {
                    digest.merge(&part);
                }
            }
        }
        Ok(digest)
    }

    /// Compares the keys of a range with those in `engine`.
    pub async fn compare(
        &self,
        engine: &RocksEngine,
        env: &Env,
        range: &EncodedRange,
    ) -> Result<DifferingKeys, Failure> {
        let Some((first, end)) = range.user_keys() else {
            return Ok(DifferingKeys::default());
        };
        let schemas = self.schemas.get_or_try_init(|| self.read_schemas()).await?;
        let scan = self.client.scan(first, end, self.at);
        let cluster = futures::stream::try_unfold(scan, |mut scan| async move {
            let Some(page) = scan.next_page().await? else {
                return Ok(None);
            };
            let bytes = page.iter().map(|(key, value)| key.len() + value.len());
            self.pace(env, bytes.sum::<usize>() as u64).await;
            Ok(Some((page.into_iter().map(without_time).collect(), scan)))
        });
        let archive = engine_pages(engine, env, range.clone(), self.at);
        let collector = Collector::new(schemas.clone());
        let found = collector.compare(archive, cluster.boxed()).await?;
        if found.undecided.count() > 0 {
            let what = "the schema of TiDB has an unknown format, so dropped tables cannot be told from lost deletions";
            return Err(Failure::new(Code::Internal, what).effect("the log was not compared"));
        }

        // The archive lacks an ingested index until the next snapshot, so it is a difference unless the ingest is recorded.
        let mut differing = found.changed;
        differing.extend(found.deleted);
        if !self.ignores_new_indexes {
            differing.extend(found.new_index_entries);
        }
        Ok(differing)
    }

    async fn read_schemas(&self) -> Result<Arc<Schemas>, Failure> {
        if self.audit_pacer.is_none() || self.client.tidb_schema().await?.is_none() {
            return Ok(Arc::default());
        }

        let (start, end) = tidb_keys::all_databases();
        let mut scan = self.client.scan(start, end, self.at);
        let mut current = Schema::empty();
        while let Some(page) = scan.next_page().await? {
            for (key, value) in &page {
                current.add(key, value);
            }
        }
        Ok(Arc::new(Schemas {
            before: Schema::Absent,
            current,
        }))
    }
}

/// A scan of the cluster does not return commit times.
fn without_time((key, value): (Bytes, Bytes)) -> (Bytes, Found) {
    let found = Found {
        committed: Ts::ZERO,
        value: Some(value.into()),
    };
    (key, found)
}
