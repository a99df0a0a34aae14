//! Decides when a reader gets a long-term state instead of the log. The index is read only for a time that the log cannot restore.

use pitr_archive::Archive;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_foundation::time::{self, Point};

use super::index::State;
use super::{names, store};
use crate::{Begin, Timeline, When};

/// Returns the state of a time before the log, and refuses a time between states. Returns `None` if the log decides.
pub(crate) async fn before_log(
    timeline: &Timeline,
    when: &When,
    begin: &Begin,
) -> Result<Option<State>, Failure> {
    let archive = timeline.archive();
    let Some(at) = asked(archive, when, begin).filter(|at| *at < archive.info.log_min()) else {
        return Ok(None);
    };

    let has_time = |state: &State| state.at == at || is_printed_as(state, when.point.as_ref());
    let states = store::read(archive.storage()).await?.states;
    let (discarded_states, states): (Vec<_>, Vec<_>) = states
        .into_iter()
        .partition(|state| state.is_discarded(archive));
    let matching = states.iter().filter(|state| has_time(state));
    if let Some(state) = matching.min_by_key(|state| rank(state)) {
        return Ok(Some(state.clone()));
    }
    if let Some(state) = discarded_states.iter().find(|state| has_time(state)) {
        return Err(discarded(archive, state));
    }
    if states.is_empty() {
        return Ok(None);
    }

    let periods = timeline.inventory(None).await?.facts.periods();
    let first_in_log = periods.first().map(|period| period.from);
    Err(between(archive, &states, at, first_in_log))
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

/// Returns the time at which a state may replace the log, should that be refused.
pub(crate) fn replaceable(archive: &Archive, when: &When, begin: &Begin) -> Option<Ts> {
    let at = asked(archive, when, begin)?;
    let is_snapshot = || {
        let snapshots = &archive.catalog().snapshots;
        snapshots.iter().any(|entry| entry.at == at)
    };
    match begin {
        // Workers and resumed restores name the state by its time. Proofs name a snapshot, for which nothing else may stand in.
        Begin::Preferred(preferred) if *preferred != at || is_snapshot() => None,
        _ => Some(at),
    }
}

/// Returns the state of a [replaceable] time, if the log was refused for lack of data.
pub(crate) async fn instead_of_log(archive: &Archive, at: Ts, refusal: &Failure) -> Option<State> {
    let lacks_data = matches!(
        refusal.code,
        Code::ArchiveDamaged
            | Code::ArchiveIncomplete
            | Code::NoCheckpoint
            | Code::NotProvenEmpty
            | Code::OutsideWindow
            | Code::TruncationRunning
    );
    if !lacks_data {
        return None;
    }

    let mut states = store::read(archive.storage()).await.ok()?.states;
    states.retain(|state| state.at == at && !state.is_discarded(archive));
    states.into_iter().min_by_key(rank)
}

/// The time of a request that leaves it to the archive what it begins with; `None` for the latest one.
fn asked(archive: &Archive, when: &When, begin: &Begin) -> Option<Ts> {
    let is_free = matches!(begin, Begin::Newest | Begin::Preferred(_));
    if !is_free || archive.info.backup_meta.is_none() {
        return None;
    }
    when.point.as_ref()?.resolve(when.now, None).ok()
}

fn rank(state: &State) -> (Ts, bool, bool) {
    (state.at, state.doubt.is_some(), state.damage.is_some())
}

pub(super) fn discarded(archive: &Archive, state: &State) -> Failure {
    let what = format!(
        "the long-term state of {} belongs to a history that the archive has discarded",
        time::line(state.at)
    );
    Failure::new(Code::OutsideWindow, what)
        .at(&archive.info.uri)
        .action(advice![
            "choose another point in time; ",
            command!["keep", Archive],
            " lists the long-term states"
        ])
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
