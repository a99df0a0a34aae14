//! Finds the long-term state of a point in time.

use pitr_archive::Archive;
use pitr_archive::states::State;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};

use super::{losses, names, store};
use crate::states::losses::discarded;
use crate::timeline::Timeline;
use crate::when::When;

/// Returns the state of a time. Refuses a time before the log that has none, if the archive has any.
pub async fn find(timeline: &Timeline, when: &When) -> Result<Option<State>, Failure> {
    let archive = timeline.archive();
    let Some(at) = when.fixed().filter(|_| archive.info.backup_meta.is_some()) else {
        return Ok(None);
    };
    let index = store::read(archive.storage()).await?;
    let is_before_log = at < archive.info.log_min();
    let best = when.time().find_state(archive, &index.states);
    if best.is_some() || !is_before_log {
        return Ok(best);
    }
    let has_time = |state: &&State| when.time().matches(archive, state);
    if let Some(state) = index.states.iter().find(has_time) {
        return Err(discarded(archive, state));
    }
    losses::check(archive, &index)?;
    let mut states = index.states;
    states.retain(|state| !state.is_discarded(archive));
    if states.is_empty() {
        return Ok(None);
    }
    let periods = timeline.inventory(None).await?.facts.periods();
    let first_in_log = periods.first().map(|period| period.from);
    Err(between(archive, &states, at, first_in_log))
}

/// Like [`find`], but takes no request for a time of the log.
pub async fn before_log(timeline: &Timeline, when: &When) -> Result<Option<State>, Failure> {
    match when.fixed() {
        Some(at) if at < timeline.info().log_min() => Box::pin(find(timeline, when)).await,
        _ => Ok(None),
    }
}

/// Replaces the printed time of a state with its TSO, for commands that look states up by themselves.
pub async fn with_tso(archive: &Archive, point: Option<Point>) -> Result<Option<Point>, Failure> {
    if !matches!(point, Some(Point::Instant(_))) {
        return Ok(point);
    }

    let mut states = store::read(archive.storage()).await?.states;
    states.retain(|state| is_printed_as(state, point.as_ref()) && !state.is_discarded(archive));
    let first = states.iter().map(|state| state.at).min();
    Ok(first.map(Point::Tso).or(point))
}

/// Times are printed without the logical part of their TSO.
fn is_printed_as(state: &State, point: Option<&Point>) -> bool {
    point == Some(&Point::Instant(state.at.physical_ms()))
}

/// `states`: oldest first.
fn between(archive: &Archive, states: &[State], at: Ts, first_in_log: Option<Ts>) -> Failure {
    let describe = |state: &State| match names::of(state).first() {
        Some(name) => format!("`{name}`, {}", time::line(state.at)),
        None => time::line(state.at),
    };
    let earlier = states.iter().rfind(|state| state.at < at).map(describe);
    let next = states.iter().find(|state| state.at > at);
    let later = match next.filter(|state| first_in_log.is_none_or(|first| state.at < first)) {
        Some(state) => Some(describe(state)),
        None => first_in_log.map(|first| format!("the start of the log, {}", time::line(first))),
    };
    let nearest: Vec<_> = [("earlier", earlier), ("later", later)]
        .into_iter()
        .filter_map(|(side, found)| Some(format!("the nearest {side} one is {}", found?)))
        .collect();

    let what = format!(
        "{} is before the start of the log, and no long-term state has this time",
        time::line(at)
    );
    Failure::new(Code::OutsideWindow, what)
        .at(&archive.info.uri)
        .effect("nothing was written")
        .action(format!(
            "specify the name or the TSO of a restorable point in time: {}",
            nearest.join("; ")
        ))
}
