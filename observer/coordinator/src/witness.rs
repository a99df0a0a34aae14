//! Reads the counters of stock TiKV stores before their progress becomes the checkpoint: for [`crate::flush_guard`], and for the
//! [seals](pitr_format::seal) of the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{StreamExt, iter};
use pitr_cluster::kv::KvError;
use pitr_cluster::stores::{CounterPublisher, StoreChannels};
use pitr_cluster::tasks::Task;
use pitr_format::seal::{Counters, Round, StoreReading};
use pitr_format::{Class, Ts};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::CoordinatorError;
use crate::directory::Endpoint;
use crate::flush_guard::{FlushGuard, Reading, Verdict};
use crate::leadership::Leadership;
use crate::load_repair;
use crate::own_log::{OwnLog, read_counters, read_metrics};
use crate::pipelined::{LockScan, PipelineGuard, Writes, max_wait, scan_locks};
use crate::policy::{earlier, lag};
use crate::seal_wait::SealWait;
use crate::store_pages;

/// Rounds are at least a second apart for each store, up to this. A round without a new report waits as long.
const BASE_ROUND_INTERVAL: Duration = Duration::from_secs(10);
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(30);
/// How many rounds follow the staggered flushes of one flush interval, however many stores there are.
const ROUNDS_PER_FLUSH: u32 = 8;
/// A younger candidate shows that all stores have flushed together, for which a command may be waiting.
const REQUESTED_FLUSH_AGE: Duration = Duration::from_secs(3);
/// How long a round waits for its seal, which then continues in the background.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A store removes its temporary files between the upload of a meta and counting it.
const RECOUNT_DELAY: Duration = Duration::from_secs(2);

/// A thread of TiKV publishes its request counters only a second after it did so last, by a clock that lags by up to 200 ms.
const PUBLISH_DELAY: Duration = Duration::from_millis(1300);
/// A task that appears later than this in a leadership was registered just now.
const TASKS_LISTED: Duration = Duration::from_secs(2);
/// How long the first reading waits for the list of stores.
const STORES_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a [`Seal`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SealOutcome {
    /// The log is sealed up to this checkpoint.
    Sealed(Ts),
    /// The round has to be repeated with new counters. The sealer limits how often.
    Recount,
    /// The archive is unavailable.
    #[default]
    Failed,
}

/// Seals one archive. Reports its own failures.
pub type Seal = Box<dyn Fn(Round) -> BoxFuture<'static, SealOutcome> + Send + Sync>;
/// Makes the [`Seal`] of a task.
pub type Sealers = Arc<dyn Fn(&Task) -> Seal + Send + Sync>;

type Readings = BTreeMap<u64, Option<Reading>>;

/// The pipelined writes of the stores that have answered, and PD's time after that.
struct WriteCounts {
    stores: Vec<(u64, Option<Writes>)>,
    now: Ts,
}

/// See the module.
pub(crate) struct Witness {
    shared: Arc<Leadership>,
    task: Task,
    registered: i64,
    /// The revision at which the task was started. The seals continue across new credentials, as the counters of the stores do.
    started: i64,
    seal: Seal,
    sealing: JoinSet<SealOutcome>,
    seal_wait: SealWait,
    /// The stores whose lost flush no seal has recorded yet.
    lost: BTreeSet<u64>,
    /// The stores that have reported a flush on their current stream.
    streaming: BTreeSet<u64>,
    /// When the last such stream of each store ended.
    contact_lost: BTreeMap<u64, Instant>,
    guard: FlushGuard,
    pipelined: PipelineGuard,
    /// By store. Another process or address of a store gets a new one.
    publishers: BTreeMap<u64, (Endpoint, CounterPublisher)>,
    /// For the lock scans.
    channels: Arc<StoreChannels>,
    scanning: JoinSet<Result<LockScan, KvError>>,
    /// A reading between two rounds.
    counting: JoinSet<Option<WriteCounts>>,
    last_reading: Instant,
    /// The last scan took so long that the checkpoint should not also wait for regular flushes.
    is_flush_due: bool,
    /// The stores have refused the last scan, and a retry would not help.
    is_scan_refused: bool,
    /// The checkpoint has passed pipelined transactions without a scan, and no seal has recorded that yet.
    is_unscanned: bool,
    began: Instant,
    /// The checkpoint at that time.
    begin: Ts,
    baselines: BTreeMap<u64, Counters>,
    /// The highest checkpoint that was allowed.
    approved: Ts,
    last_round: Option<Instant>,
    has_new_reports: bool,
    last_report: Instant,
}

impl Witness {
    /// Reads the counters for the first time, usually before the first flush of the task.
    pub async fn begin(
        shared: Arc<Leadership>,
        task: Task,
        registered: i64,
        started: i64,
        checkpoint: Ts,
        seal: Seal,
    ) -> Self {
        let is_new = started == registered && shared.began.elapsed() > TASKS_LISTED;
        // Without the stores, there would be neither baselines nor an early scan.
        let mut endpoints = shared.endpoints.clone();
        let _ = timeout(STORES_TIMEOUT, endpoints.wait_for(|it| !it.is_empty())).await;

        let channels = StoreChannels::new(shared.pd.clone());
        let mut witness = Witness {
            shared,
            task,
            registered,
            started,
            seal,
            sealing: JoinSet::new(),
            seal_wait: SealWait::default(),
            lost: BTreeSet::new(),
            streaming: BTreeSet::new(),
            contact_lost: BTreeMap::new(),
            guard: FlushGuard::default(),
            pipelined: PipelineGuard::default(),
            publishers: BTreeMap::new(),
            channels,
            scanning: JoinSet::new(),
            counting: JoinSet::new(),
            last_reading: Instant::now(),
            is_flush_due: false,
            is_scan_refused: false,
            is_unscanned: false,
            began: Instant::now(),
            begin: checkpoint,
            baselines: BTreeMap::new(),
            approved: checkpoint,
            last_round: None,
            has_new_reports: false,
            last_report: Instant::now(),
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

        // Earlier pipelined writes need a scan. If it started only with the first round, the checkpoint would wait for one more flush.
        if let Ok(now) = witness.shared.pd.tso().await {
            witness.pipelined.set_time(now);
            witness.start_scan_if_needed(now);
        }
        witness
    }

    /// A store has reported progress.
    pub fn add_report(&mut self, store: u64) {
        self.guard.add_report(store, self.began.elapsed());
        self.has_new_reports = true;
        self.last_report = Instant::now();
    }

    /// Like [`Witness::add_report`], for a report on the stream of the store.
    pub fn add_streamed_report(&mut self, store: u64) {
        self.streaming.insert(store);
        self.add_report(store);
    }

    /// The stream of a store has ended, or could not be opened.
    pub fn lose_contact(&mut self, store: u64) {
        if self.streaming.remove(&store) {
            self.contact_lost.insert(store, Instant::now());
        }
    }

    pub fn last_reading_of(&self, store: u64) -> Option<Reading> {
        self.guard.last_reading_of(store)
    }

    /// All stores have flushed on request, so waiting would bring no later reports.
    pub fn allow_round(&mut self) {
        if self.has_new_reports {
            self.last_round = None;
        }
    }

    /// See [`FlushGuard::restart_task`].
    pub fn restart_task(&mut self) {
        self.guard.restart_task();
    }

    /// Whether a round is pointless, because [pipelined transactions](crate::pipelined) need a scan or later reports.
    pub fn is_waiting(&mut self, reported: Ts) -> bool {
        self.collect_scan();
        !self.scanning.is_empty() || self.pipelined.needs_flush(reported)
    }

    /// Looks for pipelined writes between rounds. Returns whether to ask the stores to flush.
    pub fn tick(&mut self) -> bool {
        if let Some(Ok(Some(counts))) = self.counting.try_join_next() {
            for (store, writes) in counts.stores {
                self.pipelined.add_reading(store, writes);
            }
            self.pipelined.set_time(counts.now);
            self.start_scan_if_needed(counts.now);
        }

        let flush_interval = self.shared.options.policy.flush_interval;
        let since_last = self.last_reading.elapsed();
        if self.counting.is_empty() && self.pipelined.needs_reading(since_last, flush_interval) {
            self.last_reading = Instant::now();
            self.counting.spawn(count_writes(self.shared.clone()));
        }

        self.collect_scan();
        std::mem::take(&mut self.is_flush_due)
    }

    fn collect_scan(&mut self) {
        match self.scanning.try_join_next().and_then(Result::ok) {
            Some(Ok(scan)) => {
                let flush_interval = self.shared.options.policy.flush_interval;
                self.is_flush_due = scan.duration > max_wait(flush_interval);
                self.pipelined.add_scan(scan);
            }
            Some(Err(error)) => {
                self.is_scan_refused = error.class() == Class::Permanent;
                tracing::warn!(task = self.task.name, %error, "cannot check whether pipelined transactions are complete in the log");
            }
            None => {}
        }
    }

    fn start_scan_if_needed(&mut self, now: Ts) {
        if self.pipelined.needs_scan() && self.scanning.is_empty() {
            let ranges = self.task.encoded_ranges();
            self.scanning
                .spawn(scan_locks(self.channels.clone(), ranges, now));
        }
    }

    fn limit_for_pipelined(&mut self, flushed: Ts, now: Ts) -> Ts {
        let limit = self.pipelined.limit(flushed, now);
        self.start_scan_if_needed(now);
        // A log that never advances would lose more.
        if std::mem::take(&mut self.is_scan_refused) {
            self.is_unscanned = true;
            flushed
        } else {
            limit
        }
    }

    /// Judges a candidate, and seals the log up to what may become the checkpoint. `None` if the last round was too recent.
    /// `reported` exceeds the candidate only after the end of the task. `age` is the lag of the candidate.
    pub async fn check(
        &mut self,
        candidate: Ts,
        reported: Ts,
        age: Duration,
    ) -> Result<Option<Verdict>, CoordinatorError> {
        // Otherwise an archive that is always slow would only ever get unsealed checkpoints.
        if let Some(Ok(SealOutcome::Sealed(until))) = self.sealing.try_join_next() {
            return Ok(Some(self.conclude(until, true)));
        }
        let stores = self.shared.endpoints.borrow().len() as u64;
        let interval = round_interval(stores, self.has_new_reports, age);
        if self.last_round.is_some_and(|at| at.elapsed() < interval) {
            return Ok(None);
        }
        (self.last_round, self.has_new_reports) = (Some(Instant::now()), false);

        // A pipelined transaction may have been written and committed just before the flush that was reported.
        sleep_until(self.last_report + PUBLISH_DELAY).await;
        let unpublished = self.publish_counters().await;
        let mut readings = self.readings().await;
        for (store, reason) in unpublished {
            // The flush guard handles a store whose metrics cannot be read at all.
            if readings.get(&store).is_some_and(Option::is_some) {
                tracing::warn!(
                    task = self.task.name,
                    store,
                    reason,
                    "the metrics of the store may lack pipelined writes, so the checkpoint waits for a lock scan"
                );
                self.pipelined.add_stale_reading();
            }
        }

        let stored = self.shared.tasks.global_checkpoint(&self.task.name).await?;
        let asked = Instant::now();
        let now = self.shared.pd.tso().await?;
        let reported_age = lag(now, reported);
        let paused = self.shared.loads.lock().paused_within(reported_age, asked);
        if let Some(store) = paused {
            self.guard.forget_candidate();
            return Ok(Some(Verdict::BeforePause(store)));
        }

        let by_flushes = self.guard.judge(candidate, &readings, self.began.elapsed());
        let verdict = self.judge_loads(&readings).unwrap_or(by_flushes);
        if matches!(verdict, Verdict::Forget(_) | Verdict::Reloading(_)) && !self.is_scan_refused {
            // The next round may be a flush interval away, and a scan that started only then would need yet another flush.
            self.pipelined.set_time(now);
            self.start_scan_if_needed(now);
        }

        let Verdict::Raise(confirmed) = verdict else {
            return Ok(Some(verdict));
        };
        let flushed = if confirmed == candidate {
            reported
        } else {
            confirmed
        };
        let candidate = confirmed.min(self.limit_for_pipelined(flushed, now));
        if candidate < confirmed && candidate <= self.approved {
            return Ok(Some(Verdict::Pipelined));
        }
        let mut round = Round {
            registration: self.started,
            begin: self.begin,
            stored: stored.unwrap_or(self.begin),
            candidate,
            now,
            stores: Vec::new(),
        };
        loop {
            match self.seal(round.clone(), &readings).await {
                SealOutcome::Sealed(until) => return Ok(Some(self.conclude(until, true))),
                SealOutcome::Failed => return Ok(Some(self.conclude(candidate, false))),
                SealOutcome::Recount => sleep(RECOUNT_DELAY).await,
            }
            tracing::info!(
                task = self.task.name,
                "reading the counters of the stores again, because a flush is not counted yet"
            );
            if let Err(store) = update_readings(&mut readings, &self.readings().await) {
                return Ok(Some(Verdict::Forget(store)));
            }
            // An error would retain the reports, which the guard no longer checks.
            let stored = self.shared.tasks.global_checkpoint(&self.task.name).await;
            let (Ok(stored), Ok(now)) = (stored, self.shared.pd.tso().await) else {
                return Ok(Some(Verdict::Unsealed));
            };
            (round.stored, round.now) = (stored.unwrap_or(self.begin), now);
        }
    }

    /// Rejects the reports if a store has missed an event. The flush guard handles one whose metrics cannot be read.
    fn judge_loads(&mut self, readings: &Readings) -> Option<Verdict> {
        let (mut loads, mut verdict) = (self.shared.loads.lock(), None);
        for (&store, reading) in readings {
            if loads.take_loss(store) {
                self.guard.add_loss(store);
            }
            if reading.is_some() && loads.take_void_reports(store) {
                self.guard.forget_candidate();
                verdict = Some(Verdict::Reloading(store));
            }
        }
        verdict
    }

    fn conclude(&mut self, candidate: Ts, is_sealed: bool) -> Verdict {
        if is_sealed {
            self.lost.clear();
            self.is_unscanned &= self.pipelined.needs_scan();
        }
        if !self.seal_wait.allows_raise(is_sealed, self.began.elapsed()) {
            return Verdict::Unsealed;
        }
        self.approved = self.approved.max(candidate);
        Verdict::Raise(candidate)
    }

    async fn seal(&mut self, mut round: Round, readings: &Readings) -> SealOutcome {
        if !self.sealing.is_empty() {
            return SealOutcome::Failed;
        }
        for (&store, reading) in readings {
            if self.guard.take_left_early(store) && round.stored > self.approved {
                self.lost.insert(store);
            }
            let unwatched_since = self
                .contact_lost
                .get(&store)
                .map_or(Ts::ZERO, |lost| earlier(round.now, lost.elapsed()));
            round.stores.push(StoreReading {
                unwatched_since: Some(unwatched_since),
                store,
                counters: reading.map(|reading| reading.counters),
                baseline: self.baselines.get(&store).copied(),
                is_unchecked: if reading.is_some() {
                    self.is_unscanned
                } else {
                    self.guard.is_unchecked(store)
                },
                has_lost_flush: self.lost.contains(&store),
            });
        }
        self.sealing.spawn((self.seal)(round));
        let Ok(result) = timeout(SEAL_TIMEOUT, self.sealing.join_next()).await else {
            tracing::warn!(task = self.task.name, "sealing the log is slow");
            return SealOutcome::Failed;
        };
        result.and_then(Result::ok).unwrap_or(SealOutcome::Failed)
    }

    /// Returns the stores that may not have published their counters, and why.
    async fn publish_counters(&mut self) -> Vec<(u64, String)> {
        /// Each store takes many connections.
        const STORES_AT_ONCE: usize = 8;

        let endpoints = self.shared.endpoints.borrow().clone();
        let mut previous = std::mem::take(&mut self.publishers);
        let mut requests = Vec::new();
        for endpoint in endpoints.iter() {
            let endpoint = endpoint.clone();
            let mut publisher = match previous.remove(&endpoint.store_id) {
                Some((known, publisher)) if known == endpoint => publisher,
                _ => CounterPublisher::new(self.shared.pd.security(), &endpoint.address),
            };
            requests.push(async move {
                let result = publisher.publish().await;
                (endpoint, publisher, result)
            });
        }

        let mut results = iter(requests).buffer_unordered(STORES_AT_ONCE);
        let mut failures = Vec::new();
        while let Some((endpoint, publisher, result)) = results.next().await {
            let store = endpoint.store_id;
            failures.extend(result.err().map(|reason| (store, reason)));
            self.publishers.insert(store, (endpoint, publisher));
        }
        failures
    }

    async fn readings(&mut self) -> Readings {
        let read = self.read_stores().await.into_iter();
        read.map(|(store, read)| (store, read.map(|(reading, _)| reading)))
            .collect()
    }

    async fn read_stores(&mut self) -> Vec<(u64, Option<(Reading, OwnLog)>)> {
        // Its result would be older than this one.
        self.counting = JoinSet::new();
        self.last_reading = Instant::now();

        let (shared, task) = (&*self.shared, self.task.name.as_str());
        let (registered, start_ts) = (self.registered, Ts::new(self.task.info.start_ts));
        let pages = store_pages::read(shared, move |store, page| {
            load_repair::record(shared, store, task, registered, page);
            let log = read_metrics(page, task, start_ts);
            ((read_counters(page), log), Writes::read(page))
        })
        .await;

        let mut stores = Vec::new();
        for (store, read) in pages {
            let (read, writes) = read.unzip();
            if let Some(writes) = writes {
                self.pipelined.add_reading(store, writes);
            }
            stores.push((store, read));
        }
        stores
    }
}

/// The counts may be late, because they are not published first. That only starts a scan early: the next round reads them again.
async fn count_writes(shared: Arc<Leadership>) -> Option<WriteCounts> {
    let pages = store_pages::read(&shared, |_, page| Writes::read(page)).await;
    let stores: Vec<_> = pages
        .into_iter()
        .filter_map(|(store, writes)| Some((store, writes?)))
        .collect();
    let now = shared.pd.tso().await.ok()?;
    Some(WriteCounts { stores, now })
}

/// The minimum time between two rounds. Each round reads all stores, so one for each flush would cost the square of their number.
///
/// While flushes are staggered, the candidate is almost a flush interval old, and the wait adds only a fraction to that lag. A recent
/// candidate, as after a requested flush of all stores, hardly waits.
fn round_interval(stores: u64, has_new_reports: bool, age: Duration) -> Duration {
    if has_new_reports && age < REQUESTED_FLUSH_AGE {
        return Duration::from_secs(1);
    }
    let base = if has_new_reports {
        BASE_ROUND_INTERVAL.min(Duration::from_secs(stores))
    } else {
        BASE_ROUND_INTERVAL
    };
    (age / ROUNDS_PER_FLUSH).clamp(base, MAX_ROUND_INTERVAL)
}

/// Fails with a store that has restarted or no longer responds: the candidate may need flushes that only its earlier counters include.
fn update_readings(readings: &mut Readings, newer: &Readings) -> Result<(), u64> {
    for (store, reading) in readings {
        if let Some(reading) = reading {
            *reading = newer
                .get(store)
                .copied()
                .flatten()
                .filter(|newer| newer.follows(reading))
                .ok_or(*store)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rounds in ten flush intervals of 180 s, and the highest lag in seconds, if the flushes are spread evenly.
    fn simulate_rounds(stores: u64) -> (u64, u64) {
        const FLUSH_MS: u64 = 180_000;
        let spacing = FLUSH_MS / stores;
        let (mut rounds, mut last_round, mut checkpoint, mut max_lag) = (0, 0, spacing, 0_u64);
        for now in (FLUSH_MS + 1000..=11 * FLUSH_MS).step_by(1000) {
            let oldest_flush = now / spacing * spacing + spacing - FLUSH_MS;
            let interval = round_interval(stores, true, Duration::from_millis(now - oldest_flush));
            max_lag = max_lag.max(now - checkpoint);
            if oldest_flush > checkpoint && Duration::from_millis(now - last_round) >= interval {
                (rounds, last_round, checkpoint) = (rounds + 1, now, oldest_flush);
            }
        }
        (rounds, max_lag / 1000)
    }

    #[test]
    fn a_small_cluster_gets_a_round_for_each_flush() {
        for stores in [1, 3, 6] {
            assert_eq!(simulate_rounds(stores), (10 * stores, 180));
        }
        assert_eq!(round_interval(3, true, REQUESTED_FLUSH_AGE).as_secs(), 3);
        assert_eq!(round_interval(100, true, Duration::ZERO).as_secs(), 1);
    }

    #[test]
    fn the_number_of_rounds_does_not_grow_with_a_large_cluster() {
        let (rounds_of_ten, _) = simulate_rounds(10);
        for stores in [10, 100, 1000] {
            let (rounds, max_lag) = simulate_rounds(stores);
            assert!(rounds <= rounds_of_ten, "{stores} stores: {rounds}");
            assert!(max_lag <= 180 + 23, "{stores} stores: {max_lag} s");
        }
        let hours_old = round_interval(100, true, Duration::from_secs(7200));
        assert_eq!(hours_old, MAX_ROUND_INTERVAL);
    }

    #[test]
    fn a_recount_accepts_only_counters_of_the_same_process() {
        let reading = |started, flushes| {
            Some(Reading {
                counters: Counters {
                    started,
                    ..Counters::default()
                },
                flushes,
            })
        };
        let mut readings = Readings::from([(7, reading(1, 5)), (8, None)]);
        for newer in [None, reading(2, 6), reading(1, 0)] {
            assert_eq!(update_readings(&mut readings, &[(7, newer)].into()), Err(7));
        }
        let newer = Readings::from([(7, reading(1, 6)), (8, None)]);
        assert_eq!(update_readings(&mut readings, &newer), Ok(()));
        assert_eq!(readings, newer);
    }
}
