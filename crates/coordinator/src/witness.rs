//! Reads the counters of stock TiKV stores before their progress becomes the checkpoint: for [`crate::flush_guard`], and for the
//! [seals](pitr_format::seal) of the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{StreamExt, iter};
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_format::seal::{Counters, Round, StoreReading};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::CoordinatorError;
use crate::flush_guard::{FlushGuard, Reading, Verdict};
use crate::leadership::Leadership;
use crate::own_log::{OwnLog, read_counters, read_metrics};
use crate::seal_wait::SealWait;

/// Pages of metrics that are read at a time. Each has megabytes.
const PAGES_AT_ONCE: usize = 16;
/// Rounds are a second apart for each store, up to this. It is also how often a round is repeated without a new report.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// How long a round waits for its seal, which then continues in the background.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A task that appears later than this in a leadership was registered just now.
const TASKS_LISTED: Duration = Duration::from_secs(2);

/// Seals one archive, and returns whether it has. Reports its own failures.
pub type Seal = Box<dyn Fn(Round) -> BoxFuture<'static, bool> + Send + Sync>;
/// Makes the [`Seal`] of a task.
pub type Sealers = Arc<dyn Fn(&Task) -> Seal + Send + Sync>;

/// See the module.
pub(crate) struct Witness {
    shared: Arc<Leadership>,
    task: Task,
    registered: i64,
    seal: Seal,
    sealing: JoinSet<bool>,
    seal_wait: SealWait,
    /// The stores whose lost flush no seal has recorded yet.
    lost: BTreeSet<u64>,
    guard: FlushGuard,
    began: Instant,
    /// The checkpoint at that time.
    begin: Ts,
    baselines: BTreeMap<u64, Counters>,
    /// The highest checkpoint that was allowed.
    approved: Ts,
    last_round: Option<Instant>,
    has_new_reports: bool,
}

impl Witness {
    /// Reads the counters for the first time, usually before the first flush of the task.
    pub async fn begin(
        shared: Arc<Leadership>,
        task: Task,
        registered: i64,
        checkpoint: Ts,
        seal: Seal,
    ) -> Self {
        let is_new = shared.began.elapsed() > TASKS_LISTED;
        let mut witness = Witness {
            shared,
            task,
            registered,
            seal,
            sealing: JoinSet::new(),
            seal_wait: SealWait::default(),
            lost: BTreeSet::new(),
            guard: FlushGuard::default(),
            began: Instant::now(),
            begin: checkpoint,
            baselines: BTreeMap::new(),
            approved: checkpoint,
            last_round: None,
            has_new_reports: false,
        };
        let mut readings = BTreeMap::new();
        for (store, read) in witness.read_stores().await {
            readings.insert(store, read.map(|(reading, _)| reading));
            // A store shows the start as its checkpoint until that is raised, however often it has flushed.
            let has_not_flushed = |(reading, log): &(Reading, OwnLog)| {
                reading.counters.files == 0
                    || *log == OwnLog::Absent
                    || (is_new && *log == OwnLog::JustBegun)
            };
            if let Some((reading, _)) = read.filter(has_not_flushed) {
                witness.baselines.insert(store, reading.counters);
            }
        }
        witness.guard.judge(checkpoint, &readings, Duration::ZERO);
        witness
    }

    /// A store has reported progress.
    pub fn add_report(&mut self, store: u64) {
        self.guard.add_report(store, self.began.elapsed());
        self.has_new_reports = true;
    }

    /// See [`FlushGuard::restart_task`].
    pub fn restart_task(&mut self) {
        self.guard.restart_task();
    }

    /// Judges a candidate, and seals the log up to what may become the checkpoint. `None` if the last round was too recent.
    pub async fn check(&mut self, candidate: Ts) -> Result<Option<Verdict>, CoordinatorError> {
        let stores = self.shared.endpoints.borrow().len() as u64;
        let interval = if self.has_new_reports {
            MAX_ROUND_INTERVAL.min(Duration::from_secs(stores))
        } else {
            MAX_ROUND_INTERVAL
        };
        if self.last_round.is_some_and(|at| at.elapsed() < interval) {
            return Ok(None);
        }
        (self.last_round, self.has_new_reports) = (Some(Instant::now()), false);
        let read = self.read_stores().await.into_iter();
        let readings = read
            .map(|(store, read)| (store, read.map(|(reading, _)| reading)))
            .collect();
        let stored = self.shared.tasks.global_checkpoint(&self.task.name).await?;
        let now = self.shared.pd.tso().await?;
        let verdict = self.guard.judge(candidate, &readings, self.began.elapsed());
        if let Verdict::Raise(candidate) = verdict {
            let round = Round {
                registration: self.registered,
                begin: self.begin,
                stored: stored.unwrap_or(self.begin),
                candidate,
                now,
                stores: Vec::new(),
            };
            let is_sealed = self.seal(round, readings).await;
            if !self.seal_wait.allows_raise(is_sealed, self.began.elapsed()) {
                return Ok(Some(Verdict::Unsealed));
            }
            self.approved = self.approved.max(candidate);
        }
        Ok(Some(verdict))
    }

    /// Returns whether this round was sealed in time.
    async fn seal(&mut self, mut round: Round, readings: BTreeMap<u64, Option<Reading>>) -> bool {
        if let Some(Ok(true)) = self.sealing.try_join_next() {
            self.lost.clear();
        }
        if !self.sealing.is_empty() {
            return false;
        }
        for (store, reading) in readings {
            if self.guard.take_left_early(store) && round.stored > self.approved {
                self.lost.insert(store);
            }
            round.stores.push(StoreReading {
                store,
                counters: reading.map(|reading| reading.counters),
                baseline: self.baselines.get(&store).copied(),
                is_unchecked: self.guard.is_unchecked(store),
                has_lost_flush: self.lost.contains(&store),
            });
        }
        self.sealing.spawn((self.seal)(round));
        let Ok(result) = timeout(SEAL_TIMEOUT, self.sealing.join_next()).await else {
            tracing::warn!(task = self.task.name, "sealing the log is slow");
            return false;
        };
        let is_sealed = matches!(result, Some(Ok(true)));
        if is_sealed {
            self.lost.clear();
        }
        is_sealed
    }

    async fn read_stores(&self) -> Vec<(u64, Option<(Reading, OwnLog)>)> {
        let endpoints = self.shared.endpoints.borrow().clone();
        let mut reads = Vec::new();
        for endpoint in endpoints.iter() {
            let (store, address) = (endpoint.store_id, endpoint.own_status_address.clone());
            let page = (self.shared.metrics)(address.unwrap_or_default());
            let (task, start_ts) = (self.task.name.clone(), Ts::new(self.task.info.start_ts));
            reads.push(async move {
                let read = |page: bytes::Bytes| {
                    (read_counters(&page), read_metrics(&page, &task, start_ts))
                };
                (store, page.await.ok().map(read))
            });
        }
        iter(reads).buffer_unordered(PAGES_AT_ONCE).collect().await
    }
}
