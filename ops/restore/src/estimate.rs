//! What a restore will take, for `--dry-run`: regions, room on the stores, and time. Its first seconds are tried out, into nothing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pitr_failure::Failure;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::Progress;
use pitr_restore_worker::restore::Versions;
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use super::store_space::{RestoredBytes, StoreSpace};
use super::{spread_regions, workers};

/// How long a restore is tried out.
const TRIED_FOR: Duration = Duration::from_secs(5);

/// What a restore will take.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Estimate {
    /// Regions of the target that get data.
    pub regions: u64,
    /// Bytes a second, in 10^6, at which this machine reads and sorts the archive now; absent if that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mb_per_second: Option<f64>,
    /// How long it takes at this rate. Stores that are slower than this machine make it longer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<f64>,
    /// Free bytes that each store needs at most; absent if the target was not asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_store: Option<u64>,
    /// What the target has; absent if it was not asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<StoreSpace>,
    /// The addresses of the target's restore workers; absent if it has none, or if the restore would not use them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<String>,
}

impl Estimate {
    /// Tries the restore out for some seconds. `target`: the cluster, if there is one already. Also returns why the restore would fail, if the trial shows that.
    pub async fn of(
        plan: &CheckedState,
        versions: Versions,
        temp_dir: &Path,
        target: Option<&Cluster>,
    ) -> (Self, Option<Failure>) {
        let space = match target {
            Some(cluster) => StoreSpace::of(cluster).await.ok(),
            None => None,
        };
        let workers = match target {
            Some(cluster) => workers::addresses(cluster).await.unwrap_or_default(),
            None => BTreeSet::new(),
        };
        let options = plan.worker_options(temp_dir.to_owned());
        let region_bytes = match target {
            Some(cluster) => spread_regions::region_bytes(cluster).await,
            None => None,
        };
        let writing = Writing {
            versions,
            region_bytes,
            ..Writing::default()
        };
        let regions = plan.partitions(writing, &options).len() as u64;
        let (progress, began) = (Arc::new(Progress::default()), Instant::now());
        let tried = timeout(
            TRIED_FOR,
            plan.read(|_| Ok(()), writing, options, progress.clone()),
        )
        .await;
        let took = began.elapsed().as_secs_f64();
        let (read, all) = progress.plain_bytes();
        let is_known = read > 0 && !matches!(tried, Ok(Err(_)));
        let rate = is_known.then(|| read as f64 / took);
        let most = RestoredBytes::of(plan, versions).most;
        let failure = match tried {
            // The restore would begin again with another snapshot.
            Ok(Err(failure)) => (!plan.found_damaged_snapshot()).then_some(failure),
            Ok(Ok(outcome)) => (outcome.report.written == 0).then(|| plan.nothing_to_read()),
            Err(_) => None,
        };
        let estimate = Estimate {
            regions,
            mb_per_second: rate.map(|rate| rate / 1e6),
            seconds: rate.map(|rate| all as f64 / rate),
            bytes_per_store: space.as_ref().map(|space| space.share(most)),
            target: space,
            workers: workers.into_iter().collect(),
        };
        (estimate, failure)
    }
}
