//! The names that stand for a point in time: those of pins, those that users give to states, and those of periods.

use std::collections::BTreeSet;

use pitr_archive::Archive;
use pitr_archive::states::{Period, State, Unit};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};

use super::store;
use crate::holds;
use crate::states::index::Index;
use crate::states::losses;

pub use crate::holds::is_name;

/// Returns the time of a pin, else of the state that a user has given this name, else of this period.
pub async fn resolve(archive: &Archive, name: &str) -> Result<Option<Ts>, Failure> {
    let pins = holds::list(archive).await?;
    if let Some(pin) = pins.iter().find(|pin| pin.name == name) {
        return Ok(Some(pin.at.ts()));
    }
    match resolve_state(archive, name).await? {
        None if is_reserved(name) => resolve_in_log(archive, name).await,
        found => Ok(found),
    }
}

/// A period gets its state only when its log expires. Until then, its name means its last second in the log.
async fn resolve_in_log(archive: &Archive, name: &str) -> Result<Option<Ts>, Failure> {
    let zone = store::read(archive.storage()).await?.policy.zone()?;
    let info = &archive.info;
    let (start, end) = (info.log_min(), info.log_max.unwrap_or_default());
    let periods = |unit| {
        let first = Period::containing(unit, start, &zone);
        std::iter::successors(first, |it| it.next(&zone)).take_while(|it| it.start <= end)
    };
    let mut all = Unit::ALL.into_iter().flat_map(periods);
    match all.find(|it| it.name() == name).map(|it| it.last_second()) {
        Some(at) if at > end => {
            let (at, end) = (time::line(at), time::line(end));
            let what = format!("`{name}` means {at}, but the archive ends at {end}");
            Err(Failure::new(Code::BadTime, what)
                .action("specify a period that has ended, or `latest`"))
        }
        found => Ok(found.filter(|at| *at >= start)),
    }
}

/// Like [`resolve`], but only among the states.
pub async fn resolve_state(archive: &Archive, name: &str) -> Result<Option<Ts>, Failure> {
    let index = store::read(archive.storage()).await?;
    let states = index.states.iter().zip(as_oldest(archive, &index));
    let candidates = states.filter_map(|(state, as_oldest)| {
        let is_meant = as_oldest.iter().any(|own| own == name);
        let distance = distance(state, name).or(is_meant.then_some((0, state.at)))?;
        let rank = (state.is_discarded(archive), !state.is_sound(), distance);
        Some((rank, state))
    });
    match candidates.min_by_key(|(rank, _)| *rank) {
        // The log may have the same time, with other data.
        Some((_, state)) if state.is_discarded(archive) => Err(losses::discarded(archive, state)),
        found => Ok(found.map(|(_, state)| state.at)),
    }
}

/// Returns the [names](Unit::oldest_name) that each state has as the oldest one.
fn as_oldest(archive: &Archive, index: &Index) -> Vec<Vec<String>> {
    let mut reasons = index.reasons(time::local_now(), |state| state.is_discarded(archive));
    let names = Unit::ALL.map(Unit::oldest_name);
    for of_state in &mut reasons {
        of_state.retain(|reason| names.contains(reason));
    }
    reasons
}

/// Whether a name has the form of those that the policy gives to states.
pub fn is_reserved(name: &str) -> bool {
    let has_prefix = |unit: &Unit| name.starts_with(&format!("{}-", unit.rule()));
    Unit::ALL.iter().any(has_prefix)
}

/// How far a state is from what a name means; `None` if it does not have the name.
fn distance(state: &State, name: &str) -> Option<(u64, Ts)> {
    if state.names.iter().any(|given| given.name == name) {
        return Some((0, state.at));
    }
    let period = state.periods.iter().find(|period| period.name() == name)?;
    Some(period.distance(state.at))
}

/// Returns the names of a state: those of users first.
pub fn of(state: &State) -> Vec<String> {
    let given = state.names.iter().map(|given| given.name.clone());
    let periods = state.periods.iter().map(|period| period.name());
    given.chain(periods).collect()
}

/// Returns the names of pins, and then those of states, newest first.
pub async fn all(archive: &Archive) -> Result<Vec<String>, Failure> {
    let pins = holds::list(archive).await?;
    let index = store::read(archive.storage()).await?;
    let oldest = as_oldest(archive, &index).concat();
    let mut states = index.states;
    states.retain(|state| !state.is_discarded(archive));

    let mut names: Vec<_> = pins.into_iter().map(|pin| pin.name).collect();
    names.extend(states.iter().rev().flat_map(of));
    names.extend(oldest);
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}

/// Whether commands read a name as a point in time, and never look it up.
pub fn is_time(name: &str) -> bool {
    // The start of an interval may be a day.
    ["today", "yesterday"].contains(&name.to_lowercase().as_str()) || Point::parse(name).is_ok()
}

/// Fails unless a user may give this name to a state.
pub fn check_new(name: &str) -> Result<(), Failure> {
    let why = if !is_name(name) {
        holds::name_rule()
    } else if is_time(name) {
        "it is a point in time".to_owned()
    } else if is_reserved(name) {
        "names that begin with `weekly-`, `monthly-` or `yearly-` are those of periods".to_owned()
    } else {
        return Ok(());
    };
    let what = format!("`{name}` is not a valid name for a long-term state: {why}");
    Err(Failure::new(Code::BadArguments, what).action("choose a name such as `before-upgrade`"))
}
