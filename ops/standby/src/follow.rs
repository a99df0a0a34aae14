//! `standby follow` and `standby reload`.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pitr_catalog::Timeline;
use pitr_failure::{Advice, Code, Exit, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use tokio::time::sleep;

use crate::cluster::StandbyCluster;
use crate::executor::Executor;
use crate::plan::{self, Action, Goal, Next};
use crate::seat::Seat;
use crate::state::{Cause, Content, LogIdentity, Role, State, StepKind};
use crate::upkeep::{Upkeep, release_pins};
use crate::{LoadOptions, Source, Standby, clients};

/// How often a follower without the seat asks for it.
const SEAT_POLL: Duration = Duration::from_secs(1);

/// What ends an interrupted promotion.
pub(crate) fn resume_or_cancel() -> Advice {
    advice![
        "run ",
        command!["standby promote", Cluster],
        " again, or cancel it with ",
        command!["standby reload", Cluster]
    ]
}
const WAITING_FOR_SNAPSHOT: &str = "waiting for a later point in time that the archive can restore completely, usually its next snapshot";

/// How a standby follows.
#[derive(Clone)]
pub struct FollowOptions {
    /// How far it stays behind; `None` keeps the delay that it has.
    pub delay: Option<Duration>,
    /// The pause between two reads of the archive's end.
    pub interval: Duration,
    /// The time between two comparisons with the archive.
    pub compare_interval: Duration,
    /// How long the standby keeps versions before its position.
    pub gc_life_time: Duration,
    /// Whether the position is pinned in the archive.
    pub pins: bool,
    /// The first restore.
    pub load: LoadOptions,
}

/// Follows an archive until `stop` ends or the standby is promoted. Returns whether it was. Only mistakes in the setup are errors.
pub async fn follow(
    standby: &Standby,
    source: &Source,
    options: &FollowOptions,
    stop: impl Future<Output = ()>,
) -> Result<bool, Failure> {
    let mut stop = std::pin::pin!(stop);
    let mut is_first = true;
    let setup = Setup::default();
    loop {
        let taken = tokio::select! {
            taken = wait_for_seat(standby, source, options.delay, std::mem::take(&mut is_first)) => taken?,
            () = &mut stop => return Ok(false),
        };
        let Some(seat) = taken else {
            // This process may have moved its pin while the promotion released it.
            if options.pins
                && let Err(failure) = release_pins(standby, source).await
            {
                tracing::warn!(
                    reason = failure.one_line(),
                    "cannot release the pin in the archive"
                );
            }
            return Ok(true);
        };
        tracing::info!("this process follows the archive");
        let leading = async {
            tokio::select! {
                biased;
                () = &mut stop => Ok(()),
                Err(failure) = Box::pin(lead(standby, &seat, source, options, &setup)) => Err(failure),
            }
        };
        match seat.hold(leading).await {
            Ok(()) => return Ok(false),
            Err(failure) if setup.is_mistake(&failure) => return Err(failure),
            Err(failure) => tracing::warn!(
                reason = failure.what,
                "this process no longer follows the archive"
            ),
        }
        sleep(SEAT_POLL).await;
    }
}

/// Whether this process has shown that its settings work. From then on, every fault may pass, such as a disk that is full for a moment.
#[derive(Default)]
struct Setup {
    has_worked: AtomicBool,
}

impl Setup {
    fn confirm(&self) {
        self.has_worked.store(true, Ordering::Relaxed);
    }

    /// Whether repeating cannot help, and nobody would notice a follower that only logs it.
    fn is_mistake(&self, failure: &Failure) -> bool {
        use Code::*;
        !self.has_worked.load(Ordering::Relaxed)
            && matches!(
                failure.code,
                StandbyOfTidb
                    | OtherStandby
                    | BadKeyFile
                    | BadTempDir
                    | TooLittleMemory
                    | UnsupportedArchive
            )
    }
}

/// `None` if the standby is promoted meanwhile.
async fn wait_for_seat<'a>(
    standby: &'a Standby,
    source: &Source,
    delay: Option<Duration>,
    mut is_first: bool,
) -> Result<Option<Seat<'a>>, Failure> {
    let (cluster, mut last) = (&*standby.cluster, String::new());
    loop {
        let attempt = async {
            let known = State::read(cluster).await?;
            if let Some(state) = known
                .as_ref()
                .filter(|state| state.role.promotion().is_some())
            {
                return if is_first {
                    Err(promoted(state))
                } else {
                    Ok(Some(None))
                };
            }
            let mut first = None;
            if is_first {
                let timeline = standby.open(source).await?;
                match &known {
                    Some(state) => state.lineage(&timeline).await.map(drop)?,
                    None => first = Some(first_state(cluster, &timeline).await?),
                }
            }
            let seat = Seat::try_take(cluster, false, first).await?;
            if is_first
                && seat.is_none()
                && known
                    .as_ref()
                    .zip(delay)
                    .is_some_and(|(state, delay)| u128::from(state.delay_ms) != delay.as_millis())
            {
                tracing::warn!(
                    "`--delay` has no effect until this process takes over; stop the running follower to change the delay now"
                );
            }
            is_first &= known.is_none();
            if let Some(seat) = seat
                .as_ref()
                .filter(|seat| seat.state().role.promotion().is_some())
            {
                return seat.hold(async { Ok(Some(None)) }).await;
            }
            Ok::<_, Failure>(seat.map(Some))
        };
        let reason = match attempt.await {
            Ok(Some(taken)) => return Ok(taken),
            Ok(None) => "another process follows the archive".to_owned(),
            // Of two followers that start together, one may find the first load of the other.
            Err(failure)
                if is_first
                    && failure.exit() != Exit::TryAgain
                    && !has_become_standby(cluster, &failure).await =>
            {
                return Err(failure);
            }
            Err(failure) => failure.one_line(),
        };
        if reason != last {
            tracing::info!(reason, "waiting");
            last = reason;
        }
        sleep(SEAT_POLL).await;
    }
}

/// Refuses a cluster that cannot become a standby: the follower drives the GC of all keys, and takes every client for a fault.
async fn first_state(cluster: &dyn StandbyCluster, timeline: &Timeline) -> Result<State, Failure> {
    const ACTION: &str = "specify the PD of a new, empty cluster with `-u`";
    let mut state = State {
        archive: timeline.info().uri.clone(),
        log: LogIdentity::of(timeline)?,
        ..State::default()
    };
    if cluster.id() == state.log.cluster_id {
        return Err(Failure::new(
            Code::TargetIsSource,
            "the cluster is the one that the archive was taken from",
        )
        .action(ACTION));
    }
    state.data.checked_until = cluster.now().await?;
    match cluster.require_unused().await {
        Err(failure) if failure.code == Code::TargetNotEmpty => Err(failure.action(ACTION)),
        checked => checked.map(|()| state),
    }
}

async fn has_become_standby(cluster: &dyn StandbyCluster, failure: &Failure) -> bool {
    matches!(failure.code, Code::TargetNotEmpty | Code::ImportRunning)
        && matches!(State::read(cluster).await, Ok(Some(_)))
}

pub(crate) fn promoted(state: &State) -> Failure {
    let at = state
        .role
        .promotion()
        .map_or(Ts::ZERO, |promotion| promotion.at);
    let failure = Failure::new(
        Code::StandbyPromoted,
        format!("the standby was promoted at {}", time::line(at)),
    );
    if matches!(state.role, Role::Promoted(_)) {
        return failure;
    }
    failure.action(advice![
        "the promotion was interrupted: run ",
        command!["standby promote", Cluster],
        " again"
    ])
}

/// The work of the process that has the seat.
async fn lead(
    standby: &Standby,
    seat: &Seat<'_>,
    source: &Source,
    options: &FollowOptions,
    setup: &Setup,
) -> Result<Infallible, Failure> {
    seat.update(|state| {
        let before = std::mem::replace(&mut state.archive, source.storage.uri());
        if before != state.archive && state.pinned.take().is_some() {
            state.pinned_elsewhere = Some(before);
        }
        state
            .pinned_elsewhere
            .take_if(|url| *url == state.archive && options.pins);
        state.delay_ms = options
            .delay
            .map_or(state.delay_ms, |delay| delay.as_millis() as u64);
    })
    .await?;
    if !options.pins && seat.state().pinned.is_some() && release_pins(standby, source).await.is_ok()
    {
        seat.update(|state| state.pinned = None).await?;
    }
    // A client may have come while nobody followed.
    clients::check(seat).await?;
    let upkeep = Upkeep {
        standby,
        seat,
        source,
        options,
        comparing_at: Mutex::default(),
    };
    let follower = Follower {
        executor: Executor::new(standby, seat, options.load.clone()),
        source,
        setup,
        damage: None,
    };
    tokio::select! {
        biased;
        never = upkeep.run() => Ok(never),
        failed = follower.run(options.interval) => failed,
    }
}

struct Follower<'a> {
    executor: Executor<'a>,
    source: &'a Source,
    setup: &'a Setup,
    /// Why the last step could not be read. A newer snapshot leads past that.
    damage: Option<String>,
}

enum Progress {
    /// Another step is possible at once.
    Behind,
    UpToDate,
    Blocked(String),
}

impl Follower<'_> {
    async fn run(mut self, interval: Duration) -> Result<Infallible, Failure> {
        let seat = self.executor.seat;
        loop {
            let progress = Box::pin(self.advance_with_any_clock()).await;
            // A standby that still waits for its first load has not used its settings yet.
            if progress.is_ok() && seat.state().at().is_some() {
                self.setup.confirm();
            }
            let problem = match progress {
                Ok(Progress::Behind) => continue,
                Ok(Progress::UpToDate) => None,
                Ok(Progress::Blocked(reason)) => Some(reason),
                Err(failure)
                    if failure.code == Code::StandbyBusy || self.setup.is_mistake(&failure) =>
                {
                    return Err(failure);
                }
                Err(failure) => {
                    self.damage =
                        matches!(failure.code, Code::ArchiveDamaged | Code::VolumeReplaced)
                            .then(|| failure.one_line());
                    Some(failure.one_line())
                }
            };
            if problem.is_some() && problem != seat.state().problem {
                tracing::warn!(reason = problem, "the standby does not advance");
            }
            seat.update(|state| state.problem = problem).await?;
            sleep(interval).await;
        }
    }

    /// If the clock of PD cannot be raised, the standby follows as far as that clock allows.
    async fn advance_with_any_clock(&mut self) -> Result<Progress, Failure> {
        match self.advance(Ts::MAX).await {
            Err(failure) if failure.code == Code::TargetClockBehind => {
                let now = self.executor.seat.cluster.now().await?;
                self.advance(now).await.and(Err(failure))
            }
            progress => progress,
        }
    }

    async fn advance(&mut self, until: Ts) -> Result<Progress, Failure> {
        let (seat, damage) = (self.executor.seat, self.damage.take());
        let state = seat.state();
        if let Some(client) = state.data.doubt(Cause::Client) {
            return Ok(Progress::Blocked(
                advice![
                    "{client}; stop it, and run ",
                    command!["standby reload", Cluster]
                ]
                .into(),
            ));
        }
        if let Role::Requested(request) = state.role {
            return Ok(Progress::Blocked(format!(
                "the promotion to {} was interrupted; {}",
                time::line(request.at),
                resume_or_cancel()
            )));
        }
        let timeline = self.executor.standby.open(self.source).await?;
        let bypass = plan::revalidate(seat, &timeline).await?;
        let (end, limit) = (
            timeline.info().log_max,
            self.limit(&timeline).await?.min(until),
        );
        let data = seat.state().data;
        // The step of a failed rewind leads away from the log.
        if let Content::Moving(from, step) = &data.content
            && (step.to.at < from.at
                || matches!(step.kind, StepKind::Undo(_) | StepKind::Abandoned))
            && data.stale().is_none()
        {
            return self.executor.undo().await.map(|()| Progress::Behind);
        }
        let mut next = Box::pin(plan::next(
            &timeline,
            &data,
            bypass,
            Goal {
                limit,
                waits_for_seals: true,
            },
        ))
        .await?;
        let used_snapshot = data.step().map(|step| step.to.since).max(state.at());
        next = match (next, damage) {
            (Next::Blocked(reason), _)
                if data.content != Content::Empty || data.stale().is_some() =>
            {
                match plan::reload_target(&timeline, &data, limit).await? {
                    Some(newer) => Next::Do(Action::Reload(newer, reason)),
                    None => Next::Blocked(format!("{reason}; {WAITING_FOR_SNAPSHOT}")),
                }
            }
            (next, Some(damage)) if data.content != Content::Empty => {
                match plan::reload_target(&timeline, &data, limit).await? {
                    Some(newer) if Some(plan::snapshot_of(&newer)) > used_snapshot => {
                        Next::Do(Action::Reload(newer, damage))
                    }
                    _ => next,
                }
            }
            (next, _) => next,
        };
        match next {
            Next::Idle => return Ok(Progress::UpToDate),
            Next::Blocked(reason) => return Ok(Progress::Blocked(reason)),
            Next::Do(action) => self.executor.run(&timeline, action).await?,
        }
        Ok(if seat.state().at() < end.min(Some(limit)) {
            Progress::Behind
        } else {
            Progress::UpToDate
        })
    }

    /// Records the end of the archive, and returns the time that the delay allows.
    async fn limit(&self, timeline: &Timeline) -> Result<Ts, Failure> {
        let seat = self.executor.seat;
        let (now, wall_clock) = (seat.cluster.now().await?, seat.cluster.wall_clock());
        seat.update(|state| {
            if let Some(end) = timeline.info().log_max
                && state.archive_end.replace(end.get()) != Some(end.get())
            {
                state.source_clock_offset_ms =
                    (end > now).then(|| end.physical_ms() as i64 - wall_clock.physical_ms() as i64);
            }
        })
        .await?;
        Ok(match seat.state().delay_ms {
            0 => Ts::MAX,
            // One clock that is ahead must not shorten the delay.
            delay => now.min(wall_clock).earlier(delay),
        })
    }
}

/// Lets the follower correct every key that differs from the archive, including what clients have written until now. It also cancels an
/// interrupted promotion.
pub async fn request_reload(cluster: &dyn StandbyCluster) -> Result<(), Failure> {
    let seat = Seat::preempt(cluster).await?;
    seat.hold(async {
        if seat.state().role.promotion().is_some() {
            return Err(promoted(&seat.state()));
        }
        clients::check(&seat).await?;
        clients::discard(&seat).await?;
        seat.update(|state| {
            let was_promoting = matches!(std::mem::take(&mut state.role), Role::Requested(_));
            state.problem = None;
            match state.data.doubt(Cause::Difference) {
                None if was_promoting => {}
                difference => {
                    let reason = difference.unwrap_or("a reload was requested").to_owned();
                    state.data.request_reload(reason);
                }
            }
        })
        .await
    })
    .await
}
