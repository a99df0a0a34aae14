//! `standby follow` and `standby reload`.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_format::Ts;
use pitr_operations::cluster::Cluster;
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::time;
use tokio::time::sleep;

use crate::advance::{Advanced, advance};
use crate::load::{self, LoadOptions};
use crate::plan::Goal;
use crate::seat::Seat;
use crate::state::State;
use crate::upkeep::{Upkeep, release_pins};
use crate::{Source, Standby, clients};

/// How often a follower without the seat asks for it.
const SEAT_POLL: Duration = Duration::from_secs(1);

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
    loop {
        let taken = tokio::select! {
            taken = wait_for_seat(standby, source, std::mem::take(&mut is_first)) => taken?,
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
        let ended = tokio::select! {
            Err(failure) = seat.hold(Box::pin(lead(standby, &seat, source, options))) => Some(failure),
            () = &mut stop => None,
        };
        seat.leave().await;
        match ended {
            None => return Ok(false),
            Some(failure) if is_setup_mistake(&failure) => return Err(failure),
            Some(failure) => tracing::warn!(
                reason = failure.what,
                "this process no longer follows the archive"
            ),
        }
        sleep(SEAT_POLL).await;
    }
}

/// Whether repeating cannot help, and nobody would notice a follower that only logs it.
fn is_setup_mistake(failure: &Failure) -> bool {
    use Code::*;
    matches!(
        failure.code,
        StandbyOfTidb
            | OtherStandby
            | BadKeyFile
            | BadTempDir
            | TooLittleMemory
            | UnsupportedArchive
    )
}

/// `None` if the standby is promoted meanwhile.
async fn wait_for_seat(
    standby: &Standby,
    source: &Source,
    mut is_first: bool,
) -> Result<Option<Seat>, Failure> {
    let (cluster, mut last) = (&standby.cluster, String::new());
    loop {
        let attempt = async {
            let known = State::read(cluster).await?;
            if let Some(state) = known.as_ref().filter(|state| state.promotion.is_some()) {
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
                    None => {
                        load::check_cluster(standby, first.insert(State::new(&timeline)?)).await?
                    }
                }
            }
            let seat = Seat::try_take(cluster, false, first).await?;
            is_first &= known.is_none();
            if let Some(seat) = seat
                .as_ref()
                .filter(|seat| seat.state().promotion.is_some())
            {
                seat.leave().await;
                return Ok(Some(None));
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

async fn has_become_standby(cluster: &Cluster, failure: &Failure) -> bool {
    matches!(failure.code, Code::TargetNotEmpty | Code::ImportRunning)
        && matches!(State::read(cluster).await, Ok(Some(_)))
}

pub(crate) fn promoted(state: &State) -> Failure {
    let promotion = state.promotion.clone().unwrap_or_default();
    let failure = Failure::new(
        Code::StandbyPromoted,
        format!(
            "the standby was promoted at {}",
            time::line(Ts::new(promotion.at))
        ),
    );
    if promotion.is_finished {
        return failure;
    }
    failure
        .action("the promotion was interrupted: run `tikv-pitr standby promote -u PD:2379` again")
}

/// The work of the process that has the seat.
async fn lead(
    standby: &Standby,
    seat: &Seat,
    source: &Source,
    options: &FollowOptions,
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
    clients::check(&standby.cluster, seat).await?;
    let upkeep = Upkeep {
        standby,
        seat,
        source,
        options,
        comparing_at: Mutex::default(),
    };
    tokio::select! {
        never = upkeep.run() => Ok(never),
        failed = keep_up(standby, seat, source, options) => failed,
    }
}

async fn keep_up(
    standby: &Standby,
    seat: &Seat,
    source: &Source,
    options: &FollowOptions,
) -> Result<Infallible, Failure> {
    let mut damage: Option<String> = None;
    loop {
        let attempt = async {
            let state = seat.state();
            if let Some(client) = state.client {
                return Ok((
                    Advanced::Blocked(format!(
                        "{client}; stop it, and run `tikv-pitr standby reload -u PD:2379`"
                    )),
                    true,
                ));
            }
            let timeline = standby.open(source).await?;
            let end = timeline.info().log_max;
            seat.update(|state| state.archive_end = end.map(Ts::get).or(state.archive_end))
                .await?;
            let limit = standby.cluster.now().await?.earlier(state.delay_ms);
            let goal = Goal {
                limit,
                waits_for_seals: true,
                damage: damage.as_deref(),
            };
            let advanced = advance(standby, seat, &timeline, goal, &options.load).await?;
            Ok::<_, Failure>((advanced, seat.state().at() >= end.map(|end| end.min(limit))))
        };
        let problem = match attempt.await {
            Ok((Advanced::Changed(_), is_at_end)) => {
                damage = None;
                if !is_at_end {
                    continue;
                }
                None
            }
            Ok((Advanced::Idle, _)) => None,
            Ok((Advanced::Blocked(reason), _)) => Some(reason),
            Err(failure) if failure.code == Code::StandbyBusy || is_setup_mistake(&failure) => {
                return Err(failure);
            }
            Err(failure) => {
                damage = (failure.code == Code::ArchiveDamaged).then(|| failure.one_line());
                Some(failure.one_line())
            }
        };
        if problem.is_some() && problem != seat.state().problem {
            tracing::warn!(reason = problem, "the standby does not advance");
        }
        seat.update(|state| state.problem = problem).await?;
        sleep(options.interval).await;
    }
}

/// Lets the follower correct every key that differs from the archive, including what clients have written until now.
pub async fn request_reload(cluster: &Cluster) -> Result<(), Failure> {
    let seat = Seat::preempt(cluster).await?;
    let requesting = async {
        if seat.state().promotion.is_some() {
            return Err(promoted(&seat.state()));
        }
        clients::check(cluster, &seat).await?;
        let now = cluster.now().await?;
        seat.update(|state| {
            let reason = state.client.take().or(state.difference.clone());
            state.mark_stale(
                reason.unwrap_or_else(|| "a reload was requested".to_owned()),
                now,
            );
            state.problem = None;
        })
        .await
    };
    let requested = seat.hold(requesting).await;
    seat.leave().await;
    requested
}
