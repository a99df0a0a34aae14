//! Starts a session at the durable checkpoint of its task.

use std::sync::Arc;

use pitr_archive::encryption::write_keys;
use pitr_authority::claim::Periods;
use pitr_authority::history::FORK_CODE;
use pitr_authority::log_authority::Sources;
use pitr_authority::{AuthorityError, LogAuthority, archive_identity};
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_observer::{
    FlushSchedule, Flusher, FlusherConfig, LogWriter, Observer, ObserverConfig, PublishError,
    Publisher, PublisherConfig,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::checkpoint_sink::CheckpointSink;
use super::lag::{self, LagClock};
use super::log_host::{ClusterLogHost, check_clock};
use super::slow_storage::{SLOW_CALL, SlowCallReporter};
use super::{End, Session};
use crate::broken_task::{self, GAP_CODE, LOG_CONTINUES};
use crate::host::{Interruption, Source};
use crate::reporter::Event;
use crate::{BackgroundTask, CaptureError, Context, Feed, Settings, gc_safepoint};

pub(super) enum NotLoaded {
    Ended(End),
    Interrupted(Interruption),
}

impl From<Interruption> for NotLoaded {
    fn from(cause: Interruption) -> Self {
        NotLoaded::Interrupted(cause)
    }
}

impl<E: Into<CaptureError>> From<E> for NotLoaded {
    fn from(error: E) -> Self {
        NotLoaded::Interrupted(Interruption::Failed(error.into()))
    }
}

/// A task whose log can be written.
struct LogStart<'a> {
    context: &'a Arc<Context>,
    task: &'a Task,
    /// Revision of its registration.
    registered: i64,
    /// The checkpoint that PD holds, if any.
    stored: Option<Ts>,
    authority: Arc<LogAuthority>,
}

pub(super) async fn load(context: &Arc<Context>, task: &Task) -> Result<Session, NotLoaded> {
    let Context {
        cluster, reporter, ..
    } = &**context;
    if task.encoded_ranges().is_empty() {
        return Err(CaptureError::NoRanges.into());
    }
    let mut source = context.host.new_source(task).await?;
    let registered = match cluster.tasks.registration(&task.name).await? {
        Some((info, revision)) if info == task.info => revision,
        _ => return Err(CaptureError::TaskReplaced.into()),
    };
    let stored = cluster.tasks.global_checkpoint(&task.name).await?;
    let global = stored.unwrap_or_default().max(Ts::new(task.info.start_ts));
    let is_finished = global >= task.end_ts();
    // GC is held before the first storage call, which may take long. It may pass a finished task.
    if !is_finished {
        let safe_point = gc_safepoint::hold(context, task, global).await?;
        if is_history_lost(global, safe_point) {
            let reason = broken_task::reason(&**reporter, global, safe_point, LOG_CONTINUES);
            return Err(NotLoaded::Ended(End::Broken {
                code: GAP_CODE,
                reason,
            }));
        }
    }
    let authority = open_archive(context, task, registered).await?;
    source.check_archive(&authority.archive(), stored).await?;
    match authority.check_history().await {
        Err(error) if error.is_other_history() => {
            return Err(NotLoaded::Ended(End::Broken {
                code: FORK_CODE,
                reason: reporter.describe(error.into()),
            }));
        }
        checked => checked?,
    }
    let start = LogStart {
        context,
        task,
        registered,
        stored,
        authority,
    };
    if is_finished {
        let published = start.open_publisher().await?.publish().await?;
        reporter.report(task, Event::Checkpoint(published.object));
        return Err(NotLoaded::Ended(End::Finished));
    }
    let now = cluster.pd.tso().await?;
    check_clock(now, global)?;
    source.check_start(now).await?;
    start.begin(source, global, now).await
}

/// A session gets its archive only together with the authority to write there, so it cannot write without asking.
async fn open_archive(
    context: &Context,
    task: &Task,
    registered: i64,
) -> Result<Arc<LogAuthority>, NotLoaded> {
    let (reporter, reported) = (context.reporter.clone(), task.clone());
    let on_slow_call = Arc::new(move |reason: String| {
        tracing::warn!(task = reported.name, reason, "the log waits");
        reporter.report(&reported, Event::SlowStorage(&reason));
    });
    let storage = SlowCallReporter::wrap(context.host.open_storage(task)?, SLOW_CALL, on_slow_call);
    let own = context.cluster.pd.cluster_id();
    let found = archive_identity::cluster_of(&storage).await?;
    if found != own {
        let error = AuthorityError::OtherCluster {
            uri: storage.uri(),
            found,
            own,
        };
        return Err(NotLoaded::Ended(End::Fatal(error.into())));
    }
    let sources = Sources {
        pd: context.cluster.pd.clone(),
        tasks: context.cluster.tasks.clone(),
        grants: context.service.grants.clone(),
        periods: Periods::of(context.settings.claim_renewal),
    };
    Ok(LogAuthority::new(
        context.seat.authority().clone(),
        sources,
        task.clone(),
        registered,
        storage,
    ))
}

impl LogStart<'_> {
    /// Starts everything that captures the task from its checkpoint `global`.
    async fn begin(
        self,
        mut source: Box<dyn Source>,
        global: Ts,
        now: Ts,
    ) -> Result<Session, NotLoaded> {
        let LogStart {
            context,
            task,
            registered,
            ..
        } = self;
        let Settings {
            flush_interval,
            file_size_limit,
            threads,
            ..
        } = context.settings;
        let (ranges, env, archive) = (
            task.encoded_ranges(),
            &context.env,
            self.authority.archive(),
        );
        let keys = write_keys(archive.as_ref(), env.clock.as_ref(), task.is_encrypted()).await?;
        let flushes = FlusherConfig {
            merge_limit: file_size_limit,
            ..FlusherConfig::new(context.store_id())
        };
        let flusher = Flusher::open(archive.clone(), flushes, env).await?;
        source.check_previous_log(&archive, &flusher).await?;
        let publisher = self.open_publisher().await?;
        context.service.tables.load(&task.name, registered, &ranges);
        let observer_config = ObserverConfig {
            shards: threads,
            encoders: threads,
            slice_limit: file_size_limit,
            cipher: keys.map(|keys| keys.slices),
            ..ObserverConfig::default()
        };
        let observer = Observer::start(observer_config, env.clone(), ranges)?;

        let (feed, mut lost) = Feed::new(
            task,
            context.cluster.pd.clone(),
            observer.clone(),
            publisher.frontier(),
        );
        let changes = source.start(feed.clone());
        let running = JoinSet::from_iter([async move {
            tokio::select! {
                // The source may end with an error of its own because of that loss.
                biased;
                Some(cause) = lost.recv() => cause,
                cause = changes => lost.try_recv().unwrap_or(cause),
            }
        }]);
        let (checkpoints, followed) = watch::channel(global);
        let clock = LagClock::new(
            now,
            publisher
                .published()
                .object
                .max(Ts::new(task.info.start_ts)),
        );
        let host = ClusterLogHost {
            pd: context.cluster.pd.clone(),
            authority: self.authority,
            frontier: publisher.frontier(),
            clock: clock.clone(),
            is_closing: false,
            durable_meta: None,
        };
        let schedule = FlushSchedule::new(flush_interval, file_size_limit, env.clock.now());
        context.reporter.report(task, Event::Started);
        Ok(Session {
            context: context.clone(),
            task: task.clone(),
            registered,
            writer: LogWriter::new(
                host,
                env.clock.clone(),
                observer,
                flusher,
                publisher,
                schedule,
            ),
            source,
            feed,
            running,
            trouble: None,
            has_flushed: false,
            global: context.cluster.tasks.follow_global(&task.name, registered),
            shared: Default::default(),
            archived: Ts::ZERO,
            checkpoints,
            _background: BackgroundTask::spawn(follow(
                context.clone(),
                task.clone(),
                followed,
                clock.clone(),
            )),
            clock,
        })
    }

    async fn open_publisher(&self) -> Result<Publisher, PublishError> {
        let (context, task) = (self.context, self.task);
        let sink = CheckpointSink {
            context: context.clone(),
            authority: self.authority.clone(),
            task: task.name.clone(),
            registered: self.registered,
        };
        let config = PublisherConfig {
            task: task.name.clone(),
            store_id: context.store_id(),
            ranges: task.encoded_ranges(),
            start_ts: Ts::new(task.info.start_ts),
            end_ts: task.end_ts(),
            global_checkpoint: self.stored,
        };
        Publisher::open(
            config,
            self.authority.archive(),
            Arc::new(sink),
            &context.env,
        )
        .await
    }
}

/// The work that must continue while a flush hangs.
async fn follow(
    context: Arc<Context>,
    task: Task,
    checkpoints: watch::Receiver<Ts>,
    clock: Arc<LagClock>,
) {
    tokio::join!(
        gc_safepoint::follow(&context, &task, checkpoints),
        lag::show(&*context.reporter, &task, &clock)
    );
}
