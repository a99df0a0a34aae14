//! Decides whether a standby can take clients. `standby status`, the metrics, the operator and `promote` all use this check.

use std::time::Duration;

use pitr_failure::{Advice, Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::{ranges, time};
use tokio::time::timeout;

use crate::clients;
use crate::seat::Seat;
use crate::state::State;

/// Smaller differences between clocks are not reported.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(30);

/// How recent the check for clients has to be.
#[derive(Clone, Copy)]
pub(crate) struct Freshness {
    /// An earlier check of this age is accepted.
    pub max_age: Duration,
    /// A new one may take this long.
    pub timeout: Duration,
    /// Whether a complete check follows before anything depends on the result.
    pub is_preliminary: bool,
}

impl Freshness {
    pub const NOW: Freshness = Freshness {
        max_age: Duration::ZERO,
        timeout: Duration::MAX,
        is_preliminary: false,
    };
}

#[derive(Default)]
pub(crate) struct Readiness {
    /// What prevents a promotion at any point in time.
    pub obstacles: Vec<Failure>,
    pub warnings: Vec<String>,
}

/// Records a client in the state of the seat.
pub(crate) async fn check(seat: &Seat<'_>, freshness: Freshness) -> Result<Readiness, Failure> {
    let (health, mut readiness) = (seat.cluster.health().await?, Readiness::default());
    let mut refuse = |what: String, action: Advice| {
        readiness
            .obstacles
            .push(Failure::new(Code::NotPromoted, what).action(action))
    };
    if seat.state().at().is_none() {
        refuse(
            "the first load of the standby is not complete".to_owned(),
            advice![
                "let ",
                command!["standby follow", Cluster, Archive],
                " run until ",
                command!["standby status", Cluster],
                " shows a position"
            ],
        );
    }
    let (now, wall_clock) = (seat.cluster.now().await?, seat.cluster.wall_clock());
    if health.unwritable_regions > 0 {
        refuse(
            format!(
                "clients could not write to {} of the standby's regions: {}",
                health.unwritable_regions,
                health.impaired.join("; ")
            ),
            "start the stores that are down, and add disk space to those that are full".into(),
        );
    } else {
        readiness.warnings = health.impaired;
        if time::lag(now, seat.state().data.checked_until) >= freshness.max_age {
            let timed_out = |_| {
                Err(Failure::new(
                    Code::ClusterUnreachable,
                    "its stores do not respond in time",
                ))
            };
            let checking = async {
                if freshness.is_preliminary {
                    clients::check_before_steps(seat).await
                } else {
                    clients::check(seat).await
                }
            };
            if let Err(mut failure) = timeout(freshness.timeout, checking)
                .await
                .unwrap_or_else(timed_out)
            {
                failure.what = format!(
                    "the standby cannot be checked for clients: {}",
                    failure.what
                );
                readiness.obstacles.push(failure);
            }
        }
    }
    let state = seat.state();
    readiness
        .warnings
        .extend(clock_skew(&state, now, wall_clock));
    readiness.warnings.extend(warnings(&state));
    Ok(readiness)
}

impl Readiness {
    /// Returns the warnings, or the first obstacle.
    pub fn require(self) -> Result<Vec<String>, Failure> {
        self.obstacles
            .into_iter()
            .next()
            .map_or(Ok(self.warnings), Err)
    }
}

fn clock_skew(state: &State, now: Ts, wall_clock: Ts) -> Option<String> {
    let source = state.source_time(now, wall_clock);
    let skew = time::lag(source.max(wall_clock), now.min(wall_clock));
    let [source, now, wall_clock] = [source, now, wall_clock].map(|ts| time::show(ts).to_second());
    let of_source = state
        .source_clock_offset_ms
        .map(|_| format!(", the source about {source}"))
        .unwrap_or_default();
    (skew > MAX_CLOCK_SKEW).then(|| {
        format!("the clocks differ by {} s, which distorts the lag, the delay and relative times: this machine has {wall_clock}, the standby's PD {now}{of_source}", skew.as_secs())
    })
}

fn warnings(state: &State) -> impl Iterator<Item = String> {
    let keys = state.log.keys();
    let is_part = !keys.iter().any(ranges::is_everything);
    let warnings = [
        state.data.position().and_then(|position| Some(position.unproven.clone()?.reason)),
        is_part.then(|| format!("the log covers only {}; the standby lacks all other keys of the source", ranges::show_all_as_text(&keys))),
        state.unmonitored.as_ref().map(|why| format!("only a comparison would notice a range delete in the standby, because {why}")),
        state.unwatched_until.map(|_| "a store has restarted or the follower was upgraded since the last comparison, so a client may have gone unnoticed".to_owned()),
        state.pinned_elsewhere.as_ref().map(|url| format!("a pin of the standby was left in {url}, and blocks its retention until it is released")),
    ];
    warnings.into_iter().flatten()
}
