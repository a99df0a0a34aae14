//! Coordinates one task: collects what the stores report, and raises the checkpoint in PD.
//!
//! [`TaskCheckpoint`] decides; this file does the I/O. The checkpoint in PD is only ever raised: to the
//! minimum of what was reported for the whole task, in a transaction that fails if this process no
//! longer leads. It never rises
//!
//! - above PD's clock, which nothing durable can have passed;
//! - by what a stock TiKV reports of an earlier task ([`crate::own_log`]);
//! - by a report of a stock TiKV that no later flush has [confirmed](crate::spans::SpanMap::confirmed);
//! - by what a stock TiKV may not have flushed ([`crate::flush_guard`]);
//! - by what a stock TiKV reports after it has missed a pause or a stop ([`crate::task_loads`]);
//! - beyond a pipelined transaction that a stock TiKV has logged only in part;
//! - after GC has passed it, where only the coordinator would notice, until the archive has recorded the gap;
//! - while whoever runs beside it holds it ([`Coordinated::hold`]).
//!
//! A reported flush raises the checkpoint at once, without waiting for a tick. With many sidecars, further rises may wait for the next tick.
//! During a [round of requested flushes](crate::pacing), it waits for the other stores.

#[cfg(test)]
mod load_tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{StreamExt, iter};
use pitr_authority::CheckpointPermit;
use pitr_cluster::backoff::Backoff;
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::{Task, TaskError};
use pitr_cluster::tls::Security;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::TaskRanges;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use crate::CoordinatorError;
use crate::directory::Endpoint;
use crate::flush_guard::Verdict;
use crate::leadership::{Coordinated, Leadership, LostHistory, PauseCause, is_safe_to_resume};
use crate::load_repair;
use crate::own_log::{NO_LOG, NOT_KNOWN_YET, Registration, SETTLED, SpeaksSince};
use crate::pacing::{self, Event, FLUSH_TIMEOUT, Pacer};
use crate::policy::{LAG_MESSAGE, LagStage};
use crate::poll::{Polled, needs_early_polls, poll};
use crate::renewal;
use crate::repair_schedule::RepairSchedule;
use crate::status::{StoreHealth, StoreProgress, TaskProgress};
use crate::streams::{Heard, client, follow};
use crate::task_checkpoint::{Action, NextCheckpoint, TaskCheckpoint};
use crate::witness::Witness;

/// Messages of stores that wait; a full queue holds the streams back.
const QUEUE: usize = 1024;
/// Polled regions that are applied without yielding, as many as in a message of a store. The runtime also has to renew the lease.
const REPORTS_PER_SLICE: usize = 1024;
/// Delay before a failed attempt to raise the checkpoint is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Stores that are asked to flush at a time.
const AT_A_TIME: usize = 16;
/// An older checkpoint gains little from being written some seconds earlier.
const RECENT_CHECKPOINT: Duration = Duration::from_secs(30);

/// Until whoever runs beside a task coordinator has looked.
const NOT_LOOKED_YET: &str = "it is not known yet whether the archive belongs to this cluster";

/// Work that runs beside the coordinator.
enum Done {
    Clock(Result<Ts, CoordinatorError>),
    Polled(Result<Polled, CoordinatorError>),
    FlushesRequested,
    LocksResolved(Result<(), String>),
    /// The stores whose metrics show whether they have loaded the task.
    LoadsRead(Vec<u64>),
}

/// Why the checkpoint in PD was not raised.
#[derive(Debug, thiserror::Error)]
enum RaiseError {
    #[error(transparent)]
    Cluster(#[from] CoordinatorError),
    #[error("stores reported {reported}, which PD's clock has not reached")]
    AheadOfClock { reported: Ts },
    #[error(
        "GC passed the checkpoint {checkpoint}, its safepoint is {safe_point}: history after it may \
         be missing"
    )]
    HistoryLost { checkpoint: Ts, safe_point: Ts },
    #[error("{0}")]
    Held(String),
}

/// A failed attempt to raise the checkpoint, which is repeated.
struct Retry {
    at: Instant,
    error: RaiseError,
}

pub(crate) struct TaskCoordinator {
    shared: Arc<Leadership>,
    task: Task,
    /// Turns true while the task is paused.
    paused: watch::Receiver<bool>,
    /// Revision of the task's registration.
    registered: i64,
    /// The task has got new credentials since its start.
    is_renewed: bool,
    checkpoint: TaskCheckpoint,
    began: Instant,
    streams: BTreeMap<u64, (Endpoint, AbortHandle)>,
    speaks: SpeaksSince,
    following: JoinSet<()>,
    jobs: JoinSet<Done>,
    is_reading_clock: bool,
    is_polling: bool,
    is_resolving_locks: bool,
    is_reading_loads: bool,
    has_risen_since_tick: bool,
    /// No poll starts before this time.
    next_poll: Instant,
    /// The polls in a row that have not advanced the checkpoint.
    futile_polls: u32,
    /// Only flushes after this time count for some store, unless reports were forgotten since.
    counts_after: Ts,
    heard: (mpsc::Sender<Heard>, mpsc::Receiver<Heard>),
    retry: Option<Retry>,
    /// Why the witness has rejected the last reports; empty after it has accepted some. `retry` ends as soon as they are forgotten.
    rejection: String,
    /// Why the log could not continue after lost history when that was tried last.
    skip_trouble: String,
    /// When a pause was last found to be unsafe.
    pause_refused_at: Option<Instant>,
    /// Why the checkpoint must not rise now; empty if it may.
    hold: watch::Receiver<String>,
    /// Where the stores write the log themselves.
    witness: Option<Witness>,
    pacer: Pacer,
    /// The checkpoint that this process writes into the archive, if there is a witness.
    raised: watch::Sender<Ts>,
    repairs: RepairSchedule,
    /// The poll that is running began before the reports were forgotten.
    is_poll_outdated: bool,
    page: TaskProgress,
}

/// Serves a task until it is gone.
pub(crate) async fn run(shared: Arc<Leadership>, task: Task, paused: watch::Receiver<bool>) {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5), 11);
    let coordinator = loop {
        match TaskCoordinator::open(&shared, &task, &paused).await {
            Ok(Some(coordinator)) => break coordinator,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(task = task.name, %error, "the checkpoint of the task cannot be read");
                sleep(backoff.next_delay()).await;
            }
        }
    };
    coordinator.serve().await;
}

impl TaskCoordinator {
    /// Returns nothing if another task is registered under this name now.
    async fn open(
        shared: &Arc<Leadership>,
        task: &Task,
        paused: &watch::Receiver<bool>,
    ) -> Result<Option<TaskCoordinator>, CoordinatorError> {
        let registered = match shared.tasks.registration(&task.name).await? {
            Some((info, revision)) if info == task.info => revision,
            _ => return Ok(None),
        };
        let Some(started) = shared.tasks.start_revision(&task.name).await? else {
            return Ok(None);
        };
        let stored = shared.tasks.global_checkpoint(&task.name).await?;
        let now = shared.pd.tso().await?;
        let mut checkpoint = TaskCheckpoint::new(
            shared.options.policy.clone(),
            TaskRanges::new(task.encoded_ranges()),
            (Ts::new(task.info.start_ts), task.end_ts()),
            stored,
            now,
        );
        let witness = match &shared.options.sealers {
            Some(sealers) => {
                checkpoint.require_confirmation();
                let (begin, seal) = (checkpoint.current(), sealers(task));
                Some(
                    Witness::begin(
                        shared.clone(),
                        task.clone(),
                        registered,
                        started,
                        begin,
                        seal,
                    )
                    .await,
                )
            }
            None => None,
        };
        let (hold, held) = watch::channel(String::new());
        let mut following = JoinSet::new();
        if let Some(beside) = &shared.options.beside {
            hold.send_replace(NOT_LOOKED_YET.to_owned());
            following.spawn(beside(Coordinated {
                task: task.clone(),
                registered,
                endpoints: shared.endpoints.clone(),
                hold,
            }));
        }
        let pacer = Pacer::new(shared, task, &mut following);
        let raised = watch::Sender::new(Ts::ZERO);
        if witness.is_some() {
            following.spawn(pacing::write_checkpoints(
                shared.clone(),
                task.clone(),
                registered,
                raised.subscribe(),
            ));
        }
        let mut coordinator = TaskCoordinator {
            shared: shared.clone(),
            task: task.clone(),
            paused: paused.clone(),
            registered,
            is_renewed: started != registered,
            checkpoint,
            began: Instant::now(),
            streams: BTreeMap::new(),
            speaks: SpeaksSince::new(),
            following,
            jobs: JoinSet::new(),
            is_reading_clock: false,
            is_polling: false,
            is_resolving_locks: false,
            is_reading_loads: false,
            has_risen_since_tick: false,
            next_poll: Instant::now(),
            futile_polls: 0,
            counts_after: Ts::ZERO,
            heard: mpsc::channel(QUEUE),
            retry: None,
            rejection: String::new(),
            skip_trouble: String::new(),
            pause_refused_at: None,
            hold: held,
            witness,
            pacer,
            raised,
            repairs: RepairSchedule::default(),
            is_poll_outdated: false,
            page: TaskProgress::default(),
        };
        coordinator.publish_gc_need();
        coordinator.follow_stores();
        Ok(Some(coordinator))
    }

    async fn serve(mut self) {
        let mut endpoints = self.shared.endpoints.clone();
        let mut pauses = self.paused.clone();
        let mut tick = interval(self.shared.options.policy.tick());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        if self.is_renewed && self.task.paused {
            self.finish_renewal().await;
        }
        loop {
            let retry_at = self
                .retry
                .as_ref()
                .map(|retry| retry.at)
                .filter(|_| !self.pacer.is_collecting());
            tokio::select! {
                Some(heard) = self.heard.1.recv() => {
                    // A check by the witness takes seconds, which the report of the first store would waste.
                    if self.witness.is_some() && self.streams.len() > 1 {
                        self.pacer.expect_reports();
                    }
                    self.take_queued(heard).await;
                }
                event = self.pacer.next(self.checkpoint.current()) => self.pace(event).await,
                changed = endpoints.changed() => match changed {
                    Ok(()) => {
                        self.follow_stores();
                        self.repairs.check_soon();
                        self.show();
                        continue;
                    }
                    Err(_) => return,
                },
                Ok(()) = pauses.changed(), if self.witness.is_some() => {
                    self.restart_task();
                    continue;
                }
                _ = tick.tick() => {
                    self.has_risen_since_tick = false;
                    self.read_clock();
                    continue;
                }
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
                Some(done) = self.jobs.join_next() => match done {
                    Ok(done) => self.done(done).await,
                    Err(_) => {
                        // It is not known which job has panicked.
                        self.is_reading_clock = false;
                        self.is_polling = false;
                        self.is_resolving_locks = false;
                        self.is_reading_loads = false;
                    }
                },
            }
            if self.pacer.is_collecting() {
                continue;
            }
            let raised = self.raise_checkpoint().await;
            if let Err(RaiseError::Cluster(CoordinatorError::Task(TaskError::NotFound {
                ..
            }))) = raised
            {
                return;
            }
            self.retry = raised.err().map(|error| Retry {
                at: Instant::now() + RETRY_DELAY,
                error,
            });
            self.show();
        }
    }

    async fn pace(&mut self, event: Event) {
        match event {
            Event::RoundDue => {
                if self.may_request_flushes() {
                    self.pacer.start_round(self.witness.as_ref());
                } else {
                    self.pacer.restart();
                }
            }
            Event::ReportsCollected { was_requested } => {
                if let Ok(heard) = self.heard.1.try_recv() {
                    self.take_queued(heard).await;
                }
                if was_requested {
                    self.has_risen_since_tick = false;
                    self.witness.iter_mut().for_each(Witness::allow_round);
                    self.read_clock();
                }
            }
        }
    }

    fn may_request_flushes(&self) -> bool {
        !*self.paused.borrow() && !self.checkpoint.is_finished() && self.hold.borrow().is_empty()
    }

    /// Takes a limited number of messages, so that busy stores cannot delay the checkpoint and the ticks for ever.
    async fn take_queued(&mut self, first: Heard) {
        self.take(first);
        for _ in 0..QUEUE {
            yield_now().await;
            let Ok(heard) = self.heard.1.try_recv() else {
                return;
            };
            self.take(heard);
        }
    }

    fn take(&mut self, heard: Heard) {
        match heard {
            Heard::Flushed(store, told) => {
                if let Some(witness) = self.witness.as_mut().filter(|_| !told.is_empty()) {
                    witness.add_streamed_report(store);
                    if self.may_request_flushes() {
                        self.pacer.confirm(store);
                    }
                }
                for (range, ts) in told {
                    self.checkpoint.report(&range, ts);
                }
            }
            Heard::Speaks { store_id, since } => self.speaks_since(store_id, since),
            Heard::Health { store_id, health } => {
                if let StoreHealth::Failing { reason } = &health {
                    tracing::debug!(task = self.task.name, store_id, reason, "no flush events");
                    if let Some(witness) = &mut self.witness {
                        witness.lose_contact(store_id);
                    }
                }
                let unsupported = health == StoreHealth::Unsupported;
                if let Some(store) = self.page.stores.get_mut(&store_id) {
                    store.health = health;
                }
                if unsupported && self.speaks.contains_key(&store_id) {
                    self.speaks_since(store_id, Err(NO_LOG.to_owned()));
                }
            }
        }
    }

    /// Notes from when on a stock store speaks of this registration, or why it does not.
    fn speaks_since(&mut self, store_id: u64, since: Result<Ts, String>) {
        if let Some(store) = self.page.stores.get_mut(&store_id) {
            store.not_counted = since.clone().err().unwrap_or_default();
        }
        if let Ok(since) = &since {
            self.counts_after = self.counts_after.max(*since);
        }
        if let Some(known) = self.speaks.get_mut(&store_id) {
            *known = since;
        }
    }

    /// One stream to each store, begun anew where the store or its address is another one.
    fn follow_stores(&mut self) {
        let endpoints = self.shared.endpoints.borrow().clone();
        self.streams.retain(|_, (endpoint, stream)| {
            let stays = endpoints.contains(endpoint);
            if !stays {
                stream.abort();
            }
            stays
        });
        let known = |id: &u64| endpoints.iter().any(|endpoint| endpoint.store_id == *id);
        self.page.stores.retain(|id, _| known(id));
        self.speaks.retain(|id, _| known(id));
        for endpoint in endpoints.iter() {
            if self.streams.contains_key(&endpoint.store_id) {
                continue;
            }
            self.speaks.remove(&endpoint.store_id);
            let mut not_counted = String::new();
            if endpoint.own_status_address.is_some() {
                NOT_KNOWN_YET.clone_into(&mut not_counted);
                self.speaks
                    .insert(endpoint.store_id, Err(not_counted.clone()));
            }
            let registration = Registration {
                revision: self.registered,
                task: self.task.name.clone(),
                start_ts: Ts::new(self.task.info.start_ts),
                known_since: self.known_since(),
            };
            let (pd, metrics) = (self.shared.pd.clone(), self.shared.options.metrics.clone());
            let heard = self.heard.0.clone();
            let stream = follow(pd, metrics, endpoint.clone(), registration, heard);
            let stream = self.following.spawn(stream);
            let progress = StoreProgress {
                address: endpoint.address.clone(),
                health: StoreHealth::Connecting,
                not_counted,
            };
            self.page.stores.insert(endpoint.store_id, progress);
            self.streams
                .insert(endpoint.store_id, (endpoint.clone(), stream));
        }
        // Those that were aborted.
        while self.following.try_join_next().is_some() {}
    }

    /// A task that is paused with new credentials is loaded again, so no store can still log an earlier one of its name.
    fn known_since(&self) -> Instant {
        if self.is_renewed && self.task.paused {
            self.began.checked_sub(SETTLED).unwrap_or(self.began)
        } else {
            self.began
        }
    }

    /// Allows the checkpoint of this task to be raised, unless another coordinator leads by then.
    async fn permit(&self) -> Result<CheckpointPermit, TaskError> {
        let authority = &self.shared.authority;
        authority.permit(&self.task.name, self.registered).await
    }

    /// Raises the checkpoint in PD to what the stores reported.
    async fn raise_checkpoint(&mut self) -> Result<(), RaiseError> {
        if let NextCheckpoint::AheadOfClock(_) = self.checkpoint.next() {
            let now = self.shared.pd.tso().await.map_err(CoordinatorError::Pd)?;
            self.checkpoint.set_time(now, self.began.elapsed());
        }
        let next = match self.checkpoint.next() {
            NextCheckpoint::Unchanged => return Ok(()),
            NextCheckpoint::Raise(next) => next,
            NextCheckpoint::AheadOfClock(reported) => {
                let task = &self.task.name;
                tracing::error!(task, %reported, "stores reported a checkpoint ahead of PD's clock");
                return Err(RaiseError::AheadOfClock { reported });
            }
        };
        let held = self.hold.borrow().clone();
        if !held.is_empty() {
            return Err(RaiseError::Held(held));
        }

        // The witness limits its own rounds.
        let is_limited = self.has_risen_since_tick && self.witness.is_none();
        if is_limited && self.checkpoint.may_defer(next, self.streams.len()) {
            return Ok(());
        }

        if self.shared.options.history_unwatched {
            self.check_history().await?;
        }
        let reported = self.checkpoint.reported().max(next);
        if self
            .witness
            .as_mut()
            .is_some_and(|witness| witness.is_waiting(reported))
        {
            return Ok(());
        }
        // Before the seal, which makes a time exact at once if another advancer has published it.
        let recovery = &self.shared.options.recovery;
        recovery.record_losses_until(&self.task, next).await;
        let next = self.witnessed(next, reported).await?;

        let raised = match self.permit().await {
            Ok(permit) => permit.raise_global(&self.shared.tasks, next).await,
            Err(error) => Err(error),
        };
        match raised {
            Ok(stored) => {
                self.has_risen_since_tick = true;
                self.checkpoint.set_stored(stored);
                self.checkpoint.set_approved(next);
                self.publish_gc_need();
                if self.checkpoint.lag_of(next) < RECENT_CHECKPOINT {
                    self.raised.send_replace(next);
                }
                Ok(())
            }
            Err(error) => {
                if !matches!(error, TaskError::NotFound { .. }) {
                    tracing::warn!(task = self.task.name, %error, "the checkpoint is not raised");
                }
                if matches!(error, TaskError::Contended { .. }) {
                    // A full channel means that the election is being checked already.
                    let _ = self.shared.doubt.try_send(());
                }
                Err(CoordinatorError::Task(error).into())
            }
        }
    }

    /// What may become the checkpoint, by the counters of stores that write the log themselves.
    async fn witnessed(&mut self, candidate: Ts, reported: Ts) -> Result<Ts, RaiseError> {
        let Some(witness) = &mut self.witness else {
            return Ok(candidate);
        };
        let age = self.checkpoint.lag_of(candidate);
        let reason = match witness.check(candidate, reported, age).await? {
            Some(Verdict::Raise(ts)) => {
                self.rejection.clear();
                return Ok(ts);
            }
            Some(Verdict::Wait(store)) => {
                format!(
                    "a flush of store {store} may have failed, so its progress counts only after its next flush"
                )
            }
            Some(Verdict::Forget(store)) => {
                self.forget_reports();
                format!(
                    "store {store} has restarted or does not show its metrics, so its last progress does not count"
                )
            }
            Some(Verdict::Unsealed) => {
                self.forget_reports();
                "the log cannot be sealed, because the archive is slow or unavailable".to_owned()
            }
            Some(Verdict::Pipelined) => {
                self.forget_reports();
                "a pipelined transaction may be incomplete in the log, so progress counts only after the next flush".to_owned()
            }
            Some(Verdict::Reloading(store)) => {
                self.forget_reports();
                if self.shared.loads.lock().is_incomplete(store) {
                    self.repairs.check_soon();
                }
                format!(
                    "the progress of store {store} counts only after it has reloaded the task and flushed twice"
                )
            }
            // The reports remain: later ones replace them, and a lock that holds them back has to be searched for.
            Some(Verdict::BeforePause(store)) => {
                format!(
                    "store {store} has discarded its unflushed changes at a pause, so only progress beyond that pause counts"
                )
            }
            None => self.rejection.clone(),
        };
        self.rejection.clone_from(&reason);
        Err(RaiseError::Held(reason))
    }

    /// The stock stores have unloaded or loaded the task.
    fn restart_task(&mut self) {
        self.witness.iter_mut().for_each(Witness::restart_task);
        self.forget_reports();
        self.repairs.restart();
        self.pacer.restart();
    }

    fn forget_reports(&mut self) {
        while let Ok(message) = self.heard.1.try_recv() {
            if !matches!(message, Heard::Flushed(..)) {
                self.take(message);
            }
        }
        self.is_poll_outdated = self.is_polling;
        self.counts_after = Ts::ZERO;
        self.checkpoint.forget_reports();
    }

    /// Checks that GC has not passed the checkpoint. Sidecars notice that themselves; a stock TiKV
    /// does not.
    async fn check_history(&mut self) -> Result<(), RaiseError> {
        let safe_point = self.shared.pd.gc_safe_point().await;
        let safe_point = safe_point.map_err(CoordinatorError::Pd)?;
        if is_history_lost(self.checkpoint.current(), safe_point) {
            self.refresh_checkpoint().await?;
        }
        if self.checkpoint.check_history(safe_point) {
            return Ok(());
        }
        let checkpoint = self.checkpoint.current();
        let is_new = self
            .retry
            .as_ref()
            .is_none_or(|retry| !matches!(retry.error, RaiseError::HistoryLost { .. }));
        if is_new {
            tracing::error!(task = self.task.name, %checkpoint, %safe_point,
                "GC passed the checkpoint: it is not raised until the gap is recorded");
        }
        Err(RaiseError::HistoryLost {
            checkpoint,
            safe_point,
        })
    }

    fn publish_gc_need(&mut self) {
        let is_paused = *self.paused.borrow();
        let need = self.checkpoint.gc_need(self.began.elapsed(), is_paused);
        // A task that was removed meanwhile has no entry any more, and must not get one back.
        if let Some(known) = self.shared.needs.lock().get_mut(&self.task.name) {
            *known = need;
        }
    }

    /// Reads PD's clock, on which all that is done at a tick depends. One question at a time.
    fn read_clock(&mut self) {
        if !std::mem::replace(&mut self.is_reading_clock, true) {
            let pd = self.shared.pd.clone();
            self.jobs
                .spawn(async move { Done::Clock(pd.tso().await.map_err(Into::into)) });
        }
    }

    async fn done(&mut self, done: Done) {
        match &done {
            Done::Clock(_) => self.is_reading_clock = false,
            Done::LocksResolved(_) => self.is_resolving_locks = false,
            Done::LoadsRead(_) => self.is_reading_loads = false,
            Done::FlushesRequested => {}
            Done::Polled(polled) => {
                let regions = polled.as_ref().map_or(0, |it| it.told.len() + it.failures);
                self.delay_next_poll(regions);
                self.is_polling = false;
                if std::mem::take(&mut self.is_poll_outdated) {
                    return;
                }
            }
        }

        match done {
            Done::Clock(Ok(now)) => {
                self.checkpoint.set_time(now, self.began.elapsed());
                self.tick().await;
            }
            Done::Polled(Ok(polled)) => self.polled(polled).await,
            Done::LoadsRead(stores) => self.repair_loads(&stores).await,
            Done::Clock(Err(error)) | Done::Polled(Err(error)) => {
                tracing::debug!(task = self.task.name, %error, "the cluster does not answer");
            }
            Done::LocksResolved(Err(why)) => {
                tracing::warn!(task = self.task.name, why, "locks could not be resolved");
            }
            Done::FlushesRequested | Done::LocksResolved(Ok(())) => {}
        }
    }

    /// Asks the stock stores whether they have loaded the task, if that is due.
    fn read_loads(&mut self) {
        if self.witness.is_none() || self.is_reading_loads || self.checkpoint.is_finished() {
            return;
        }
        if self.repairs.start_check(self.began.elapsed()) {
            self.is_reading_loads = true;
            let (shared, task) = (self.shared.clone(), self.task.name.clone());
            let reading = load_repair::read_stores(shared, task, self.registered);
            self.jobs
                .spawn(async move { Done::LoadsRead(reading.await) });
        }
    }

    async fn repair_loads(&mut self, stores: &[u64]) {
        let is_paused = *self.paused.borrow();
        let faults = self.shared.loads.lock().faults(stores, is_paused);
        let (checkpoint, now) = (self.checkpoint.current(), self.began.elapsed());
        let Some((store, fault)) = self.repairs.choose(&faults, checkpoint, now) else {
            return;
        };
        // The stores scan from the checkpoint, so that must first be moved past a gap.
        if !is_paused && !self.is_history_there(false).await {
            return;
        }
        // The watch of the registry may not see so short a pause.
        let is_safe = load_repair::repair(&self.shared, &self.task, store, fault).await;
        self.repairs.set_refused(!is_safe);
        if is_safe {
            self.restart_task();
        }
    }

    async fn tick(&mut self) {
        if !self.pacer.is_collecting() {
            self.checkpoint.set_pace(self.pacer.achieved());
        }
        self.publish_gc_need();
        self.read_loads();
        let is_paused = *self.paused.borrow();
        let is_running = !is_paused && !self.checkpoint.is_finished();
        // TiKV reports progress even after GC has passed the checkpoint, so no lagging region would prompt this check.
        if self.shared.options.history_unwatched
            && is_running
            && self.checkpoint.needs_history_check()
        {
            self.is_history_there(false).await;
        }
        if is_running && self.witness.as_mut().is_some_and(Witness::tick) {
            self.request_flushes();
        }

        // Finding this range takes a pass over all regions, which is too slow for each report.
        let lowest = self.checkpoint.lowest();
        self.page.lowest_range = lowest
            .map(|(range, _)| format!("{range:?}"))
            .unwrap_or_default();

        let is_early = needs_early_polls(&self.page.stores, &self.speaks);
        let actions = self
            .checkpoint
            .tick(self.began.elapsed(), is_paused, !is_early);
        if !actions.iter().any(|a| matches!(a, Action::PollRegions(_))) {
            self.explain(None, "");
            self.futile_polls = 0;
        }
        let decided_at = self.checkpoint.current();
        for action in actions {
            if self.checkpoint.current() > decided_at {
                // It was moved behind lost history: the task must not be paused because of its lag before that.
                break;
            }
            self.perform(action).await;
        }
    }

    async fn perform(&mut self, action: Action) {
        let task = self.task.name.clone();
        match action {
            Action::PollRegions(ranges) => {
                // Sidecars that miss history stop, so their regions lag.
                if !*self.paused.borrow() && !self.shared.options.history_unwatched {
                    self.is_history_there(false).await;
                }
                self.poll(ranges);
            }
            Action::ReportLag(LagStage::Urge, lag) => {
                let seconds = lag.as_secs();
                tracing::error!(task, seconds, "the task lags by half of its limit");
            }
            Action::ReportLag(_, lag) => {
                tracing::warn!(task, seconds = lag.as_secs(), "the task lags");
            }
            Action::RequestFlushes => self.request_flushes(),
            Action::Pause(lag) => self.pause(lag.as_secs()).await,
            Action::TryResume => self.try_resume().await,
            Action::ResolveLocks(ranges, target) => self.resolve_locks(ranges, target),
        }
    }

    fn all_report(&self) -> bool {
        self.page.stores.values().all(|store| store.health.tells())
    }

    /// Why no store's progress counts, if that is so.
    fn why_no_store_counts(&self) -> Option<String> {
        let reason = |store: &u64| self.speaks.get(store)?.clone().err();
        let reasons: Option<Vec<String>> = self.streams.keys().map(reason).collect();
        reasons?.into_iter().next()
    }

    /// Whether the checkpoint needs a flush that is not overdue yet, and that the streams will report.
    fn is_awaiting_flush(&mut self) -> bool {
        let threshold = self.checkpoint.poll_threshold(true);
        let witness = self.witness.as_mut();
        let is_waiting = witness.is_some_and(|witness| witness.is_waiting(threshold));
        self.all_report() && (is_waiting || threshold < self.counts_after)
    }

    fn delay_next_poll(&mut self, regions: usize) {
        let policy = &self.shared.options.policy;
        self.next_poll = Instant::now() + policy.poll_pause(regions, self.futile_polls);
    }

    fn poll(&mut self, ranges: Vec<EncodedRange>) {
        if self.is_polling || Instant::now() < self.next_poll {
            return;
        }

        // A poll may list all regions, so there is none whose answers could not advance the checkpoint.
        if let Some(reason) = self.why_no_store_counts() {
            return self.explain(None, &reason);
        }
        if self.is_awaiting_flush() {
            return self.explain(None, "the next flush of its store is not due yet");
        }

        self.is_polling = true;
        let (shared, registered) = (self.shared.clone(), self.registered);
        let speaks = self.speaks.clone();
        self.jobs.spawn(async move {
            let endpoints = shared.endpoints.borrow().clone();
            Done::Polled(poll(&shared.pd, &endpoints, registered, &speaks, &ranges).await)
        });
    }

    async fn polled(&mut self, polled: Polled) {
        if let Some(witness) = &mut self.witness {
            polled
                .stores
                .iter()
                .for_each(|store| witness.add_report(*store));
        }

        let regions = polled.told.len() + polled.failures;
        let before = self.checkpoint.reported();
        for (index, (range, ts)) in polled.told.into_iter().enumerate() {
            self.checkpoint.report(&range, ts);
            if index % REPORTS_PER_SLICE == 0 {
                yield_now().await;
            }
        }

        self.futile_polls = if self.checkpoint.reported() > before {
            0
        } else {
            self.futile_polls.saturating_add(1)
        };
        self.delay_next_poll(regions);

        match polled.failed {
            Some((region, store, why)) => self.explain(Some((region, store)), &why),
            None => self.explain(
                polled.first,
                "its store responds, but its checkpoint is stalled: an unfinished transaction holds a lock there, or its \
                 flushes fail",
            ),
        }
    }

    fn explain(&mut self, region: Option<(u64, u64)>, reason: &str) {
        self.page.lowest_region = region.map(|(region, _)| region);
        self.page.lowest_store = region.map(|(_, store)| store).filter(|store| *store > 0);
        self.page.reason = reason.to_owned();
    }

    /// Runs before any report counts. A task that was paused for another reason stays paused, but the stores have loaded it too.
    async fn finish_renewal(&mut self) {
        let recovery = self.shared.options.recovery.clone();
        if self.is_paused_for_renewal().await {
            self.try_resume().await;
        } else if self.witness.is_some() && recovery.check_safe_change(&self.task).await.is_ok() {
            self.unload().await;
        }
        self.restart_task();
    }

    async fn is_paused_for_renewal(&mut self) -> bool {
        let pause = self.shared.tasks.pause_value(&self.task.name).await;
        let recovery = &self.shared.options.recovery;
        matches!(pause, Ok(Some(value)) if recovery.pause_cause(&value) == PauseCause::Renewal)
    }

    /// Returns whether the pause could be repeated.
    async fn unload(&mut self) -> bool {
        let task = &self.task.name;
        let unloaded = renewal::unload(&self.shared, task, self.registered).await;
        unloaded
            .inspect_err(|error| tracing::warn!(task, %error, "the pause cannot be repeated"))
            .is_ok()
    }

    /// Resumes a task that nobody asked to be paused. If GC has passed its checkpoint meanwhile, the log continues after
    /// the history that is gone, or stays paused where that is not possible.
    async fn try_resume(&mut self) {
        let is_unloaded = self.is_paused_for_renewal().await && self.unload().await;
        let shared = self.shared.clone();
        let (tasks, task) = (&shared.tasks, self.task.name.clone());
        let Ok(Some((value, paused))) = tasks.pause_with_revision(&task).await else {
            return;
        };
        let cause = shared.options.recovery.pause_cause(&value);
        let is_allowed = match cause {
            PauseCause::Operator => false,
            PauseCause::TemporaryFailure => true,
            PauseCause::Renewal => is_unloaded,
            PauseCause::Lag => self.checkpoint.may_resume_after_lag(self.began.elapsed()),
        };
        if !is_allowed {
            return;
        }
        if !is_safe_to_resume(shared.options.recovery.as_ref(), &self.task, cause).await {
            return self.checkpoint.resume_attempted();
        }
        if !self.is_history_there(true).await {
            return self.checkpoint.resume_attempted();
        }
        // Somebody may have asked for a pause while the archive was checked.
        match tasks.resume_unchanged(&task, paused).await {
            Ok(true) if cause == PauseCause::Renewal => {
                tracing::info!(task, "the stores use the new credentials")
            }
            Ok(true) => tracing::warn!(task, ?cause, "the paused task was resumed"),
            Ok(false) => {
                tracing::info!(task, "another process resumed the task, or paused it again")
            }
            Err(error) => tracing::warn!(task, %error, "the task cannot be resumed"),
        }
        self.checkpoint.resume_attempted();
        if cause == PauseCause::Lag {
            self.checkpoint.resumed_after_lag(self.began.elapsed());
        }
    }

    /// Returns whether the stores have everything after the checkpoint. If GC has removed some of it, the checkpoint is
    /// moved behind that where possible.
    async fn is_history_there(&mut self, is_paused: bool) -> bool {
        let Ok(safe_point) = self.shared.pd.gc_safe_point().await else {
            return false;
        };
        if !is_history_lost(self.checkpoint.current(), safe_point) {
            return true;
        }
        // Another coordinator may have moved it.
        if self.refresh_checkpoint().await.is_err() {
            return false;
        }
        let checkpoint = self.checkpoint.current();
        if !is_history_lost(checkpoint, safe_point) {
            return true;
        }
        let lost = LostHistory {
            checkpoint,
            safe_point,
            is_paused,
        };
        match self.skip_lost_history(lost).await {
            Ok(is_skipped) => is_skipped,
            Err(reason) => {
                let task = &self.task.name;
                if reason != self.skip_trouble {
                    tracing::warn!(
                        task,
                        reason,
                        "the log cannot continue after the lost history yet"
                    );
                }
                self.skip_trouble = reason;
                false
            }
        }
    }

    async fn skip_lost_history(&mut self, lost: LostHistory) -> Result<bool, String> {
        // A sidecar checks that the archive is its own before it reports a loss. TiKV does not.
        let held = self.hold.borrow().clone();
        if self.shared.options.history_unwatched && !held.is_empty() {
            return Err(held);
        }

        let shared = self.shared.clone();
        let (tasks, task) = (&shared.tasks, &self.task.name);
        let recovery = &shared.options.recovery;
        let Some(from) = recovery.skip_lost_history(&self.task, lost).await? else {
            return Ok(false);
        };
        let permit = self.permit().await.map_err(|error| error.to_string())?;
        let raised = permit.raise_global(tasks, from).await;
        let stored = raised.map_err(|error| error.to_string())?;
        // What stores reported of the history that is gone; without this they would be taken for new.
        let forgotten = tasks.forget_errors(task).await;
        forgotten.map_err(|error| error.to_string())?;
        tracing::error!(
            task,
            lost_after = %lost.checkpoint,
            lost_until = %stored,
            "GC removed history that the log needed, and the archive has a gap there: the log continues after it, and a \
             snapshot follows"
        );
        self.checkpoint.set_stored(stored);
        self.checkpoint.set_approved(from);
        self.publish_gc_need();
        Ok(true)
    }

    /// Reads the checkpoint that PD holds, before something is done that cannot be taken back: another coordinator may
    /// reach stores that this one does not. Returns whether it had risen.
    async fn refresh_checkpoint(&mut self) -> Result<bool, CoordinatorError> {
        let stored = self.shared.tasks.global_checkpoint(&self.task.name).await?;
        let risen = stored.filter(|stored| *stored > self.checkpoint.current());
        if let Some(stored) = risen {
            self.checkpoint.set_stored(stored);
        }
        Ok(risen.is_some())
    }

    async fn pause(&mut self, seconds: u64) {
        const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
        if self
            .pause_refused_at
            .is_some_and(|at| at.elapsed() < RECHECK_INTERVAL)
        {
            return;
        }
        if self.refresh_checkpoint().await.is_ok_and(|risen| risen) {
            return;
        }
        let task = &self.task.name;
        let recovery = &self.shared.options.recovery;
        if let Err(reason) = recovery.check_safe_change(&self.task).await {
            // The coordinator releases GC at the limit whether or not the task is paused.
            tracing::error!(
                task,
                seconds,
                reason,
                "the task is over its lag limit, but is not paused"
            );
            self.pause_refused_at = Some(Instant::now());
            return;
        }
        let why = format!("{LAG_MESSAGE}{seconds} s, the limit is reached");
        let value = recovery.pause_value(&why);
        match self.shared.tasks.pause(task, value).await {
            Ok(paused) => tracing::error!(task, seconds, paused, "the task is paused"),
            Err(error) => tracing::warn!(task, %error, "the task cannot be paused"),
        }
    }

    /// Asks every store to flush. Their errors say what is wrong.
    fn request_flushes(&mut self) {
        let endpoints = self.shared.endpoints.borrow().clone();
        let pd = self.shared.pd.clone();
        self.jobs.spawn(async move {
            let requests = iter(endpoints.iter());
            requests
                .for_each_concurrent(AT_A_TIME, |endpoint| {
                    futures::FutureExt::map(flush_now(pd.security(), endpoint), drop)
                })
                .await;
            Done::FlushesRequested
        });
    }

    fn resolve_locks(&mut self, ranges: Vec<EncodedRange>, target: Ts) {
        let Some(locks) = self.shared.options.locks.clone() else {
            return;
        };
        // A search of many regions may outlast the interval between two of them.
        if std::mem::replace(&mut self.is_resolving_locks, true) {
            return;
        }

        tracing::info!(task = self.task.name, %target, ranges = ranges.len(), "looking for locks");
        self.jobs
            .spawn(async move { Done::LocksResolved(locks(ranges, target).await) });
    }

    fn show(&mut self) {
        self.page.global = self.checkpoint.stored().map_or(0, Ts::get);
        self.page.lowest = self.checkpoint.reported().get();
        self.page.is_idle = self.pacer.is_idle();
        self.page.trouble = self
            .retry
            .as_ref()
            .map_or_else(|| self.rejection.clone(), |retry| retry.error.to_string());
        if !self.shared.needs.lock().contains_key(&self.task.name) {
            // Removed meanwhile.
            return;
        }
        let mut page = self.page.clone();
        for (store, fault) in self.repairs.unrepairable() {
            if let Some(progress) = page.stores.get_mut(&store) {
                progress.set_needs_restart(fault);
            }
        }
        self.shared.status.send_if_modified(|status| {
            let before = status.tasks.insert(self.task.name.clone(), page.clone());
            before.as_ref() != Some(&page)
        });
    }
}

/// Asks a store to flush its logs. A failure is only logged.
/// Returns false if the store has no such call, as in TiKV before 8.5.6.
pub async fn flush_now(security: &Security, endpoint: &Endpoint) -> bool {
    flush_task(security, endpoint, None).await
}

/// Like [`flush_now`]. A sidecar flushes only the named task.
pub async fn flush_task(security: &Security, endpoint: &Endpoint, task: Option<&str>) -> bool {
    let store = endpoint.store_id;
    let mut client = match client(security, &endpoint.address) {
        Ok(client) => client,
        Err(error) => {
            tracing::warn!(store, %error, "the store cannot be asked to flush");
            return true;
        }
    };
    match timeout(FLUSH_TIMEOUT, client.flush_now(pacing::flush_request(task))).await {
        Ok(Ok(answer)) => {
            for result in answer.into_inner().results {
                let (task, why) = (result.task_name, result.error_message);
                if !result.success {
                    // A TiKV also gives this answer when another request has replaced this one.
                    tracing::warn!(store, task, why, "a requested flush failed");
                }
            }
        }
        Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => return false,
        Ok(Err(status)) => tracing::warn!(store, %status, "the store does not flush when asked"),
        Err(_) => tracing::warn!(store, "the store did not flush in time"),
    }
    true
}
