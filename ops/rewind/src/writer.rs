//! Writes the differences of a plan, each only while its key is as the plan has found it, and reads them back.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use pitr_cluster::backoff::Backoff;
use pitr_cluster::kv::{Commit, Extent, KeyWrite, KvClient};
use pitr_env::Pacer;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::rate::{self, Limited};
use tokio::time::{Instant, sleep, sleep_until};

use crate::differences::{Difference, Differences, Kind, Standing};

/// The limits of one atomic transaction. Clients wait for its locks.
const ATOMIC_KEYS: u64 = 10_000;
const ATOMIC_BYTES: u64 = 32 << 20;
const ATOMIC_REGIONS: usize = 256;
const CONCURRENT_BATCHES: usize = 4;
/// How long a transaction is repeated while clients lock its keys.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(60);
/// For each [`Kind`].
const EXAMPLES: usize = 3;

/// A key that is left as it is, because a client has written it after the period.
pub struct Conflict {
    /// The key, with its values at both ends of the period.
    pub difference: Difference,
    /// Its value now.
    pub present: Option<Bytes>,
}

/// What was written, or would be.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of keys of each kind.
    pub counts: BTreeMap<Kind, u64>,
    /// The first few of each kind.
    pub examples: BTreeMap<Kind, Vec<Difference>>,
    /// The keys that had their wanted value already.
    pub rewound_before: u64,
    /// The keys that were left as they are.
    pub conflicts: u64,
    /// The first and the last commit of this run.
    pub commits: Option<[Ts; 2]>,
}

impl Outcome {
    /// The number of keys of all kinds.
    pub fn total(&self) -> u64 {
        self.counts.values().sum()
    }

    fn add(&mut self, difference: &Difference) {
        *self.counts.entry(difference.kind()).or_default() += 1;
        let examples = self.examples.entry(difference.kind()).or_default();
        if examples.len() < EXAMPLES {
            examples.push(difference.clone());
        }
    }

    fn add_commit(&mut self, at: Ts) {
        let [first, last] = self.commits.unwrap_or([at; 2]);
        self.commits = Some([first.min(at), last.max(at)]);
    }
}

/// Applies one plan to a cluster.
pub struct Writer<'a> {
    cluster: &'a Cluster,
    client: KvClient,
    differences: &'a Differences,
    extent: Extent,
    report_conflict: &'a dyn Fn(Conflict),
    outcome: Mutex<Outcome>,
    /// Bytes a second; 0 for no limit.
    rate: AtomicU64,
    pacer: Mutex<Pacer>,
    began: Instant,
    is_stopping: AtomicBool,
}

impl<'a> Writer<'a> {
    /// Prepares to apply the differences. `report_conflict` is called once for each conflict.
    pub async fn new(
        cluster: &'a Cluster,
        differences: &'a Differences,
        report_conflict: &'a dyn Fn(Conflict),
    ) -> Result<Self, Failure> {
        let client = cluster.kv();
        Ok(Writer {
            extent: extent_of(&client, differences).await?,
            cluster,
            client,
            differences,
            report_conflict,
            outcome: Mutex::default(),
            rate: AtomicU64::default(),
            pacer: Mutex::default(),
            began: Instant::now(),
            is_stopping: AtomicBool::default(),
        })
    }

    /// Whether all keys are written in one transaction.
    pub fn is_atomic(&self) -> bool {
        self.extent == Extent::All
    }

    /// Returns what [`Writer::write`] would do now.
    pub async fn preview(self) -> Result<Outcome, Failure> {
        for batch in self.differences.batches() {
            let now = self.cluster.now().await?;
            let pending = self.pending(&self.client, batch?, now).await?;
            let mut outcome = self.outcome.lock();
            pending.iter().for_each(|it| outcome.add(it));
        }
        Ok(self.outcome.into_inner())
    }

    /// Writes the differences. After `stop` or a failure, running transactions still end, so that they leave no locks.
    pub async fn write(
        self,
        rate_limit: u64,
        stop: impl Future<Output = ()>,
    ) -> (Outcome, Result<(), Failure>) {
        self.rate.store(rate_limit, Relaxed);
        let stopping = async {
            stop.await;
            self.is_stopping.store(true, Relaxed);
            std::future::pending().await
        };
        let written = tokio::select! {
            written = self.write_all() => written,
            never = rate::follow(self.cluster, Limited::Restores, &self.rate) => match never {},
            never = stopping => never,
        };
        (self.outcome.into_inner(), written)
    }

    async fn write_all(&self) -> Result<(), Failure> {
        if self.is_atomic() {
            let batches: Vec<_> = self.differences.batches().collect::<Result<_, _>>()?;
            return self.write_part(&self.client, batches.concat()).await;
        }

        let mut batches = stream::iter(self.differences.batches())
            .map(|batch| async { self.write_by_region(batch?).await })
            .buffer_unordered(CONCURRENT_BATCHES);
        let mut result = Ok(());
        while let Some(written) = batches.next().await {
            self.is_stopping.fetch_or(written.is_err(), Relaxed);
            result = result.and(written);
        }
        result
    }

    async fn write_by_region(&self, batch: Vec<Difference>) -> Result<(), Failure> {
        let mut rest = &batch[..];
        while !rest.is_empty() {
            self.require_running()?;
            let (client, count) = self.client.first_region(rest, |it| &it.key).await?;
            let (part, later) = rest.split_at(self.pace(&rest[..count]).await);
            self.write_part(&client, part.to_vec()).await?;
            rest = later;
        }
        Ok(())
    }

    /// Waits until the first differences may be written, and returns their number. The waits of all batches stay about a second long.
    async fn pace(&self, differences: &[Difference]) -> usize {
        let rate = self.rate.load(Relaxed);
        if rate == 0 {
            return differences.len();
        }
        let mut bytes = 0;
        let mut count = 0;
        for difference in differences {
            bytes += difference.written_bytes() as u64;
            count += 1;
            if bytes >= rate / CONCURRENT_BATCHES as u64 {
                break;
            }
        }
        let period = self.pacer.lock().reserve(self.began.elapsed(), bytes, rate);
        sleep_until(self.began + period.start).await;
        count
    }

    async fn write_part(
        &self,
        client: &KvClient,
        mut differences: Vec<Difference>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + CONTENTION_TIMEOUT;
        let mut backoff = Backoff::for_regions(differences.len() as u64);
        while !differences.is_empty() {
            self.require_running()?;
            let start = self.cluster.now().await?;
            differences = self.pending(client, differences, start).await?;
            let writes = differences.iter();
            let writes: Vec<_> = writes
                .map(|it| (it.key.clone(), it.wanted.clone()))
                .collect();
            match client.commit_writes(start, &writes, self.extent).await? {
                Commit::Done { count: 0, .. } => {}
                Commit::Done { count, at } => {
                    self.add_commit(differences.drain(..count), at);
                    verify(client, &writes[..count], at).await?;
                }
                Commit::Contended(key) if Instant::now() >= deadline => {
                    let seconds = CONTENTION_TIMEOUT.as_secs();
                    let what = format!("clients have kept a key locked for {seconds} s");
                    let place = format!("the key {}", key.escape_ascii());
                    return Err(Failure::new(Code::KeyLocked, what).at(place));
                }
                Commit::Contended(_) => sleep(backoff.next_delay()).await,
            }
        }
        Ok(())
    }

    fn add_commit(&self, written: impl Iterator<Item = Difference>, at: Ts) {
        let mut outcome = self.outcome.lock();
        outcome.add_commit(at);
        written.for_each(|difference| outcome.add(&difference));
    }

    /// Returns the differences that are still to be written at a time, and accounts for the others.
    async fn pending(
        &self,
        client: &KvClient,
        differences: Vec<Difference>,
        at: Ts,
    ) -> Result<Vec<Difference>, Failure> {
        let keys: Vec<_> = differences.iter().map(|it| it.key.clone()).collect();
        let mut values = client.values(&keys, at).await?;
        let mut outcome = self.outcome.lock();
        let mut pending = Vec::new();
        for difference in differences {
            let present = values.remove(&difference.key);
            match difference.standing(present.as_ref()) {
                Standing::Pending => pending.push(difference),
                Standing::Rewound => outcome.rewound_before += 1,
                Standing::Conflict => {
                    outcome.conflicts += 1;
                    (self.report_conflict)(Conflict {
                        difference,
                        present,
                    });
                }
            }
        }
        Ok(pending)
    }

    fn require_running(&self) -> Result<(), Failure> {
        if self.is_stopping.load(Relaxed) {
            return Err(Failure::new(Code::Interrupted, "interrupted by a signal"));
        }
        Ok(())
    }
}

async fn extent_of(client: &KvClient, differences: &Differences) -> Result<Extent, Failure> {
    if differences.count() > ATOMIC_KEYS || differences.bytes() > ATOMIC_BYTES {
        return Ok(Extent::FirstRegion);
    }
    let batches: Vec<_> = differences.batches().collect::<Result<_, _>>()?;
    let all = batches.concat();
    let mut rest = &all[..];
    for _ in 0..ATOMIC_REGIONS {
        let (_, count) = client.first_region(rest, |it| &it.key).await?;
        rest = &rest[count..];
    }
    Ok(if rest.is_empty() {
        Extent::All
    } else {
        Extent::FirstRegion
    })
}

/// Reads at the commit, because clients may have written the keys again since.
async fn verify(client: &KvClient, writes: &[KeyWrite], at: Ts) -> Result<(), Failure> {
    let keys: Vec<_> = writes.iter().map(|(key, _)| key.clone()).collect();
    let values = client.values(&keys, at).await?;
    let is_wrong = |(key, value): &&KeyWrite| values.get(key) != value.as_ref();
    let Some((key, _)) = writes.iter().find(is_wrong) else {
        return Ok(());
    };
    let what = "a key does not have the value that was just committed";
    Err(Failure::new(Code::TargetDiffers, what).at(format!("the key {}", key.escape_ascii())))
}
