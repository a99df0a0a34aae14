//! Finds clients that write to a standby: transactions by their versions, and range deletes by the counters of the stores.

use std::time::Duration;

use pitr_catalog::time_gate::{Limit, wait_for_clock};
use pitr_cluster::kv::BACKUP_AGE;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_notation::time;
use tokio::time::Instant;

use crate::cluster::{Change, LateRequests, StandbyCluster};
use crate::compare::show_key;
use crate::seat::Seat;
use crate::state::{Cause, State};

/// A clock that is further behind is raised instead of awaited.
const MAX_CLOCK_WAIT: Duration = Duration::from_secs(1);
/// A search for transactions wakes every region. If it takes longer than this, the follower spaces out its periodic searches.
const CHEAP_SEARCH: Duration = Duration::from_millis(1500);
/// Their interval is then this multiple of their duration.
const INTERVAL_PER_SEARCH: u32 = 20;
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(600);

/// Returns how long the last search for transactions took.
pub(crate) fn search_time(state: &State) -> Duration {
    Duration::from_millis(state.check_ms)
}

/// Returns the minimum interval of the follower's periodic searches.
pub(crate) fn search_interval(state: &State) -> Duration {
    match search_time(state) {
        time if time <= CHEAP_SEARCH => Duration::ZERO,
        time => MAX_SEARCH_INTERVAL.min(time * INTERVAL_PER_SEARCH),
    }
}

/// The check that a follower repeats after each `pause`. Steps and promotions do not rely on it: they search by themselves.
pub(crate) async fn check_if_due(seat: &Seat<'_>, pause: Duration) -> Result<(), Failure> {
    let before = seat.state();
    let counters = check_counters(seat).await;
    let (state, now) = (seat.state(), seat.cluster.now().await?);
    if is_search_due(&before, &state, now) {
        let age = periodic_age(&before, &state, pause);
        search(seat, &[RawRange::default()], age).await?;
    }
    counters
}

/// How long ago the window of a periodic search ends. A recent end makes each store log a warning, which is accepted if the counters
/// suggest a client, or if the user has asked for frequent checks.
fn periodic_age(before: &State, state: &State, pause: Duration) -> Duration {
    if state.client_writes == before.client_writes && pause >= BACKUP_AGE {
        BACKUP_AGE
    } else {
        Duration::ZERO
    }
}

/// The first check of a promotion, which only selects its steps. A slow search is left to the last check, which covers the same
/// window and refuses the promotion.
pub(crate) async fn check_before_steps(seat: &Seat<'_>) -> Result<(), Failure> {
    let before = seat.state();
    if search_interval(&before).is_zero() {
        return check(seat).await;
    }

    check_counters(seat).await?;
    if seat.state().client_writes != before.client_writes {
        check_versions(seat, &[RawRange::default()]).await?;
    }
    Ok(())
}

/// The counters reveal most clients early, but stores publish them late, so they cannot replace the search.
fn is_search_due(before: &State, state: &State, now: Ts) -> bool {
    state.client_writes != before.client_writes
        || time::lag(now, state.data.checked_until) >= search_interval(state)
}

/// Runs both checks.
pub(crate) async fn check(seat: &Seat<'_>) -> Result<(), Failure> {
    let all_keys = [RawRange::default()];
    let (versions, counters) = tokio::join!(check_versions(seat, &all_keys), check_counters(seat));
    versions.and(counters)
}

/// Advances `checked_until` to the present, or records a client.
pub(crate) async fn check_versions(seat: &Seat<'_>, keys: &[RawRange]) -> Result<(), Failure> {
    search(seat, keys, Duration::ZERO).await
}

/// [`check_versions`] up to a time of this age.
async fn search(seat: &Seat<'_>, keys: &[RawRange], age: Duration) -> Result<(), Failure> {
    let (cluster, data) = (seat.cluster, seat.state().data);
    if data.doubt(Cause::Client).is_some() {
        return Ok(());
    }
    let mut after = data.checked_until;
    loop {
        let mut until = cluster.now().await?;
        if !age.is_zero() {
            until = until.earlier(age.as_millis() as u64);
            if until <= after {
                return Ok(());
            }
        }
        let began = Instant::now();
        let Some(change) = cluster.find_change(keys, after, until).await? else {
            let check_ms = began.elapsed().as_millis() as u64;
            return seat
                .update(|state| {
                    state.data.checked_until = state.data.checked_until.max(until);
                    state.check_ms = check_ms;
                })
                .await;
        };
        // A concurrent step may have checked a part of the window, and then written into it.
        let stored = State::require(cluster).await?.data.checked_until;
        if stored <= after {
            let reason = format!(
                "a client has written to the standby: {}",
                describe(&change, after, until)
            );
            return seat.add_doubt(Cause::Client, reason, Ts::ZERO).await;
        }
        after = stored;
    }
}

pub(crate) fn describe(change: &Change, after: Ts, until: Ts) -> String {
    let (after, until) = (time::show(after).local, time::show(until).local);
    match change {
        Change::Lock(key) => format!("the key {} was locked at {until}", show_key(key)),
        Change::Commit(start) if start.is_empty() => {
            format!("a transaction committed between {after} and {until}")
        }
        Change::Commit(start) => format!(
            "a transaction committed between {after} and {until}, in the region that begins at {}",
            show_key(start)
        ),
    }
}

/// The first reading of a standby without data is the baseline.
async fn check_counters(seat: &Seat<'_>) -> Result<(), Failure> {
    let readings = seat.cluster.counters().await?;
    let now = time::show(seat.cluster.now().await?);
    seat.update(|state| {
        state.unmonitored = None;
        for (store, reading) in readings {
            let counters = match reading {
                Ok(counters) => counters,
                Err(why) => {
                    state.unmonitored = Some(format!(
                        "the metrics of store {store} cannot be read: {why}"
                    ));
                    continue;
                }
            };
            let (deletes, all) = (
                counters.range_deletes,
                counters.range_deletes + counters.prewrites,
            );
            let has_risen = match (
                state.client_writes.insert(store, (counters.started, all)),
                state.range_deletes.insert(store, deletes),
            ) {
                (None, _) => deletes > 0 && !state.data.written_until.is_zero(),
                (Some((started, _)), _) if started != counters.started => {
                    state.unwatched_until = Some(now.tso);
                    deletes > 0
                }
                // A store publishes prewrites late, so they would report a client again after its writes were discarded.
                (Some(_), Some(before)) => deletes > before,
                // Version `f2dccb1b` stored only the sum.
                (Some((_, before)), None) => all > before,
            };
            if has_risen {
                let reason = format!("a client has written to store {store} before {}", now.local);
                state.data.add_doubt(Cause::Client, reason, Ts::ZERO);
            }
        }
    })
    .await
}

/// Allows versions up to `commit_ts`, or fails because of a client. Returns by how much the clock of PD was raised.
pub(crate) async fn allow_writes(seat: &Seat<'_>, commit_ts: Ts) -> Result<Duration, Failure> {
    let mut raised = Duration::ZERO;
    if seat.state().data.checked_until < commit_ts {
        raised = pass(seat.cluster, commit_ts).await?;
        check_versions(seat, &[RawRange::default()]).await?;
    }
    refuse_client(seat).map(|()| raised)
}

/// [`allow_writes`] for a step without changes. It needs no search, because it adds no version that could be taken for a client's.
pub(crate) async fn allow_empty_step(seat: &Seat<'_>, read_at: Ts) -> Result<Duration, Failure> {
    let mut raised = Duration::ZERO;
    if seat.state().data.checked_until < read_at {
        raised = pass(seat.cluster, read_at).await?;
    }
    refuse_client(seat).map(|()| raised)
}

fn refuse_client(seat: &Seat<'_>) -> Result<(), Failure> {
    match seat.state().data.doubt(Cause::Client) {
        Some(client) => Err(Failure::new(Code::StandbyDiffers, client)),
        None => Ok(()),
    }
}

/// Makes PD return later timestamps than `ts`. Otherwise clients would not see the data, and reading it could abort a TiKV.
async fn pass(cluster: &dyn StandbyCluster, ts: Ts) -> Result<Duration, Failure> {
    let has_passed = |now| Limit::TargetClock(now).allows(ts);
    let now = wait_for_clock(|| cluster.now(), ts, MAX_CLOCK_WAIT).await?;
    if has_passed(now) {
        return Ok(Duration::ZERO);
    }
    let raised = cluster
        .raise_clock(Ts::compose(ts.physical_ms() + 1, 0))
        .await;
    let behind = time::lag(ts, now);
    if has_passed(cluster.now().await?) {
        return Ok(behind);
    }
    let what = format!(
        "the clock of the standby's PD is {} s behind the archive, and cannot be raised: {}",
        behind.as_secs(),
        raised.err().unwrap_or_default()
    );
    Err(Failure::new(Code::TargetClockBehind, what))
}

/// Gives up the writes of a client that was found, so that a reload may overwrite them.
pub(crate) async fn discard(seat: &Seat<'_>) -> Result<(), Failure> {
    if seat.state().data.doubt(Cause::Client).is_none() {
        return Ok(());
    }
    if let Some(lease) = seat.lease() {
        lease.resolve_locks().await?;
        // After a range delete, a late request of a completed step would no longer just repeat a version.
        if may_have_range_delete(&seat.state()) {
            lease.fence(LateRequests::All).await?;
        }
    }
    let now = seat.cluster.now().await?;
    seat.update(|state| state.data.discard_client(now)).await
}

/// Returns false only if the counters of all stores rule it out.
fn may_have_range_delete(state: &State) -> bool {
    state.unmonitored.is_some()
        || state.unwatched_until.is_some()
        || state.range_deletes.values().any(|count| *count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_search_is_repeated_rarely_unless_a_counter_changes() {
        let with_search = |check_ms| State {
            check_ms,
            ..State::default()
        };
        let is_due_after = |check_ms, seconds: u64| {
            let state = with_search(check_ms);
            is_search_due(&state, &state, Ts::compose(seconds * 1000, 0))
        };
        assert!(is_due_after(100, 0));
        assert!(!is_due_after(20_000, 399));
        assert!(is_due_after(20_000, 400));
        assert!(is_due_after(100_000, 600));

        let mut written = with_search(20_000);
        written.client_writes.insert(1, (0, 1));
        assert!(is_search_due(&with_search(20_000), &written, Ts::ZERO));
    }

    #[test]
    fn a_periodic_search_reaches_the_present_if_a_counter_changes_or_the_pause_is_short() {
        let (idle, mut written) = (State::default(), State::default());
        written.client_writes.insert(1, (0, 1));

        assert_eq!(periodic_age(&idle, &idle, BACKUP_AGE), BACKUP_AGE);
        assert_eq!(periodic_age(&idle, &written, BACKUP_AGE), Duration::ZERO);
        assert_eq!(periodic_age(&idle, &idle, BACKUP_AGE / 2), Duration::ZERO);
    }

    #[test]
    fn only_complete_counters_rule_out_a_range_delete() {
        let counted = |count| State {
            range_deletes: [(1, 0), (2, count)].into(),
            ..State::default()
        };
        let unmonitored = State {
            unmonitored: Some("store 2 is down".to_owned()),
            ..counted(0)
        };
        let restarted = State {
            unwatched_until: Some(1),
            ..counted(0)
        };

        assert!(!may_have_range_delete(&counted(0)));
        for state in [counted(1), unmonitored, restarted] {
            assert!(may_have_range_delete(&state), "{state:?}");
        }
    }
}
