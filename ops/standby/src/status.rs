//! `standby status`: the state and the readiness of a standby. The metrics and the operator show the same.

use std::time::Duration;

use pitr_failure::{Advice, Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::Serialize;

use crate::clients;
use crate::cluster::StandbyCluster;
use crate::follow::resume_or_cancel;
use crate::readiness::{self, Freshness, Readiness};
use crate::seat::Seat;
use crate::state::{Role, State, StepKind};

/// By how much the lag may exceed the delay, unless another limit is specified.
pub const MAX_LAG: Duration = Duration::from_secs(600);
/// What a promotion takes besides its steps and its checks for clients.
const PROMOTION_OVERHEAD: Duration = Duration::from_secs(2);
/// A promotion checks for clients before its commit, and may have to before its steps.
const PROMOTION_CHECKS: u32 = 2;
/// By how much a follower's check for clients may be late before monitoring runs one.
const MONITORING_SLACK: Duration = Duration::from_secs(90);
const MONITORING_TIMEOUT: Duration = Duration::from_secs(4);

/// Accepts the checks of a follower, so monitoring normally adds none.
fn monitoring(state: &State, has_follower: bool) -> Freshness {
    let search_time = clients::search_time(state);
    // A check that cannot end in time would report a stopped follower as stores that do not respond.
    let max_age = if !has_follower && search_time > MONITORING_TIMEOUT / 2 {
        Duration::MAX
    } else {
        MONITORING_SLACK + clients::search_interval(state) + 2 * search_time
    };

    Freshness {
        max_age,
        timeout: MONITORING_TIMEOUT,
        is_preliminary: false,
    }
}

/// What a standby is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The first restore is in progress.
    Loading,
    /// It applies the log.
    Following,
    /// It corrects all keys after a gap.
    Reloading,
    /// It does not advance; see `problem`.
    Blocked,
    /// No follower is running.
    Stopped,
    /// A promotion has begun and is not complete.
    Promoting,
    /// It is an ordinary cluster now.
    Promoted,
}

impl Phase {
    /// All of them.
    pub const ALL: [Phase; 7] = [
        Phase::Loading,
        Phase::Following,
        Phase::Reloading,
        Phase::Blocked,
        Phase::Stopped,
        Phase::Promoting,
        Phase::Promoted,
    ];

    /// Its word.
    pub fn as_str(self) -> &'static str {
        match self {
            Phase::Loading => "loading",
            Phase::Following => "following",
            Phase::Reloading => "reloading",
            Phase::Blocked => "blocked",
            Phase::Stopped => "stopped",
            Phase::Promoting => "promoting",
            Phase::Promoted => "promoted",
        }
    }
}

/// The last complete comparison of all keys with the archive. A load and a reload count as one.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Comparison {
    /// When it ended.
    pub ended: Shown,
    /// The keys that were compared.
    pub keys: u64,
    /// Those that differed.
    pub differences: u64,
}

/// The status of a standby.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct StandbyStatus {
    /// What it is doing.
    pub phase: Phase,
    /// The archive, without credentials.
    pub archive: String,
    /// The host of the follower; null if none is running.
    pub follower: Option<String>,
    /// The point in time at which it equals the source; null until the first load is complete.
    pub position: Option<Shown>,
    /// The current time minus the position, including the delay; null without a position and after a promotion.
    pub lag_seconds: Option<u64>,
    /// How far it stays behind on purpose.
    pub delay_seconds: u64,
    /// The end of the archive, when the follower last read it.
    pub archive_end: Option<Shown>,
    /// An estimate of how long a promotion to the end of the archive takes, from the speed of the last steps.
    pub promotion_seconds: Option<u64>,
    /// See [`Comparison`].
    pub last_comparison: Option<Comparison>,
    /// The number of reloads.
    pub reloads: u64,
    /// The reason for the one in progress, or else for the last one.
    pub reload_reason: Option<String>,
    /// The time that is protected from truncation in the archive; null if there is no pin.
    pub pinned: Option<Shown>,
    /// Why it does not advance.
    pub problem: Option<String>,
    /// Why its data is wrong or may be: a client has written to it, a key differs from the archive, or a change has bypassed the log.
    pub divergence: Option<String>,
    /// The standby has no unreported transaction of a client up to this time; null after a promotion.
    pub clients_checked_until: Option<Shown>,
    /// What prevents a promotion at any point in time, such as stores that are down or full.
    pub obstacles: Vec<String>,
    #[serde(skip)]
    remedy: Option<Advice>,
    /// What else has to be known.
    pub warnings: Vec<String>,
}

impl StandbyStatus {
    /// Reads the status, and checks for clients up to the present.
    pub async fn read(cluster: &dyn StandbyCluster) -> Result<Self, Failure> {
        Self::read_with(cluster, |_, _| Freshness::NOW).await
    }

    /// Reads the status for a caller that polls it. It accepts a recent check for clients.
    pub async fn poll(cluster: &dyn StandbyCluster) -> Result<Self, Failure> {
        Self::read_with(cluster, monitoring).await
    }

    async fn read_with(
        cluster: &dyn StandbyCluster,
        freshness: fn(&State, bool) -> Freshness,
    ) -> Result<Self, Failure> {
        let seat = Seat::preview(cluster).await?;
        let follower = cluster.lease_holder().await?;
        let freshness = freshness(&seat.state(), follower.is_some());
        let readiness = match seat.state().role.promotion() {
            Some(promotion) => Readiness {
                warnings: promotion.doubts.clone(),
                ..Readiness::default()
            },
            None => readiness::check(&seat, freshness).await?,
        };
        let now = seat
            .state()
            .source_time(cluster.now().await?, cluster.wall_clock());
        Ok(StandbyStatus::of(seat.state(), readiness, follower, now))
    }

    fn of(state: State, readiness: Readiness, follower: Option<String>, now: Ts) -> Self {
        let show = |tso| time::show(Ts::new(tso));
        let reloading = match state.data.step().map(|step| &step.kind) {
            Some(StepKind::Reload { reason, .. }) => Some(reason.clone()),
            _ => None,
        };
        let phase = match &state.role {
            Role::Promoted(_) => Phase::Promoted,
            Role::Requested(_) | Role::Committed(_) => Phase::Promoting,
            _ if follower.is_none() => Phase::Stopped,
            _ if state.problem.is_some() => Phase::Blocked,
            _ if reloading.is_some() => Phase::Reloading,
            _ if state.at().is_none() => Phase::Loading,
            _ => Phase::Following,
        };
        let promotion = state.role.promotion();
        let following = state.at().filter(|_| promotion.is_none());
        let needs_reload = reloading.is_some() || !state.data.doubts.is_empty();
        let promotion_seconds = following.map(|at| {
            let (covered, spent) = state.speed;
            // Without a follower, the archive has probably grown since it was read.
            let end = state
                .archive_end
                .filter(|_| follower.is_some())
                .map_or(now, Ts::new);
            let steps = time::lag(end, at).mul_f64(spent as f64 / covered.max(spent).max(1) as f64);
            let reload = state
                .compared
                .as_ref()
                .filter(|_| needs_reload)
                .map(|last| Duration::from_millis(last.busy_ms));
            let checks = clients::search_time(&state) * PROMOTION_CHECKS;
            (PROMOTION_OVERHEAD + checks + reload.unwrap_or(steps)).as_secs()
        });
        let divergence = state.data.doubts.first().map(|doubt| doubt.reason.clone());
        let is_promoted = promotion.is_some();
        StandbyStatus {
            phase,
            archive: state.archive,
            follower,
            position: promotion
                .map(|promotion| promotion.at)
                .or(following)
                .map(time::show),
            lag_seconds: following.map(|at| time::lag(now, at).as_secs()),
            delay_seconds: state.delay_ms / 1000,
            archive_end: state.archive_end.map(show),
            promotion_seconds,
            last_comparison: state.compared.map(|last| Comparison {
                ended: show(last.ended),
                keys: last.keys,
                differences: last.differences,
            }),
            reloads: state.reloads,
            reload_reason: reloading.or(state.last_reload),
            pinned: state.pinned.map(show),
            problem: state.problem.filter(|_| !is_promoted),
            divergence: divergence.filter(|_| !is_promoted),
            clients_checked_until: (!is_promoted).then(|| time::show(state.data.checked_until)),
            remedy: readiness
                .obstacles
                .first()
                .map(|failure| failure.action.clone()),
            obstacles: readiness
                .obstacles
                .into_iter()
                .map(|failure| failure.what)
                .collect(),
            warnings: readiness.warnings,
        }
    }

    /// Fails unless the standby could take over with a lag of at most `max_lag` beyond its delay, or has taken over.
    pub fn judge(&self, max_lag: Duration) -> Result<(), Failure> {
        if let Some(divergence) = &self.divergence {
            return Err(Failure::new(Code::StandbyDiffers, divergence));
        }
        let what = match (self.phase, self.lag_seconds) {
            (Phase::Promoted, _) => return Ok(()),
            (Phase::Promoting, _) => {
                let failure = Failure::new(Code::StandbyBehind, "the promotion is not complete");
                return Err(failure.action(if self.lag_seconds.is_some() {
                    advice!["unless it is still running, ", resume_or_cancel()]
                } else {
                    advice![
                        "unless it is still running, run ",
                        command!["standby promote", Cluster],
                        " again"
                    ]
                }));
            }
            (_, Some(_)) if !self.obstacles.is_empty() => {
                return Err(Failure::new(Code::StandbyBehind, &self.obstacles[0])
                    .effect("a promotion would be refused")
                    .action(self.remedy.clone().unwrap_or_default()));
            }
            (Phase::Stopped, _) => "no follower is running".to_owned(),
            (_, None) => "the first load is not complete".to_owned(),
            (_, Some(lag)) if lag > self.delay_seconds + max_lag.as_secs() => {
                format!("the standby is {lag} s behind")
            }
            _ => return Ok(()),
        };
        let problem = self
            .problem
            .as_ref()
            .map_or(String::new(), |problem| format!(": {problem}"));
        Err(Failure::new(
            Code::StandbyBehind,
            format!("{what}{problem}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Content, Position};

    fn up_to_date(check_ms: u64) -> State {
        let mut state = State {
            check_ms,
            ..State::default()
        };
        state.data.content = Content::At(Position::default());
        state
    }

    #[test]
    fn the_estimate_of_a_promotion_includes_both_checks_for_clients() {
        let status = StandbyStatus::of(up_to_date(20_000), Readiness::default(), None, Ts::ZERO);
        assert_eq!(status.promotion_seconds, Some(42));
    }

    #[test]
    fn monitoring_does_not_repeat_a_slow_check() {
        let slow = up_to_date(20_000);
        assert!(monitoring(&slow, true).max_age > clients::search_interval(&slow));
        assert_eq!(monitoring(&slow, false).max_age, Duration::MAX);
        assert_eq!(monitoring(&up_to_date(0), false).max_age, MONITORING_SLACK);
    }
}
