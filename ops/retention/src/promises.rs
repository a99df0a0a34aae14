//! The list of the points in time that an archive has promised: by its period, its safeguards, its pins, its calendar and its names. No I/O.
//!
//! Every truncation, in a copy too, is planned by this list, and compared with it again before its first deletion. A promised time that
//! can be restored either stays in the log, or has an intact long-term state.

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_archive::Archive;
use pitr_archive::inventory::gaps;
use pitr_archive::verdict::{Facts, Grade, Origin};
use pitr_catalog::holds::Hold;
use pitr_catalog::states::{Index, Period, State, Unit, losses};
use pitr_checks::audit;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;

use super::Keep;
use super::choice::{Choice, History};
use super::long_term::due::{Cut, Due};
use super::long_term::now;
use crate::states::NewState;

const NO_KEY: &str = "its long-term state cannot be created or audited without the key: run `log truncate` with `--master-key`";
const LOST: &str = "its long-term state is lost: create it again with `keep NAME --only --at TSO`, or give it up with `release TSO`";
const NOT_EXACT: &str = "its long-term state is damaged, and the log is not exact enough for a new one: repair or release the state";
const SECOND_SNAPSHOT: &str = "its snapshot is one of the two newest of the cluster: `status` shows why no newer one was taken";
const AWAITS_AUDIT: &str =
    "the next snapshot has not been compared with it: `status` shows why the audit is late";
const FAILED_RESTORE: &str = "the latest state fails its test restore: `status` shows why";
/// How long the log waits for the audit of the snapshot that ends it.
const AUDIT_WAIT: Duration = Duration::from_secs(3 * 24 * 3600);

/// What the checks of `serve` need besides the retention period.
#[derive(Clone, Copy, Debug, Default)]
pub struct Safeguards {
    /// Retains two snapshots of the cluster, which share no file.
    pub two_snapshots: bool,
    /// Retains the log that a pending audit reads.
    pub pending_audit: bool,
    /// Retains everything while the latest state fails its test restore.
    pub failed_restore: bool,
}

impl Safeguards {
    /// Returns the times of the two snapshots that the next audit compares, if this process waits for it.
    pub(super) fn next_audit(self, archive: &Archive, facts: &Facts) -> Option<(Ts, Ts)> {
        let can_audit = archive.catalog().key_ring.is_none() || archive.storage().keys().is_some();
        let is_recent = |next: Ts| time::lag(facts.log_end.unwrap_or_default(), next) < AUDIT_WAIT;
        audit::next_pair(archive.catalog(), facts)
            .filter(|(_, next)| self.pending_audit && can_audit && is_recent(*next))
    }

    fn promises(self, archive: &Archive, facts: &Facts) -> Vec<Promise> {
        let of_cluster = facts.snapshots.iter().filter(|it| it.based_on == it.at);
        let count = if self.two_snapshots { 2 } else { 0 };
        let second = of_cluster.rev().take(count).map(|it| it.at).min();
        let audited = self.next_audit(archive, facts);
        let has_failed =
            self.failed_restore && archive.catalog().evidence.failed_restore().is_some();
        let oldest = facts.origins().next().filter(|_| has_failed);
        let promises = [
            oldest.map(|origin| Promise::Safeguard(origin.at, FAILED_RESTORE)),
            second.map(|at| Promise::Safeguard(at, SECOND_SNAPSHOT)),
            audited.map(|(previous, _)| Promise::Safeguard(previous, AWAITS_AUDIT)),
        ];
        promises.into_iter().flatten().collect()
    }
}

/// Points in time that have to stay in the log.
pub(super) enum Promise {
    /// See [`Keep::Since`].
    Since(Ts),
    /// See [`Keep::Period`].
    Period(Ts),
    /// See [`Keep::Daily`].
    Daily(usize),
    /// Everything from this time on, for one of the [`Safeguards`] with this reason.
    Safeguard(Ts, &'static str),
    /// Everything from its time on.
    Pin(Hold),
    /// A time of the calendar or of a name, which no state can take over for this reason.
    WithoutState(Ts, &'static str),
}

impl Promise {
    /// Returns those of the period, the safeguards and the pins, which are in ascending order; none if the log is not truncated.
    pub fn of_log(keep: Keep, safeguards: Vec<Promise>, pins: &[Hold]) -> Vec<Promise> {
        let mut all = match keep {
            Keep::Everything => return Vec::new(),
            Keep::Since(ts) => vec![Promise::Since(ts)],
            Keep::Period(ts) => vec![Promise::Period(ts)],
            Keep::Daily(days) => vec![Promise::Daily(days)],
            Keep::SinceAndDaily(ts, days) => vec![Promise::Since(ts), Promise::Daily(days)],
        };
        all.extend(safeguards);
        all.extend(pins.first().cloned().map(Promise::Pin));
        all
    }
}

/// How a truncation keeps all promises.
pub(super) struct Promises {
    /// What remains of the log and its snapshots.
    pub choice: Choice,
    /// The index after [`update`].
    pub index: Index,
    /// The states that have to be created first.
    pub due: Due,
    /// The existing states that become the only way to their time.
    pub relied_on: Vec<State>,
    /// The snapshots that can still show whether those states are right, but not without the log. Oldest first.
    pub unaudited: Vec<Origin>,
}

impl Promises {
    pub fn of(
        archive: &Archive,
        history: &History,
        keep: Keep,
        index: Index,
    ) -> Result<Self, Failure> {
        let safeguards = history.safeguards.promises(archive, &history.facts);
        let mut in_log = Promise::of_log(keep, safeguards, &history.holds);
        loop {
            // Each round moves the cut before the time of the added promise.
            match Promises::with_states(archive, history, history.keeping(&in_log), index.clone())?
            {
                Ok(promises) => return Ok(promises),
                Err(unkept) => in_log.push(unkept),
            }
        }
    }

    /// Assigns the promised times before the cut of `choice` to states, or returns one that needs its log.
    pub fn with_states(
        archive: &Archive,
        history: &History,
        choice: Choice,
        mut index: Index,
    ) -> Result<Result<Self, Promise>, Failure> {
        let (facts, catalog) = (&history.facts, archive.catalog());
        let (until, now) = (choice.log_begins.unwrap_or_default(), now(archive));
        let deleted = facts.log_start..until;
        update(&mut index, archive, until);
        let is_discarded = |state: &State| state.is_discarded(archive);
        let mut due = Cut { facts, until, now }.due(&index, is_discarded)?;
        let intact = index
            .states
            .iter()
            .filter(|it| it.damage.is_none() && !is_discarded(it));
        if catalog.copy.is_some() {
            // Its source may have chosen another time for a period.
            let has = |period: &Period| {
                intact
                    .clone()
                    .flat_map(|it| &it.periods)
                    .any(|it| it.name() == period.name())
            };
            due.states.retain(|new| !new.periods.iter().all(has));
        }
        let (mut relied_on, mut retained) = (Vec::new(), Vec::new());
        for (state, reasons) in index.states.iter().zip(index.reasons(now, is_discarded)) {
            if reasons.is_empty() || is_discarded(state) {
                continue;
            }
            retained.push(state.at);
            if !deleted.contains(&state.at) {
                continue;
            }
            if state.damage.is_none() {
                relied_on.push(state.clone());
                continue;
            }
            for name in state.names.iter().filter(|it| reasons.contains(&it.name)) {
                match facts.judge(state.at).grade {
                    Grade::Exact => due.states.push(NewState {
                        at: state.at,
                        periods: Vec::new(),
                        name: Some(name.clone()),
                    }),
                    Grade::Refused => {}
                    Grade::Unproven | Grade::Inexact => {
                        return Ok(Err(Promise::WithoutState(state.at, NOT_EXACT)));
                    }
                }
            }
        }

        let is_restorable =
            |at: &Ts| deleted.contains(at) && facts.judge(*at).grade < Grade::Refused;
        if let Some(at) = losses::times(archive, &index).find(is_restorable) {
            return Ok(Err(Promise::WithoutState(at, LOST)));
        }

        let created = due.states.iter().map(|new| new.at);
        let times: Vec<_> = created.clone().chain(retained).collect();
        // Until the log is confirmed, only its snapshots are exact.
        let needs_all = catalog.evidence.unconfirmed_since().is_some()
            && !index.policy.is_empty()
            && !deleted.is_empty();
        let pending = pending_audits(facts, catalog.evidence.examined);
        let (unread, unaudited): (Vec<_>, Vec<_>) = pending
            .filter(|(after, snapshot)| {
                let concerns = |at: &Ts| after < at && *at < snapshot.at;
                needs_all || (snapshot.at <= until && times.iter().any(concerns))
            })
            .unzip();
        // In the source, the creation of a state reports a missing key itself.
        let is_reported = catalog.copy.is_none() && !due.states.is_empty();
        if catalog.key_ring.is_some()
            && archive.storage().keys().is_none()
            && !is_reported
            && let Some(at) = unread.into_iter().chain(created).min()
        {
            let at = at.min(until.prev()).max(facts.log_start);
            return Ok(Err(Promise::WithoutState(at, NO_KEY)));
        }
        Ok(Ok(Promises {
            choice,
            index,
            due,
            relied_on,
            unaudited,
        }))
    }
}

/// Returns the snapshots of the cluster that await their audit, each with the time after which it judges the log. A derived snapshot
/// passes on what was lost before it.
fn pending_audits(facts: &Facts, examined: Ts) -> impl Iterator<Item = (Ts, Origin)> {
    let pairs = facts.origins().zip(facts.origins().skip(1));
    pairs
        .filter(move |(_, next)| {
            next.based_on == next.at && examined < next.at && Some(next.at) <= facts.log_end
        })
        .map(|(previous, next)| (previous.based_on, next))
}

/// Prepares an index for a log that begins at `until`. The states before that inherit the findings about their time. A period whose log
/// was gone before its rule existed gets the last state that another rule has created in it, once that would expire.
pub(super) fn update(index: &mut Index, archive: &Archive, until: Ts) {
    let log_start = archive.info.log_min();
    for state in index
        .states
        .iter_mut()
        .filter(|it| it.at < until.max(log_start))
    {
        gaps::pass_on(archive, state);
    }
    let Ok(zone) = index.policy.zone() else {
        return;
    };
    let reasons = index.reasons(now(archive), |state| state.is_discarded(archive));
    let mut states: Vec<_> = index.states.iter_mut().zip(reasons).collect();
    states.retain(|(state, _)| !state.periods.is_empty() && !state.is_discarded(archive));
    states.sort_by_key(|(state, _)| state.is_sound());
    let periods = states.iter().flat_map(|(state, _)| &state.periods);
    let mut represented: BTreeSet<_> = periods.map(Period::name).collect();
    for (state, reasons) in states.into_iter().rev() {
        for unit in Unit::ALL {
            if let Some(period) = Period::containing(unit, state.at, &zone)
                && index.policy.count(unit) > 0
                && period.end <= log_start
                && represented.insert(period.name())
                && reasons.is_empty()
            {
                state.periods.push(period);
            }
        }
    }
}
