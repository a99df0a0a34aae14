//! Finds clients that write to a standby: transactions by their versions, and range deletes by the counters of the stores.

use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::ranges::RawRange;
use pitr_foundation::time;
use pitr_timeline::time_gate::Limit;
use tokio::time::sleep;

use crate::cluster::{Change, StandbyCluster};
use crate::compare::show_key;
use crate::seat::Seat;
use crate::state::{Cause, State};

/// A clock that is at most this far behind is waited for.
const MAX_CLOCK_WAIT: Duration = Duration::from_secs(1);
/// PD advances the physical part of its timestamps at this interval.
const TSO_INTERVAL: Duration = Duration::from_millis(50);

/// Runs both checks.
pub(crate) async fn check(seat: &Seat<'_>) -> Result<(), Failure> {
    let all_keys = [RawRange::default()];
    let (versions, counters) = tokio::join!(check_versions(seat, &all_keys), check_counters(seat));
    versions.and(counters)
}

/// Advances `checked_until` to the present, or records a client.
pub(crate) async fn check_versions(seat: &Seat<'_>, keys: &[RawRange]) -> Result<(), Failure> {
    let (cluster, data) = (seat.cluster, seat.state().data);
    if data.doubt(Cause::Client).is_some() {
        return Ok(());
    }
    let mut after = data.checked_until;
    loop {
        let now = cluster.now().await?;
        let Some(change) = cluster.find_change(keys, after, now).await? else {
            return seat
                .update(|state| state.data.checked_until = state.data.checked_until.max(now))
                .await;
        };
        // A concurrent step may have checked a part of the window, and then written into it.
        let stored = State::require(cluster).await?.data.checked_until;
        if stored <= after {
            let reason = format!(
                "a client has written to the standby: {}",
                describe(&change, after, now)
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
    match seat.state().data.doubt(Cause::Client) {
        Some(client) => Err(Failure::new(Code::StandbyDiffers, client)),
        None => Ok(raised),
    }
}

/// Makes PD return later timestamps than `ts`. Otherwise clients would not see the data, and reading it could abort a TiKV.
async fn pass(cluster: &dyn StandbyCluster, ts: Ts) -> Result<Duration, Failure> {
    let has_passed = |now| Limit::TargetClock(now).allows(ts);
    let mut now = cluster.now().await?;
    if !has_passed(now) && time::lag(ts, now) <= MAX_CLOCK_WAIT {
        sleep(time::lag(ts, now) + 2 * TSO_INTERVAL).await;
        now = cluster.now().await?;
    }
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
        lease.fence().await?;
    }
    let now = seat.cluster.now().await?;
    seat.update(|state| state.data.discard_client(now)).await
}
