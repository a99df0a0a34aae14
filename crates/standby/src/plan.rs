//! Decides the next step of a standby. It reads the archive, and no cluster.

use std::time::Duration;

use pitr_archive::inventory::gaps;
use pitr_archive::lineage::Lineage;
use pitr_archive::verdict::Origin;
use pitr_format::Ts;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use pitr_operations::timeline::{
    Begin, CheckedState, KeySelection, Policy, Timeline, Warning, When, doubts,
};

use crate::state::{Position, State, Step, StepKind, take_overs};

/// A longer backlog is divided, because an interrupted step begins again, and a promotion has to finish it.
const MAX_STEP_BYTES: u64 = 1 << 30;
/// How much of the log may wait for its seal. After that it is applied without one.
const SEAL_TIMEOUT: Duration = Duration::from_secs(300);

/// How far a standby may go.
#[derive(Clone, Copy, Debug)]
pub struct Goal<'a> {
    /// No step ends later, unless it has begun already.
    pub limit: Ts,
    /// Whether the end of the log is left until it is sealed.
    pub waits_for_seals: bool,
    /// Why the last step could not be read. A newer snapshot leads past that.
    pub damage: Option<&'a str>,
}

/// What to do.
pub enum Next {
    /// Nothing: the standby has reached its goal, or the end of the archive.
    Idle,
    /// Nothing is possible until the archive changes, for this reason.
    Blocked(String),
    /// Record that the position may be wrong, for this reason, and plan again.
    Invalidate(String),
    /// Restore this state into the empty cluster.
    Load(Box<CheckedState>),
    /// Write these changes.
    Changes(Box<CheckedState>),
    /// Correct every key that differs from this state.
    Reload(Box<CheckedState>, String),
}

/// Plans the next step.
pub async fn next(timeline: &Timeline, state: &State, goal: Goal<'_>) -> Result<Next, Failure> {
    if let Some(reason) = divergence(timeline, state).await? {
        return Ok(Next::Invalidate(reason));
    }
    let mut bypass = None;
    if let Some(position) = &state.position {
        let facts = gaps::of_records(timeline.archive(), timeline.ranges()).await?;
        let later = facts.from_origin(Origin::state(Ts::new(position.since)), Ts::MAX);
        bypass = later
            .gaps()
            .min_by_key(|gap| gap.after)
            .map(|gap| (gap.after, doubts::describe(gap)));
    }
    if state.stale.is_none()
        && let Some(reason) = invalidation(state, bypass.as_ref())
    {
        return Ok(Next::Invalidate(reason));
    }
    if let Some(resumed) = resume(timeline, state).await? {
        return Ok(resumed);
    }
    let reason = match (
        &state.stale,
        &state.position,
        state.step.as_ref().map(|step| &step.kind),
    ) {
        (Some(stale), ..) => stale.reason.clone(),
        (None, _, Some(StepKind::Reload { reason, .. })) => reason.clone(),
        (None, None, Some(_)) => "the first load cannot be resumed".to_owned(),
        (None, None, None) => {
            return Ok(match load_target(timeline, state, goal.limit).await? {
                Ok(first) => Next::Load(first),
                Err(why) => Next::Blocked(format!("nothing can be loaded yet: {why}")),
            });
        }
        (None, Some(position), _) => {
            if let Some(damage) = goal.damage
                && let Ok(newer) = load_target(timeline, state, goal.limit).await?
                && snapshot_of(&newer) > position.at
            {
                return Ok(Next::Reload(newer, damage.to_owned()));
            }
            match changes(timeline, state, bypass, goal).await? {
                Next::Blocked(reason) => reason,
                next => return Ok(next),
            }
        }
    };
    Ok(match load_target(timeline, state, goal.limit).await? {
        Ok(newer) => Next::Reload(newer, reason),
        Err(_) => Next::Blocked(format!(
            "{reason}; waiting for a later point in time that the archive can restore completely, usually its next snapshot"
        )),
    })
}

/// Returns why the archive does not continue what the standby has written, unless all of that is marked as stale already.
async fn divergence(timeline: &Timeline, state: &State) -> Result<Option<String>, Failure> {
    let lineage = state.lineage(timeline).await?;
    let stale_until = state.stale.as_ref().map_or(0, |stale| stale.after);
    if lineage.is_one_history() || state.written_until().get() <= stale_until {
        return Ok(None);
    }
    Ok(Some(match lineage {
        Lineage::ForkedAt(at) => format!(
            "a rollback or a take-over has changed the history in the archive after {}",
            time::line(at)
        ),
        _ => "a rollback or a take-over may have changed the history in the archive".to_owned(),
    }))
}

/// The position after a state was loaded completely.
pub fn position_of(timeline: &Timeline, loaded: &CheckedState) -> Position {
    Position {
        at: loaded.restored.get(),
        since: snapshot_of(loaded),
        take_overs: take_overs(timeline),
        unproven: why_unproven(loaded).map(|why| (loaded.restored.get(), why)),
    }
}

/// The time of the snapshot with which a state begins; 0 for the log alone.
pub fn snapshot_of(state: &CheckedState) -> u64 {
    state.base.as_ref().map_or(0, |base| base.ts.get())
}

/// Why nothing proves that a state is complete.
pub fn why_unproven(state: &CheckedState) -> Option<String> {
    let mut warnings = state.warnings().iter();
    warnings
        .find(|warning| matches!(warning, Warning::UnknownCompleteness(_)))
        .map(ToString::to_string)
}

/// The bytes of the changes in a state.
pub(crate) fn bytes_of(state: &CheckedState) -> u64 {
    state.slices.write.plain_bytes + state.slices.default.plain_bytes
}

/// All data at a time, unless a change may have bypassed the log. The inner error says why the archive cannot provide it.
pub(crate) async fn whole_state(
    timeline: &Timeline,
    at: Ts,
    begin: Begin,
) -> Result<Result<Box<CheckedState>, String>, Failure> {
    let policy = Policy {
        begin,
        ..Policy::default()
    };
    let state = match timeline
        .at(&When::at(at), &KeySelection::Logged, &policy)
        .await
    {
        Err(failure) if is_lacking(&failure) => return Ok(Err(failure.one_line())),
        state => state?,
    };
    let bypass = state
        .verdict()
        .and_then(|verdict| verdict.gaps().find(|gap| !gap.cause.is_lack_of_proof()))
        .map(doubts::describe);
    Ok(bypass.map_or(Ok(Box::new(state)), Err))
}

/// Whether the archive lacks something, as opposed to a storage that fails.
fn is_lacking(failure: &Failure) -> bool {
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

/// Why what the standby has, or has begun to write, may not be what the source had.
fn invalidation(state: &State, bypass: Option<&(Ts, String)>) -> Option<String> {
    let (from, what) = bypass?;
    (Some(*from) < state.at()).then(|| what.clone())
}

/// The load or reload that has begun, if it can still be completed.
async fn resume(timeline: &Timeline, state: &State) -> Result<Option<Next>, Failure> {
    let is_valid = |step: &&Step| {
        state
            .stale
            .as_ref()
            .is_none_or(|stale| stale.after < step.to)
    };
    let Some(step) = state.step.as_ref().filter(is_valid) else {
        return Ok(None);
    };
    let to = Ts::new(step.to);
    Ok(match &step.kind {
        StepKind::Changes => None,
        StepKind::Load => whole_state(timeline, to, Begin::Newest)
            .await?
            .ok()
            .map(Next::Load),
        StepKind::Reload { reason, since, .. } => {
            let same = whole_state(timeline, to, Begin::Preferred(Ts::new(*since))).await?;
            // From another snapshot, the keys before the cursor might have other values.
            let same = same
                .ok()
                .filter(|same| snapshot_of(same) == *since && !same.is_snapshot_in_doubt());
            same.map(|same| Next::Reload(same, reason.clone()))
        }
    })
}

/// The newest state up to `limit`, if it is later than all that was written: corrections have to hide the versions of the standby.
async fn load_target(
    timeline: &Timeline,
    state: &State,
    limit: Ts,
) -> Result<Result<Box<CheckedState>, String>, Failure> {
    let facts = timeline.inventory(Some(limit)).await?.facts;
    let after = state
        .stale
        .as_ref()
        .map_or(Ts::ZERO, |stale| Ts::new(stale.after));
    match facts.latest_until(limit) {
        Some(at) if at > state.written_until().max(after) => {
            whole_state(timeline, at, Begin::Newest).await
        }
        _ => Ok(Err(
            "the archive has no checkpoint and no snapshot".to_owned()
        )),
    }
}

/// The changes after the position, as far as the log has all of them.
async fn changes(
    timeline: &Timeline,
    state: &State,
    bypass: Option<(Ts, String)>,
    goal: Goal<'_>,
) -> Result<Next, Failure> {
    let at = state.at().unwrap_or_default();
    let log_end = timeline.info().log_max.unwrap_or_default();
    let begun = state.step.as_ref().map(|step| Ts::new(step.to));
    let mut to = begun.unwrap_or(log_end.min(goal.limit));
    let mut obstacle = None;
    if let Some((from, what)) = bypass.filter(|(from, _)| *from < to && begun.is_none()) {
        (to, obstacle) = (from, Some(what));
    }
    let policy = Policy {
        begin: Begin::After(at),
        accept_gaps: true,
        accept_destroyed: false,
    };
    let mut may_divide = begun.is_none();
    while to > at {
        let step = match timeline
            .at(&When::at(to), &KeySelection::Logged, &policy)
            .await
        {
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
            .filter(|gap| gap.to.ts() > sealed_until)
            .map(|gap| gap.from.ts().max(sealed_until))
            .min();
        if let Err(missing) = log.judge() {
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
            return Ok(Next::Changes(Box::new(step)));
        }
    }
    Ok(obstacle.map_or(Next::Idle, Next::Blocked))
}
