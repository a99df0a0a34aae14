//! Decides at which point in time a standby is promoted, and whether its data is in doubt there.

use pitr_format::Ts;
use pitr_operations::cluster::Cluster;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time::{self, Point};
use pitr_operations::timeline::{Begin, Timeline};
use tokio::time::timeout;

use super::catch_up::Obstacle;
use super::{OPTIONAL_TIMEOUT, Promoter, switchover};
use crate::state::{Promotion, State};
use crate::{Source, clients, plan};

/// The promotion of a standby as it is.
fn at_position(state: &State) -> Promotion {
    Promotion {
        at: state.at().unwrap_or_default().get(),
        doubts: state.doubts(),
        unproven: state.unproven(),
        ..Promotion::default()
    }
}

fn refusal(what: impl Into<String>, action: impl Into<String>) -> Failure {
    Failure::new(Code::NotPromoted, what).action(action)
}

impl Promoter<'_> {
    /// Brings the standby as far as it goes, and records the promotion.
    pub(super) async fn decide(&mut self, state: &State) -> Result<(), Failure> {
        let options = self.options;
        let Some(position) = state.at() else {
            return Err(refusal(
                "the first load of the standby is not complete",
                "let `tikv-pitr standby follow -u PD:2379 -s URL` run until `tikv-pitr standby status -u PD:2379` shows a position",
            ));
        };
        if timeout(
            OPTIONAL_TIMEOUT,
            clients::check(&self.standby.cluster, self.seat),
        )
        .await
        .is_err()
        {
            self.warnings
                .push("not all stores have responded to the check for clients".to_owned());
        }
        let mut promotion = match (&options.source, &options.origin) {
            (None, _) => at_position(&self.seat.state()),
            (Some(source), Some(origin)) => self.switch_over(source, origin).await?,
            (Some(_), None) if state.delay_ms > 0 && options.at.is_none() => {
                return Err(refusal(
                    "the standby is delayed, and no point in time was specified",
                    format!(
                        "specify `--at` with a time before the accident; the standby is at {}. `--at latest` applies everything",
                        time::line(position)
                    ),
                ));
            }
            (Some(source), None) => self.fail_over(source).await?,
        };
        let state = self.seat.state();
        // A step that cannot be completed is undone.
        promotion.is_rewound |= state.step.is_some();
        self.raise_clock(state.written_until()).await?;
        self.seat
            .update(|state| state.promotion = Some(promotion))
            .await
    }

    /// Lets a rewind that has failed go to another time. Its corrections hide those of the first attempt.
    pub(super) async fn retarget(&mut self, state: &State) -> Result<(), Failure> {
        let promotion = match &self.options.source {
            None => at_position(state),
            Some(_) if self.options.at.is_none() => return Ok(()),
            Some(source) => {
                let timeline = self.open(source).await?;
                let at = self.resolve(&timeline).await?;
                self.by_rewind(&timeline, at, None).await?
            }
        };
        self.seat
            .update(|state| {
                state.promotion = Some(Promotion {
                    is_rewound: true,
                    ..promotion
                })
            })
            .await
    }

    /// The point in time that was asked for. A copy may end before the position.
    async fn resolve(&self, timeline: &Timeline) -> Result<Ts, Failure> {
        let (state, asked) = (
            self.seat.state(),
            self.options.at.as_ref().unwrap_or(&Point::Latest),
        );
        // What a closed archive lacks was the history of a clone.
        let is_closed = timeline.archive().closed_at().is_some();
        let latest = self.archive_end.max(state.at().filter(|_| !is_closed));
        let is_same_history = !is_closed && state.lineage(timeline).await?.is_one_history();
        if let (Point::Latest, Some(end), Some(seen)) = (
            asked,
            latest,
            state.archive_end.map(Ts::new).max(self.lost_end),
        ) && end < seen
            && is_same_history
        {
            return Err(refusal(
                format!(
                    "the archive leads only to {}, but is known to have reached {}",
                    time::show(end).local,
                    time::show(seen).local
                ),
                format!(
                    "specify a complete copy of the archive with `-s`, or accept the loss with `--at {end}`"
                ),
            ));
        }
        Ok(asked.resolve(self.standby.cluster.now().await?, latest)?)
    }

    /// Reaches exactly the time that was asked for, or fails: a promotion cannot be undone, so nothing is left out without the user's consent.
    async fn fail_over(&mut self, source: &Source) -> Result<Promotion, Failure> {
        let timeline = self.open(source).await?;
        let (at, state) = (self.resolve(&timeline).await?, self.seat.state());
        if let Some(client) = state.client.as_ref().filter(|_| self.options.at.is_none()) {
            return Err(refusal(
                client,
                "`--at latest` discards its writes, and applies the whole archive. `--without-archive` keeps them, and applies nothing more",
            ));
        }
        let mut obstacle = None;
        // A mistyped time after the end must not make a delayed standby apply everything.
        if at >= state.written_until() && Some(at) <= self.archive_end && state.client.is_none() {
            obstacle = self.catch_up(&timeline, at).await?;
        }
        let state = self.seat.state();
        if state.at() == Some(at) && state.doubts().is_empty() {
            return Ok(at_position(&state));
        }
        self.by_rewind(&timeline, at, obstacle).await
    }

    /// A promotion that corrects all keys to what the archive has at a time. `obstacle`: why steps have not led there.
    async fn by_rewind(
        &mut self,
        timeline: &Timeline,
        at: Ts,
        obstacle: Option<Obstacle>,
    ) -> Result<Promotion, Failure> {
        let state = self.seat.state();
        let wanted = match obstacle {
            Some(Obstacle::Damage(what)) => Err(what),
            Some(Obstacle::Other(what)) => plan::whole_state(timeline, at, Begin::Newest)
                .await?
                .map_err(|_| what),
            None => plan::whole_state(timeline, at, Begin::Newest).await?,
        };
        match wanted {
            Ok(wanted) => {
                self.warnings.extend(
                    state
                        .client
                        .iter()
                        .map(|client| format!("{client}; its writes are discarded")),
                );
                self.raise_clock(at).await?;
                Ok(Promotion {
                    at: at.get(),
                    is_rewound: true,
                    unproven: plan::why_unproven(&wanted),
                    ..Promotion::default()
                })
            }
            Err(_) if state.at() == Some(at) => Ok(at_position(&state)),
            Err(why) => {
                let position = state.at().unwrap_or_default();
                Err(refusal(
                    format!("the standby cannot be brought to {}: {why}", time::line(at)),
                    format!(
                        "specify an intact copy of the archive with `-s`, or a time that `tikv-pitr gaps -s URL` shows as restorable. The standby has \
                         reached {}: `--at {position}` promotes it there",
                        time::show(position).local
                    ),
                ))
            }
        }
    }

    async fn switch_over(
        &mut self,
        source: &Source,
        origin: &Cluster,
    ) -> Result<Promotion, Failure> {
        let not_ready = |reason: &str| {
            refusal(
                format!("the standby cannot take over without a loss: {reason}"),
                "wait until `tikv-pitr standby status -u PD:2379` reports no problem, and run the command again",
            )
        };
        self.open(source).await?;
        let state = self.seat.state();
        if let Some(doubt) = state.client.as_ref().or(state.difference.as_ref()) {
            return Err(not_ready(doubt)
                .action("run `tikv-pitr standby reload -u PD:2379`, and then this command again"));
        }
        let idle = switchover::wait_for_last_write(
            self.standby,
            &state,
            source,
            origin,
            self.options.timeout,
        )
        .await?;
        let timeline = self.open(source).await?;
        let obstacle = self
            .catch_up(&timeline, idle.until)
            .await?
            .map(|(Obstacle::Damage(what) | Obstacle::Other(what))| what);
        let state = self.seat.state();
        let behind =
            (state.at() < Some(idle.until)).then(|| "it has not reached the source".to_owned());
        if let Some(reason) = obstacle.or(state.doubts().pop()).or(behind) {
            return Err(not_ready(&reason));
        }
        let promotion = at_position(&state);
        Ok(Promotion {
            source_idle_since: Some(idle.since.get()),
            unproven: promotion.unproven.clone().or(idle.unchecked),
            ..promotion
        })
    }
}
