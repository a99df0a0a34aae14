//! One session of a task: it loads the task, captures changes, flushes and publishes until something ends it. The next session begins again
//! at what is durable. Nothing is carried over, so nothing outdated can be trusted by mistake.

use std::sync::Arc;
use std::time::Duration;

use pitr_archive::encryption::write_keys;
use pitr_authority::history::FORK_CODE;
use pitr_authority::{AuthorityError, LogAuthority};
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::Task;
use pitr_format::{Ts, r_keys};
use pitr_observer::flush_loop::EndReason;
use pitr_observer::log_writer::{Step, StepError, WriteError};
use pitr_observer::{
    FlushSchedule, Flusher, FlusherConfig, LogWriter, Observer, ObserverConfig, Published,
    Publisher, PublisherConfig,
};
use pitr_operations::cluster::members;
use pitr_operations::cluster::task_state::{self, HeldBy};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::log::status::GAP_CODE;
use pitr_operations::log::uncaptured_keys;
use pitr_operations::preflight::tikv_version;
use pitr_operations::{storage, time};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Capture;
use super::br_restores::BrRestores;
use super::requirements::{self, Requirements};
use super::runner::{Inbox, Stop, asked_to_stop};
use super::source::{Lost, Source};
use crate::log_backup::orders::Orders;
use crate::serve::authority::checkpoint_sink::CheckpointSink;
use crate::serve::authority::log_host::{SidecarLogHost, check_clock};
use crate::serve::reporting::BackgroundTask;
use crate::serve::reporting::checkpoint_blockers::Rate;
use crate::serve::reporting::lag::{self, LagClock};

/// How often the size of the buffered changes is checked.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the last flush may take when the sidecar is asked to leave.
const DRAIN_LIMIT: Duration = Duration::from_secs(20);
/// How long it may take once the task is gone.
const CLOSE_LIMIT: Duration = Duration::from_secs(5);
/// How much longer a step may take that was under way then.
const STEP_LIMIT: Duration = Duration::from_secs(5);

/// Why a session ended.
pub(super) enum End {
    /// It was asked to; whether everything read became durable.
    Stopped {
        /// False when the last flush failed.
        clean: bool,
    },
    /// History is missing, or that of the archive is another one: retrying cannot help.
    Broken {
        /// As PD and the metrics are told.
        code: &'static str,
        /// In words.
        reason: String,
    },
    /// The archive reaches the end of the task.
    Finished,
    /// Try again later.
    Failed {
        /// Why.
        failure: Failure,
        /// Whether it flushed at least once.
        ran: bool,
        /// Whether everything that it read became durable.
        clean: bool,
    },
    /// BR restores into the keys of the task: continue once that is over.
    Suspended {
        /// The key of the restore in PD.
        restore: String,
    },
    /// Unrecoverable: the process must exit.
    Fatal(Failure),
}

/// Runs one session.
pub(super) async fn run(capture: &Arc<Capture>, task: &Task, inbox: &mut Inbox) -> End {
    let loaded = tokio::select! {
        loaded = Session::load(capture, task) => loaded,
        _ = inbox.stopped_while("the task is being loaded") => {
            let clean = !capture.cluster.is_pd_away();
            return End::Stopped { clean };
        }
    };
    let session = match loaded {
        Ok(session) => session,
        Err(end) => return end,
    };
    let cut_off = cut_off(capture, inbox.stop.clone());
    tokio::select! {
        biased;
        end = cut_off => end,
        end = session.tail(inbox) => end,
    }
}

/// Waits until the session has to end although a step of it may be under way: the task is gone, or the last flush
/// takes too long, for example because the storage hangs. A flush needs PD to say the time and whose the store is, so
/// without PD it is not waited for.
async fn cut_off(capture: &Capture, mut stop: watch::Receiver<Stop>) -> End {
    let limit = match asked_to_stop(&mut stop).await {
        Stop::Drop => return End::Stopped { clean: true },
        Stop::Close => CLOSE_LIMIT,
        Stop::Drain | Stop::No => DRAIN_LIMIT + STEP_LIMIT,
    };
    let deadline = Instant::now() + limit;
    while !capture.cluster.is_pd_away() && Instant::now() < deadline {
        sleep(SIZE_CHECK_INTERVAL).await;
    }
    End::Stopped { clean: false }
}

struct Session {
    capture: Arc<Capture>,
    task: String,
    /// Revision of its registration.
    registered: i64,
    start_ts: Ts,
    writer: LogWriter<SidecarLogHost>,
    source: Source,
    rate: Rate,
    /// Why the log does not advance at the moment.
    trouble: Option<String>,
    flushes: u64,
    clock: Arc<LagClock>,
    /// What PD holds, whoever raised it.
    global: watch::Receiver<Option<Ts>>,
    restores: BrRestores,
    /// Whether a restore by BR can end the store that is tailed.
    is_endangered_by_restores: bool,
    /// Followed by the GC safepoint.
    checkpoints: watch::Sender<Ts>,
    _background: Vec<BackgroundTask>,
}

/// A task whose log can be written.
struct LogStart<'a> {
    task: &'a Task,
    /// Revision of its registration.
    registered: i64,
    /// The checkpoint that PD holds, if any.
    stored: Option<Ts>,
    authority: Arc<LogAuthority>,
}

impl Session {
    async fn load(capture: &Arc<Capture>, task: &Task) -> Result<Session, End> {
        let (reports, cluster) = (&capture.reports, &capture.cluster);
        reports.board.task(&task.name, |status| {
            status.storage = storage::url_of_task(&task.info);
        });
        requirements::check_task(task).map_err(End::not_loaded)?;
        let ranges = task.encoded_ranges();
        let restores = BrRestores::of(&capture.imports, &ranges);
        let stores = cluster
            .tikv_stores()
            .await
            .map_err(|error| End::not_loaded(error.into()))?;
        let is_endangered_by_restores = tikv_version::aborts_at_old_commits(&stores);
        if let Some(restore) = restores.running().filter(|_| is_endangered_by_restores) {
            return Err(End::Suspended { restore });
        }
        let mut requirements = Requirements::new(capture);
        requirements
            .check_writers()
            .await
            .map_err(End::not_loaded)?;
        let registered = registered(capture, task).await?;
        // GC is held before anything that may take its time, such as a storage that is away.
        let (stored, global) = durable_start(capture, task, &mut requirements).await?;
        let authority = open_archive(capture, task, registered).await?;
        let archive = authority.archive();
        let versions = requirements.check_versions(&stores, stored, &archive);
        versions.await.map_err(End::not_loaded)?;
        authority.check_history().await.map_err(End::of_history)?;
        let start = LogStart {
            task,
            registered,
            stored,
            authority,
        };
        if global >= task.end_ts() {
            return Err(finish(capture, &start).await);
        }
        let now = cluster.now().await.map_err(End::not_loaded)?;
        check_clock(now, global).map_err(End::not_loaded)?;
        let flushes = requirements.check_flushes(task, now);
        flushes.await.map_err(End::not_loaded)?;
        Session::begin(
            capture,
            start,
            restores,
            is_endangered_by_restores,
            global,
            now,
        )
        .await
    }

    /// Starts everything that captures the task from its checkpoint `global`.
    async fn begin(
        capture: &Arc<Capture>,
        start: LogStart<'_>,
        restores: BrRestores,
        is_endangered_by_restores: bool,
        global: Ts,
        now: Ts,
    ) -> Result<Session, End> {
        let (task, registered) = (start.task, start.registered);
        let (ranges, env) = (task.encoded_ranges(), capture.env.clone());
        let archive = start.authority.archive();
        let keys = write_keys(archive.as_ref(), env.clock.as_ref(), task.is_encrypted()).await;
        let cipher = keys
            .map_err(|error| End::not_loaded(error.into()))?
            .map(|keys| keys.slices);
        let flusher = Flusher::open(archive.clone(), flusher_config(capture), &env)
            .await
            .map_err(|error| failed(storage::code_of_cause(&error, error.class()), &error))?;
        if flusher
            .previous_writer()
            .is_some_and(r_keys::may_be_omitted_by)
        {
            uncaptured_keys::request_snapshot(&capture.cluster, task, &archive)
                .await
                .map_err(End::not_loaded)?;
        }
        let publisher = open_publisher(capture, &start).await?;
        let tables = &capture.service.tables;
        tables.load(&task.name, registered, &ranges);
        let followed_global = capture.cluster.tasks.follow_global(&task.name, registered);
        let observer = Observer::start_with_cipher(
            observer_config(capture),
            env.clone(),
            ranges.clone(),
            cipher,
        )
        .map_err(|error| failed(Code::Internal, &error))?;
        let frontier = publisher.frontier();
        let source = Source::start(
            capture,
            ranges,
            frontier.clone(),
            observer.clone(),
            &task.name,
        );
        let (checkpoints, followed) = watch::channel(global);
        let safepoint = capture.gc.clone().follow(task.name.clone(), followed);
        let start_ts = Ts::new(task.info.start_ts);
        let clock = LagClock::new(now, publisher.published().object.max(start_ts));
        let lag = lag::show(capture.reports.clone(), task.name.clone(), clock.clone());
        let host = SidecarLogHost {
            pd: capture.cluster.pd.clone(),
            authority: start.authority,
            frontier,
            clock: clock.clone(),
            is_closing: false,
        };
        let jobs = capture.settings.jobs.clone();
        let background = vec![
            BackgroundTask::spawn(safepoint),
            BackgroundTask::spawn(lag),
            BackgroundTask::spawn(jobs.run_for_store(task.clone(), capture.store.id)),
        ];
        let log = &capture.settings.log_backup;
        let (interval, limit) = (log.max_flush_interval.get(), log.file_size_limit.get());
        let schedule = FlushSchedule::new(interval, limit, env.clock.now());
        let mut session = Session {
            capture: capture.clone(),
            task: task.name.clone(),
            registered,
            start_ts,
            writer: LogWriter::new(host, env.clock, observer, flusher, publisher, schedule),
            source,
            rate: Rate::new(Instant::now()),
            trouble: None,
            flushes: 0,
            clock,
            global: followed_global,
            restores,
            is_endangered_by_restores,
            checkpoints,
            _background: background,
        };
        session.show_running();
        Ok(session)
    }

    /// Writes the log until something ends it. What was read before is flushed first, because it makes the archive
    /// reach further, unless the writer has to be restarted.
    async fn tail(mut self, inbox: &mut Inbox) -> End {
        let mut drain_cause = None;
        let mut is_closing = false;
        let mut orders = Orders::default();
        loop {
            let stepped = self
                .writer
                .step()
                .await
                .map_err(|error| error.map(failure_of));
            orders.answer(&stepped, self.writer.is_flush_requested());
            if is_closing && !self.writer.is_flush_requested() {
                return End::Stopped { clean: true };
            }
            let pause = match stepped {
                Ok(Step::Idle(until)) => {
                    self.show_progress();
                    until
                        .saturating_sub(self.capture.env.clock.now())
                        .min(SIZE_CHECK_INTERVAL)
                }
                Ok(Step::Flushed) => {
                    self.flushes += 1;
                    self.show_flushed();
                    Duration::ZERO
                }
                Ok(Step::Published(published)) => {
                    self.published(&published);
                    Duration::ZERO
                }
                Ok(Step::Ended(ending)) => return end(ending, drain_cause),
                Err(StepError::Retry(failure)) => {
                    self.show_failing(&failure);
                    // Nobody waits for the checkpoint of a task that is gone.
                    if drain_cause.is_some() && self.is_over().await {
                        return end(EndReason::Drained, drain_cause);
                    }
                    Duration::ZERO
                }
                Err(StepError::Restart(failure)) if drain_cause.is_some() => {
                    self.show_failing(&failure);
                    return end(EndReason::DrainTimedOut, drain_cause);
                }
                Err(StepError::Restart(failure)) => {
                    let ran = self.flushes > 0;
                    let clean = false;
                    return End::Failed {
                        failure,
                        ran,
                        clean,
                    };
                }
            };
            let is_draining = drain_cause.is_some() || is_closing;
            tokio::select! {
                how = asked_to_stop(&mut inbox.stop), if !is_draining => match how {
                    Stop::Close => {
                        is_closing = true;
                        self.writer.host_mut().is_closing = true;
                        self.writer.request_flush();
                    }
                    _ => drain_cause = Some(End::Stopped { clean: true }),
                },
                lost = self.source.lost(), if !is_draining => {
                    drain_cause = Some(self.after_loss(lost).await);
                }
                restore = self.restores.wait_begin(),
                    if !is_draining && self.is_endangered_by_restores =>
                {
                    // Before BR writes its first row: it reads its backup first.
                    self.source.stop();
                    drain_cause = Some(End::Suspended { restore });
                }
                () = changed(&mut self.global) => self.learn(),
                Some(asked) = inbox.orders.recv(), if !is_draining && orders.is_empty() => {
                    orders = Orders::begin(asked, &mut inbox.orders);
                    self.writer.request_flush();
                }
                () = sleep(pause) => {}
            }
            if !is_draining && drain_cause.is_some() {
                self.writer.start_drain(DRAIN_LIMIT);
            }
        }
    }

    /// Returns how the session ends whose source has ended. A sidecar that was cut off for long has an old checkpoint. If
    /// others have carried the log on meanwhile, GC followed them, and nothing is missing.
    async fn after_loss(&self, lost: Lost) -> End {
        let failure = match lost {
            Lost::Broken(failure) => failure,
            Lost::RowsOfRestore { restore } => return End::Suspended { restore },
            Lost::Gap { reason, safe_point } => {
                let global = self
                    .capture
                    .cluster
                    .tasks
                    .global_checkpoint(&self.task)
                    .await;
                match global {
                    Ok(global)
                        if is_history_lost(global.unwrap_or(self.start_ts), safe_point) =>
                    {
                        return End::gap(reason);
                    }
                    Ok(_) => Failure::new(
                        Code::ReadTooLate,
                        "GC passed this sidecar's last known checkpoint, but other sidecars have continued the log",
                    )
                    .effect("nothing is missing; capture resumes from the current checkpoint"),
                    Err(error) => error.into(),
                }
            }
        };
        let ran = self.flushes > 0;
        End::Failed {
            failure,
            ran,
            clean: true,
        }
    }

    fn learn(&mut self) {
        if let Some(global) = *self.global.borrow_and_update() {
            self.writer.learn_global_checkpoint(global);
        }
    }

    fn published(&mut self, published: &Published) {
        let global = published.global.unwrap_or(self.start_ts);
        self.checkpoints.send_replace(global);
        if !published.object.is_zero() {
            self.clock.reached(published.object);
            let checkpoint = Some(time::show(published.object));
            self.capture
                .reports
                .board
                .task(&self.task, |status| status.checkpoint = checkpoint);
        }
        if !self.writer.is_retrying() {
            self.trouble = None;
            let reports = &self.capture.reports;
            reports.show_working(&self.task, self.start_ts.get());
        }
    }

    /// Whether the task was stopped or registered anew.
    async fn is_over(&self) -> bool {
        let found = self.capture.cluster.tasks.registration(&self.task).await;
        found.is_ok_and(|found| found.is_none_or(|(_, revision)| revision != self.registered))
    }

    fn show_running(&mut self) {
        self.trouble = None;
        let reports = &self.capture.reports;
        reports.show_running(&self.task, self.start_ts.get());
    }

    fn show_failing(&mut self, failure: &Failure) {
        let reason = failure.one_line();
        let now = self.capture.env.clock.now();
        let retry_in = self.writer.retry_at().map(|at| at.saturating_sub(now));
        self.capture
            .reports
            .show_failing(&self.task, &reason, retry_in);
        self.trouble = Some(reason);
    }

    /// What changes all the time: rows and memory.
    fn show_progress(&mut self) {
        let buffered = self.writer.observer().buffered_bytes();
        let metrics = &self.capture.reports.metrics.observer;
        let events = metrics.handle_kv_batch.get_sample_sum() as u64;
        let measured = self.rate.measure(Instant::now(), events);
        let held_by = measured.and_then(|_| self.held_by());
        let observer = self.writer.observer();
        let (used, budget) = (observer.memory_used(), observer.memory_budget());
        self.capture.reports.board.task(&self.task, |status| {
            status.buffered_bytes = buffered;
            status.memory_used_bytes = used;
            status.memory_budget_bytes = budget;
            status.events = events;
            if let Some(rate) = measured {
                status.events_per_second = rate;
                status.held_by = held_by;
            }
        });
    }

    /// What holds the checkpoint, once it lags by more than two flushes and a moment.
    fn held_by(&self) -> Option<HeldBy> {
        let now = self.clock.now();
        let usual =
            self.capture.settings.log_backup.max_flush_interval.get() * 2 + Duration::from_secs(5);
        let lowest = self.writer.publisher().frontier().lowest()?;
        let blockers = self.source.blockers();
        let blocker = blockers.held_by(lowest, now, usual, self.trouble.as_deref())?;
        if !blocker.is_served_elsewhere {
            return Some(blocker.held_by);
        }
        // The sidecar that captures the region says whether it is the one that holds the checkpoint, and why.
        let stores = members::task_on_stores(&self.capture.seat.stores(), &self.task);
        task_state::first_blocker(&stores).cloned()
    }

    fn show_flushed(&self) {
        let uploaded = &self.capture.reports.metrics.observer.upload_file_size_bytes;
        let bytes = ["log", "metadata"].map(|kind| uploaded.with_label_values(&[kind]).get());
        self.capture.reports.board.task(&self.task, |status| {
            status.flushes += 1;
            status.last_flush = Some(time::show(time::local_now()).utc);
            status.bytes = bytes.iter().sum();
        });
    }
}

fn failure_of(error: WriteError<Failure>) -> Failure {
    match error {
        WriteError::Host(failure) => failure,
        WriteError::Seal(error) => Failure::from_error(Code::ChangeStreamEnded, &error),
        WriteError::Flush(error) => {
            Failure::from_error(storage::code_of_cause(&error, error.class()), &error)
        }
        WriteError::Publish(error) => {
            Failure::from_error(storage::code_of_cause(&error, error.class()), &error)
        }
        WriteError::RowRefused(ref fault) => Failure::new(Code::RowRefused, error.to_string())
            .at(format!("region {}", fault.region_id))
            .effect("the checkpoint is unchanged; the regions are read again from it"),
        WriteError::ReadTooLate(_) => Failure::new(Code::ReadTooLate, error.to_string())
            .effect("their checkpoint is unchanged; the changes after it are read again"),
    }
}

/// Returns how a session ends whose log ended. `drain_cause` is why the log was drained, if it was.
fn end(ending: EndReason, drain_cause: Option<End>) -> End {
    match (ending, drain_cause) {
        (EndReason::Finished, None) => End::Finished,
        (_, Some(End::Stopped { .. }) | None) => End::Stopped {
            clean: ending != EndReason::DrainTimedOut,
        },
        (_, Some(End::Failed { failure, ran, .. })) => {
            let clean = ending != EndReason::DrainTimedOut;
            End::Failed {
                failure,
                ran,
                clean,
            }
        }
        (_, Some(cause)) => cause,
    }
}

/// Waits until the global checkpoint changes. Never returns once the task is gone, of which the supervisor hears too.
async fn changed(global: &mut watch::Receiver<Option<Ts>>) {
    if global.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn open_publisher(capture: &Capture, start: &LogStart<'_>) -> Result<Publisher, End> {
    let task = start.task;
    let sink = CheckpointSink {
        seat: capture.seat.clone(),
        authority: start.authority.clone(),
        tasks: capture.cluster.tasks.clone(),
        tables: capture.service.tables.clone(),
        task: task.name.clone(),
        registered: start.registered,
    };
    let config = PublisherConfig {
        task: task.name.clone(),
        store_id: capture.store.id,
        ranges: task.encoded_ranges(),
        start_ts: Ts::new(task.info.start_ts),
        end_ts: task.end_ts(),
        global_checkpoint: start.stored,
    };
    let archive = start.authority.archive();
    let opened = Publisher::open(config, archive, Arc::new(sink), &capture.env).await;
    opened.map_err(|error| failed(storage::code_of_cause(&error, error.class()), &error))
}

/// Publishes the end of a task that every store has reached.
async fn finish(capture: &Capture, start: &LogStart<'_>) -> End {
    let mut publisher = match open_publisher(capture, start).await {
        Ok(publisher) => publisher,
        Err(end) => return end,
    };
    match publisher.publish().await {
        Ok(published) => {
            let checkpoint = Some(time::show(published.object));
            let board = &capture.reports.board;
            board.task(&start.task.name, |status| status.checkpoint = checkpoint);
            End::Finished
        }
        Err(error) => failed(storage::code_of_cause(&error, error.class()), &error),
    }
}

impl End {
    fn gap(reason: String) -> End {
        let code = GAP_CODE;
        End::Broken { code, reason }
    }

    /// How a session ends that must not write into its archive.
    fn of_history(error: AuthorityError) -> End {
        let is_other_history = error.is_other_history();
        let failure = Failure::from(error);
        if is_other_history {
            let reason = failure.one_line();
            End::Broken {
                code: FORK_CODE,
                reason,
            }
        } else {
            End::not_loaded(failure)
        }
    }

    fn not_loaded(failure: Failure) -> End {
        End::Failed {
            failure,
            ran: false,
            clean: true,
        }
    }
}

fn failed(code: Code, error: &(dyn std::error::Error + 'static)) -> End {
    End::not_loaded(Failure::from_error(code, error))
}

/// Where the task stands: the checkpoint that PD holds, if any, and the ts from which everything
/// must be read. GC is held there before anything is registered, and read back.
async fn durable_start(
    capture: &Capture,
    task: &Task,
    requirements: &mut Requirements<'_>,
) -> Result<(Option<Ts>, Ts), End> {
    let not_loaded = |error: Failure| End::not_loaded(error);
    let stored = capture
        .cluster
        .tasks
        .global_checkpoint(&task.name)
        .await
        .map_err(|error| not_loaded(error.into()))?;
    let start_ts = Ts::new(task.info.start_ts);
    let global = stored.unwrap_or(start_ts).max(start_ts);
    if global >= task.end_ts() {
        // Nothing is left to read, so GC may have passed it.
        return Ok((stored, global));
    }
    let effective = capture
        .gc
        .hold(&task.name, global)
        .await
        .map_err(|error| not_loaded(error.into()))?;
    let kept = requirements.check_history(global, effective);
    kept.map_err(|failure| End::gap(failure.what))?;
    Ok((stored, global))
}

/// The revision of the task's registration, if it still is the one that this session was given.
async fn registered(capture: &Capture, task: &Task) -> Result<i64, End> {
    let found = capture.cluster.tasks.registration(&task.name).await;
    match found.map_err(|error| End::not_loaded(error.into()))? {
        Some((info, revision)) if info == task.info => Ok(revision),
        _ => Err(End::not_loaded(
            Failure::new(
                Code::TaskReplaced,
                "the task was stopped or registered again in the meantime",
            )
            .effect("nothing is written; the task list is read again"),
        )),
    }
}

/// Opens the archive of the task, with the authority to write there.
async fn open_archive(
    capture: &Capture,
    task: &Task,
    registered: i64,
) -> Result<Arc<LogAuthority>, End> {
    let (board, name) = (capture.reports.board.clone(), task.name.clone());
    let report = Arc::new(move |reason: String| {
        tracing::warn!(task = name, reason, "the log waits");
        board.set_failing(&name, &reason, false);
    });
    let opened = capture.archives.open(task, registered, report).await;
    opened.map_err(|error| match error {
        AuthorityError::OtherCluster { .. } => End::Fatal(error.into()),
        error => End::not_loaded(error.into()),
    })
}

fn flusher_config(capture: &Capture) -> FlusherConfig {
    FlusherConfig {
        merge_limit: capture.settings.log_backup.file_size_limit.get(),
        ..FlusherConfig::new(capture.store.id)
    }
}

fn observer_config(capture: &Capture) -> ObserverConfig {
    ObserverConfig {
        shards: capture.settings.log_backup.num_threads,
        encoders: capture.settings.log_backup.num_threads,
        slice_limit: capture.settings.log_backup.file_size_limit.get(),
        ..ObserverConfig::default()
    }
}
