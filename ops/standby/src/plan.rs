//! Chooses the next step of a standby. It reads the archive, and no cluster.

use std::time::Duration;

use pitr_archive::inventory::{gaps, tail};
use pitr_archive::lineage::Lineage;
use pitr_archive::verdict::Origin;
use pitr_catalog::{Timeline, When, doubts};
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_notation::time;
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Policy, Purpose, Warning};

use crate::seat::Seat;
use crate::state::{Cause, Content, Data, Position, StepKind, Unproven};

/// A longer backlog is divided, because an interrupted step begins again, and a promotion has to finish it.
const MAX_STEP_BYTES: u64 = 1 << 30;
/// How much of the log may wait for its seal. After that it is applied without one.
const SEAL_TIMEOUT: Duration = Duration::from_secs(300);

/// How far a standby may go.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Goal {
    /// No step ends later, unless it has begun already.
    pub limit: Ts,
    /// Whether the end of the log is left until it is sealed.
    pub waits_for_seals: bool,
}

/// The input of the executor.
pub(crate) enum Action {
    /// Restore this state into the empty cluster.
    Load(Box<CheckedState>),
    /// Write these changes.
    Changes(Box<CheckedState>),
    /// Correct every key that differs from this state, for this reason.
    Reload(Box<CheckedState>, String),
}

pub(crate) enum Next {
    /// The standby has reached its goal, or the end of the log.
    Idle,
    /// The reason why it cannot advance.
    Blocked(String),
    Do(Action),
}

/// The first change after the snapshot of a position that the log lacks.
#[derive(Clone)]
pub(crate) struct Bypass {
    pub after: Ts,
    pub what: String,
}

/// Records what the archive now shows about the position and the open step. Returns where the log stops being enough.
pub(crate) async fn revalidate(
    seat: &Seat<'_>,
    timeline: &Timeline,
) -> Result<Option<Bypass>, Failure> {
    let state = seat.state();
    if let Some(step) = state.data.step()
        && !state
            .lineage_of(Some(&step.to), timeline)
            .await?
            .is_one_history()
    {
        seat.update(|state| state.data.abandon_step()).await?;
    }
    let lineage = state.lineage(timeline).await?;
    let Some(position) = state.data.position() else {
        return Ok(None);
    };
    if position.unproven.is_none()
        && let Some(unproven) = unwatched_before(timeline, position)
    {
        seat.update(|state| state.data.add_unproven(unproven.clone()))
            .await?;
    }
    let bypass = first_bypass(timeline, position).await?;
    let (cause, reason) = match (lineage, &bypass) {
        (Lineage::ForkedAt(at), _) => (
            Cause::History,
            format!(
                "a rollback or a take-over has changed the history in the archive after {}",
                time::line(at)
            ),
        ),
        (other, _) if !other.is_one_history() => (
            Cause::History,
            "a rollback or a take-over may have changed the history in the archive".to_owned(),
        ),
        (_, Some(bypass)) if bypass.after < position.at => (Cause::Bypass, bypass.what.clone()),
        _ => return Ok(bypass),
    };
    if state.data.doubt(cause).is_none() {
        tracing::warn!(reason, "the standby has to be reloaded");
    }
    seat.add_doubt(cause, reason, position.at).await?;
    Ok(bypass)
}

/// Returns the applied log that has turned out to be unproven. The coordinator may record an interval after a standby has passed it.
fn unwatched_before(timeline: &Timeline, position: &Position) -> Option<Unproven> {
    let proven = position
        .since
        .max(position.proven_until.map_or(Ts::ZERO, Ts::new));
    let keys = EncodedRange::of_user_keys(timeline.ranges());
    let verdict =
        gaps::of_catalog(timeline.archive(), keys).judge_from(Origin::state(proven), position.at);
    let gap = verdict.gaps().find(|gap| gap.cause.is_lack_of_proof())?;
    Some(Unproven {
        after: gap.after.max(proven),
        until: position.at,
        reason: Warning::UnknownCompleteness(format!("because {}", doubts::describe(gap)))
            .to_string(),
    })
}

pub(crate) async fn first_bypass(
    timeline: &Timeline,
    position: &Position,
) -> Result<Option<Bypass>, Failure> {
    let facts = gaps::of_records(timeline.archive(), timeline.ranges()).await?;
    let mut origin = Origin::state(position.since);
    origin.based_on = position.based_on.map_or(position.since, Ts::new);

    let later = facts
        .for_purpose(Purpose::Standby)
        .judge_from(origin, Ts::MAX);
    Ok(later.gaps().min_by_key(|gap| gap.after).map(|gap| Bypass {
        after: gap.after,
        what: doubts::describe(gap),
    }))
}

/// Continues the open step, or else the log. It begins no pass over all keys.
pub(crate) async fn next(
    timeline: &Timeline,
    data: &Data,
    bypass: Option<Bypass>,
    goal: Goal,
) -> Result<Next, Failure> {
    let blocked = |reason: &str| Ok(Next::Blocked(reason.to_owned()));
    let open = data.step().map(|step| (&step.kind, &step.to));
    match (open, data.stale(), &data.content) {
        (Some((StepKind::Reload { reason, .. }, to)), ..) => {
            match whole_state(timeline, to.at, Begin::Preferred(to.since)).await? {
                // From another snapshot, the keys before the cursor might have other values.
                Ok(same) if snapshot_of(&same) == to.since && !same.is_snapshot_in_doubt() => {
                    Ok(Next::Do(Action::Reload(same, reason.clone())))
                }
                _ => blocked(reason),
            }
        }
        (_, Some(doubt), _) => blocked(&doubt.reason),
        (Some((StepKind::Load, to)), ..) => {
            match whole_state(timeline, to.at, Begin::Newest).await? {
                Ok(same) if to.history.is_none() || snapshot_of(&same) == to.since => {
                    Ok(Next::Do(Action::Load(same)))
                }
                _ => blocked("the first load cannot be resumed"),
            }
        }
        (Some((StepKind::Changes, to)), _, Content::Moving(from, _)) => {
            changes(timeline, from.at, Some(to.at), bypass, goal).await
        }
        (Some(_), ..) => blocked("an interrupted step cannot be completed"),
        (None, _, Content::At(from)) => changes(timeline, from.at, None, bypass, goal).await,
        (None, ..) => match newest_state(timeline, Ts::ZERO, goal.limit).await? {
            Ok(first) => Ok(Next::Do(Action::Load(first))),
            Err(why) => blocked(&format!("nothing can be loaded yet: {why}")),
        },
    }
}

/// Returns the state to which a blocked follower may reload. It never goes back, because that would give up data without consent.
pub(crate) async fn reload_target(
    timeline: &Timeline,
    data: &Data,
    limit: Ts,
) -> Result<Option<Box<CheckedState>>, Failure> {
    let at = data.position().map_or(Ts::ZERO, |position| position.at);
    let after = data.stale().map_or(at, |doubt| doubt.after.max(at.prev()));
    Ok(newest_state(timeline, after, limit.max(at)).await?.ok())
}

/// The time of the snapshot with which a state begins; zero for the log alone.
pub(crate) fn snapshot_of(state: &CheckedState) -> Ts {
    state.base.as_ref().map_or(Ts::ZERO, |base| base.ts)
}

/// See [`Position::based_on`].
pub(crate) fn based_on(state: &CheckedState) -> Option<u64> {
    let based_on = state.trust(Purpose::Standby).origin()?.based_on;
    (based_on < snapshot_of(state)).then(|| based_on.get())
}

/// Why nothing proves that a state is complete.
pub(crate) fn why_unproven(state: &CheckedState) -> Option<String> {
    let mut warnings = state.warnings().into_iter();
    warnings
        .find(|warning| matches!(warning, Warning::UnknownCompleteness(_)))
        .map(|warning| warning.to_string())
}

/// Returns the time up to which a state depends on no unproven log.
pub(crate) fn proven_until(state: &CheckedState) -> Ts {
    why_unproven(state).map_or(state.restored, |_| snapshot_of(state))
}

/// The bytes of the changes in a state.
pub(crate) fn bytes_of(state: &CheckedState) -> u64 {
    state.slices.write.plain_bytes + state.slices.default.plain_bytes
}

/// Describes a change that a state may lack because it bypassed the log.
pub(crate) fn bypass_in(state: &CheckedState) -> Option<String> {
    let verdict = state.trust(Purpose::Standby);
    verdict.gaps().next().map(doubts::describe)
}

/// A state, or why the archive cannot provide it.
pub(crate) type Planned = Result<Box<CheckedState>, String>;

/// Plans what `restore point` would write.
pub(crate) async fn restored_state(
    timeline: &Timeline,
    when: &When,
    begin: Begin,
) -> Result<Planned, Failure> {
    let policy = Policy {
        begin,
        ..Policy::default()
    };
    match LogSource::new(timeline, when, &KeySelection::Logged, &policy)
        .open()
        .await
    {
        Err(failure) if is_lacking(&failure) => Ok(Err(failure.one_line())),
        state => Ok(Ok(Box::new(state?))),
    }
}

/// Plans all data at a time, unless a change may have bypassed the log.
pub(crate) async fn whole_state(
    timeline: &Timeline,
    at: Ts,
    begin: Begin,
) -> Result<Planned, Failure> {
    Ok(restored_state(timeline, &When::at(at), begin)
        .await?
        .and_then(|state| bypass_in(&state).map_or(Ok(state), Err)))
}

/// Whether the archive lacks something, as opposed to a storage that fails.
pub(crate) fn is_lacking(failure: &Failure) -> bool {
    use Code::*;
    matches!(
        failure.code,
        OutsideWindow
            | NotProvenEmpty
            | NoCheckpoint
            | ArchiveIncomplete
            | ArchiveDamaged
            | UnsupportedArchive
    )
}

/// Plans the newest state in `(after, limit]`. An unproven tail is left for a later step, because its log may still get records.
async fn newest_state(timeline: &Timeline, after: Ts, limit: Ts) -> Result<Planned, Failure> {
    let facts = timeline.inventory(Some(limit)).await?.facts;
    let mut newest = facts.latest_until(limit);
    if let Some(end) = newest {
        newest = tail::proven_end(timeline.archive(), &facts, end)
            .await?
            .or(newest);
    }
    match newest {
        Some(at) if at > after => whole_state(timeline, at, Begin::Newest).await,
        _ => Ok(Err(
            "the archive has no checkpoint and no snapshot".to_owned()
        )),
    }
}

/// Plans the changes after `at`, as far as the log has all of them. A step that has `begun` keeps its end.
pub(crate) async fn changes(
    timeline: &Timeline,
    at: Ts,
    begun: Option<Ts>,
    bypass: Option<Bypass>,
    goal: Goal,
) -> Result<Next, Failure> {
    let log_end = timeline.info().log_max.unwrap_or_default();
    let mut to = begun.unwrap_or(log_end.min(goal.limit));
    let mut obstacle = None;
    if let Some(Bypass { after, what }) = bypass.filter(|bypass| bypass.after < to) {
        (to, obstacle) = (begun.map_or(after, |_| at), Some(what));
    }
    let policy = Policy {
        begin: Begin::After(at),
        accept_gaps: true,
        ..Policy::default()
    };
    let mut may_divide = begun.is_none();
    while to > at {
        let source = LogSource::new(timeline, &When::at(to), &KeySelection::Logged, &policy);
        let step = match source.open().await {
            Err(failure) if is_lacking(&failure) => return Ok(Next::Blocked(failure.one_line())),
            step => step?,
        };
        let Some(log) = step.log.as_ref().map(|log| &log.completeness) else {
            break;
        };
        let sealed_until = timeline.archive().catalog().seals.until;
        let is_sealed_soon = goal.waits_for_seals
            && !sealed_until.is_zero()
            && time::lag(log_end, sealed_until) < SEAL_TIMEOUT;
        let unsealed = log
            .unproven
            .iter()
            .filter(|gap| gap.up_to > sealed_until)
            .map(|gap| gap.after.max(sealed_until))
            .min();
        if let Err(missing) = log.require() {
            let first = log.holes().into_iter().map(|(from, _)| from).min();
            to = first
                .filter(|first| *first < to && begun.is_none())
                .unwrap_or(at);
            obstacle = Some(missing.one_line());
        } else if let Some(from) =
            unsealed.filter(|from| is_sealed_soon && *from < to && begun.is_none())
        {
            (to, obstacle) = (from, None);
        } else if may_divide && bytes_of(&step) > MAX_STEP_BYTES {
            let parts = bytes_of(&step).div_ceil(MAX_STEP_BYTES);
            (to, may_divide) = (
                Ts::new(at.get() + (to.get() - at.get()).div_ceil(parts)),
                false,
            );
        } else {
            return Ok(Next::Do(Action::Changes(Box::new(step))));
        }
    }
    Ok(obstacle.map_or(Next::Idle, Next::Blocked))
}
