//! `standby status`: what the standby's PD knows. The metrics and the operator show the same.

use std::time::Duration;

use pitr_format::Ts;
use pitr_operations::cluster::Cluster;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time::{self, Shown};
use schemars::JsonSchema;
use serde::Serialize;

use crate::seat::Holder;
use crate::state::{State, StepKind};

/// By how much the lag may exceed the delay, unless another limit is specified.
pub const MAX_LAG: Duration = Duration::from_secs(600);
/// What a promotion takes besides its steps.
const PROMOTION_OVERHEAD: Duration = Duration::from_secs(2);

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
    /// The clock of the standby's PD minus the position, including the delay; null without a position and after a promotion.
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
    /// What else has to be known.
    pub warnings: Vec<String>,
}

impl StandbyStatus {
    /// Reads the status.
    pub async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let state = State::require(cluster).await?;
        let holder = Holder::read(cluster)
            .await?
            .filter(|(holder, _)| !holder.is_dead());
        Ok(StandbyStatus::of(
            state,
            holder.map(|(holder, _)| holder.host),
            cluster.now().await?,
        ))
    }

    fn of(state: State, follower: Option<String>, now: Ts) -> Self {
        let show = |tso| time::show(Ts::new(tso));
        let reloading = match state.step.as_ref().map(|step| &step.kind) {
            Some(StepKind::Reload { reason, .. }) => Some(reason.clone()),
            _ => None,
        };
        let phase = match &state.promotion {
            Some(promotion) if promotion.is_finished => Phase::Promoted,
            Some(_) => Phase::Promoting,
            None if follower.is_none() => Phase::Stopped,
            None if state.problem.is_some() => Phase::Blocked,
            None if reloading.is_some() => Phase::Reloading,
            None if state.position.is_none() => Phase::Loading,
            None => Phase::Following,
        };
        let following = state.at().filter(|_| state.promotion.is_none());
        let needs_reload = reloading.is_some() || state.stale.is_some();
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
            (PROMOTION_OVERHEAD + reload.unwrap_or(steps)).as_secs()
        });
        let unproven = state.unproven();
        let divergence = state.doubts().into_iter().next();
        let warnings = unproven.into_iter().chain(state.warnings()).collect();
        let is_promoted = state.promotion.is_some();
        let promotion = state.promotion.as_ref();
        StandbyStatus {
            phase,
            archive: state.archive,
            follower,
            position: promotion
                .map(|promotion| promotion.at)
                .or(following.map(Ts::get))
                .map(show),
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
            warnings: match promotion {
                Some(promotion) => promotion.doubts.clone(),
                None => warnings,
            },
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
                return Err(failure.action(
                    "unless it is still running, run `tikv-pitr standby promote -u PD:2379` again",
                ));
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
