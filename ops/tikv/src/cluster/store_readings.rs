//! Reads the counters by which the stores reveal changes that no log contains, and keeps the last readings in PD
//! ([`COUNTERS`]`<storage>`), so that the next coordinator notices what happened in between.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use pitr_buckets::json;
use pitr_cluster::net::status_address;
use pitr_coordinator::store_counts::{COUNTERS, Counts, Readings};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_proto::metapb::Store;
use tokio::time::{Instant, timeout};

use super::store_metrics::{self, MetricsReading};
use super::{Cluster, reachability};

/// A store with fewer requests between two readings may have a thread that got none, and so has not published its counts.
const IDLE_REQUESTS: u64 = 500;
/// Publishing takes 32 connections to a store, so only this many idle stores are asked to.
const MAX_IDLE_STORES: usize = 16;
/// The limit for a step that must not delay the checkpoint: publishing, and reading a store that was down.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the start of a log waits for the stores.
const FIRST_READING_TIMEOUT: Duration = Duration::from_secs(5);

/// One reading of all stores.
pub struct Survey {
    /// The counts of the stores that have answered.
    pub counts: BTreeMap<u64, Counts>,
    /// Every reading began after this time.
    pub at: Ts,
    /// The age of the oldest reading that was reused.
    pub reused_age: Duration,
    /// All stores.
    pub stores: BTreeSet<u64>,
    /// Those that accept connections, but whose metrics cannot be read.
    pub hidden: BTreeSet<u64>,
}

/// Which readings of other loops of the process may replace new ones.
#[derive(Clone, Copy)]
pub struct Reuse {
    /// They began after this time.
    pub after: Ts,
    /// They are younger than this.
    pub max_age: Duration,
}

/// Reads the stores of a cluster again and again.
#[derive(Default)]
pub struct StoreReader {
    /// By store: how many requests it had handled at the last reading.
    requests: BTreeMap<u64, u64>,
    idle: BTreeSet<u64>,
    down: BTreeSet<u64>,
}

impl StoreReader {
    /// Reads all stores.
    pub async fn read(
        &mut self,
        cluster: &Cluster,
        reuse: Option<Reuse>,
    ) -> Result<Survey, Failure> {
        let (stores, now) = (cluster.tikv_stores().await?, cluster.now().await?);
        let (started, reader) = (Instant::now(), &*self);
        let read = |store: Store| async move {
            let reading = reader.read_store(cluster, &store, now, reuse).await;
            (store, reading)
        };
        let reads = stream::iter(stores).map(read);
        let results: Vec<_> = reads
            .buffer_unordered(store_metrics::CONCURRENCY)
            .collect()
            .await;

        let mut survey = Survey {
            counts: BTreeMap::new(),
            at: now,
            reused_age: Duration::ZERO,
            stores: results.iter().map(|(store, _)| store.id).collect(),
            hidden: BTreeSet::new(),
        };
        let (mut requests, mut unread) = (BTreeMap::new(), Vec::new());
        for (store, reading) in results {
            let Some(reading) = reading else {
                unread.push(store);
                continue;
            };
            let age = started.saturating_duration_since(reading.requested);
            survey.at = survey.at.min(reading.after);
            survey.reused_age = survey.reused_age.max(age);
            survey.counts.insert(store.id, Counts::read(&reading.lines));
            requests
                .extend(Counts::buffered_requests(&reading.lines).map(|count| (store.id, count)));
        }

        let is_idle = |(store, count): &(&u64, &u64)| {
            let before = self.requests.get(store);
            before.is_none_or(|before| count.saturating_sub(*before) < IDLE_REQUESTS)
        };
        let idle = requests.iter().filter(is_idle).map(|(store, _)| *store);
        self.idle = idle.take(MAX_IDLE_STORES).collect();
        self.requests = requests;
        let down = reachability::find_unreachable(&unread).await;
        self.down = down.into_keys().collect();
        let unread = unread.iter().map(|store| store.id);
        survey.hidden = unread.filter(|store| !self.down.contains(store)).collect();
        Ok(survey)
    }

    async fn read_store(
        &self,
        cluster: &Cluster,
        store: &Store,
        now: Ts,
        reuse: Option<Reuse>,
    ) -> Option<MetricsReading> {
        let address = status_address(store).await;
        if self.idle.contains(&store.id) {
            // If this fails, the reading most likely fails too.
            let publishing = cluster.counter_publishers.publish(&store.address);
            let _ = timeout(SHORT_TIMEOUT, publishing).await;
        } else if let Some((reading, reuse)) = cluster.metrics.recent(&address).zip(reuse)
            && reading.after > reuse.after
            && reading.requested.elapsed() < reuse.max_age
        {
            return Some(reading);
        }

        let reading = cluster.metrics.read(&address, now);
        if self.down.contains(&store.id) {
            return timeout(SHORT_TIMEOUT, reading).await.ok()?.ok();
        }
        reading.await.ok()
    }
}

/// Returns the stored readings of an archive, and the revision at which they were written. They are empty if a later version has
/// changed their form.
pub async fn load(cluster: &Cluster, uri: &str) -> Result<Option<(Readings, i64)>, Failure> {
    let stored = cluster.etcd.get(key(uri).as_bytes()).await?;
    Ok(stored.map(|stored| {
        let readings = serde_json::from_slice(&stored.value).unwrap_or_default();
        (readings, stored.mod_revision)
    }))
}

/// Stores readings whose changes are recorded in the archive.
pub async fn store(cluster: &Cluster, uri: &str, readings: &Readings) -> Result<(), Failure> {
    cluster.etcd.put(key(uri), json::encode(readings)).await?;
    Ok(())
}

/// Reads the counts with which a new log begins. Without them, its first seconds are unproven if a store has ever counted a change.
pub async fn before_start(cluster: &Cluster) -> BTreeMap<u64, Counts> {
    let mut reader = StoreReader::default();
    match timeout(FIRST_READING_TIMEOUT, reader.read(cluster, None)).await {
        Ok(Ok(survey)) => survey.counts,
        _ => BTreeMap::new(),
    }
}

fn key(uri: &str) -> String {
    format!("{COUNTERS}{uri}")
}
