//! Brings a standby to an exact point in time.

use pitr_catalog::{Timeline, When};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::sorted_part::SortedPartName;
use pitr_reader::Begin;

use super::Promoter;
use crate::plan::{self, Action, Goal, Next};
use crate::state::{Cause, Content, Position, StepKind, Volumes};
use crate::{clients, executor};

/// Why a standby is not at the requested time.
pub(super) enum Obstacle {
    /// The metadata shows that the archive does not have it.
    Missing(String),
    /// The records cannot be read, although the metadata is in order.
    Unreadable(String),
    /// A restore would succeed, and report that it may lack changes.
    Inexact(String),
}

impl Obstacle {
    pub fn what(&self) -> &str {
        let (Obstacle::Missing(what) | Obstacle::Unreadable(what) | Obstacle::Inexact(what)) = self;
        what
    }

    /// Separates the faults of the archive from those of the storage and the cluster.
    pub(super) fn of(result: Result<(), Failure>) -> Result<Option<Obstacle>, Failure> {
        match result {
            Err(failure) if plan::is_lacking(&failure) || failure.code == Code::VolumeReplaced => {
                Ok(Some(Obstacle::Unreadable(failure.what)))
            }
            result => result.map(|()| None),
        }
    }
}

fn goal(limit: Ts) -> Goal {
    Goal {
        limit,
        waits_for_seals: false,
    }
}

impl Promoter<'_> {
    /// Tries the log, then a reload, and then the log after undoing an open step.
    pub(super) async fn reach(
        &mut self,
        timeline: &Timeline,
        at: Ts,
    ) -> Result<Option<Obstacle>, Failure> {
        // A mistyped time must not make a delayed standby apply everything.
        if Some(at) > self.archive_end.max(self.seat.state().at()) {
            return Ok(Some(Obstacle::Missing(
                "the archive ends earlier".to_owned(),
            )));
        }
        let Some(in_log) = self.follow_log(timeline, at, false).await? else {
            return Ok(None);
        };
        let is_there = self
            .seat
            .state()
            .data
            .sound_position()
            .is_some_and(|position| position.at == at);
        if is_there {
            return self.executor.undo().await.map(|()| None);
        }
        let is_log_tried = self
            .seat
            .state()
            .data
            .step()
            .is_none_or(|step| step.kind == StepKind::Changes && step.to.at <= at);
        // Without a later snapshot or sorted part, a reload would read everything, and then the same object.
        let later_snapshot = timeline
            .inventory(Some(at))
            .await?
            .facts
            .origins()
            .any(|origin| Some(origin.at) > self.seat.state().at() && origin.at <= at);
        if is_log_tried
            && !later_snapshot
            && matches!(in_log, Obstacle::Unreadable(_))
            && !self.reload_reads_later_part(timeline, at).await?
        {
            return Ok(Some(in_log));
        }
        let Some(in_reload) = self.reload(timeline, at, in_log.what()).await? else {
            return Ok(None);
        };
        let state = self.seat.state();
        let tainted = state
            .data
            .tainted_position()
            .filter(|_| self.options.accept_doubts);
        if let Some(position) = tainted.or(state.data.sound_position().filter(|_| !is_log_tried))
            && self
                .end_of_log(timeline, position, at, Some(state.volumes.clone()))
                .await?
                == at
        {
            self.stay().await?;
            clients::discard(self.seat).await?;
            return self.follow_log(timeline, at, tainted.is_some()).await;
        }
        Ok(Some(match (in_log, in_reload) {
            (unreadable @ Obstacle::Unreadable(_), Obstacle::Missing(_)) => unreadable,
            (_, other) => other,
        }))
    }

    /// Whether a reload takes changes after the position from a sorted part or a long-term state, which do not share the damage of their log file.
    async fn reload_reads_later_part(&self, timeline: &Timeline, at: Ts) -> Result<bool, Failure> {
        let Ok(wanted) = plan::restored_state(timeline, &When::at(at), Begin::Newest).await? else {
            return Ok(false);
        };
        let position = self.seat.state().at();
        let mut parts = wanted
            .slices
            .reads
            .iter()
            .filter_map(|read| SortedPartName::parse(&read.object));
        Ok(wanted.long_term().is_some() || parts.any(|part| Some(part.until) > position))
    }

    /// Takes the steps of a follower, without a new pass over all keys.
    pub(super) async fn follow_log(
        &mut self,
        timeline: &Timeline,
        at: Ts,
        accepts_taint: bool,
    ) -> Result<Option<Obstacle>, Failure> {
        let missing = |what: &str| Ok(Some(Obstacle::Missing(what.to_owned())));
        loop {
            let bypass = plan::revalidate(self.seat, timeline).await?;
            let mut data = self.seat.state().data;
            if accepts_taint && data.tainted_position().is_some() {
                data.doubts.clear();
            }
            if let Some(doubt) = data.doubt(Cause::Client).or(data.doubt(Cause::Difference)) {
                return missing(doubt);
            }
            match &data.content {
                Content::At(position) if position.at == at && data.doubts.is_empty() => {
                    return Ok(None);
                }
                Content::At(position) if position.at <= at => {}
                // Completing an earlier rewind would give up data that the archive may have lost.
                Content::Moving(from, step) if (from.at.min(at)..=at).contains(&step.to.at) => {}
                _ => return missing("the standby has data of another time"),
            }
            match Box::pin(plan::next(timeline, &data, bypass, goal(at))).await? {
                Next::Idle => return missing("the log ends earlier"),
                Next::Blocked(reason) => return missing(&reason),
                Next::Do(action) => {
                    if let Some(obstacle) = Obstacle::of(self.executor.run(timeline, action).await)?
                    {
                        return Ok(Some(obstacle));
                    }
                }
            }
        }
    }

    /// Corrects all keys to what a restore would write. Like a restore, it tries another snapshot after a damaged one.
    pub(super) async fn reload(
        &mut self,
        timeline: &Timeline,
        at: Ts,
        reason: &str,
    ) -> Result<Option<Obstacle>, Failure> {
        loop {
            let wanted = match plan::restored_state(timeline, &When::at(at), Begin::Newest).await? {
                Ok(wanted) => wanted,
                Err(why) => return Ok(Some(Obstacle::Missing(why))),
            };
            if let Some(bypass) = plan::bypass_in(&wanted).filter(|_| !self.options.accept_doubts) {
                return Ok(Some(Obstacle::Inexact(bypass)));
            }
            self.discard_client().await?;
            let known = timeline.known_damage();
            let obstacle = Obstacle::of(
                self.executor
                    .run(timeline, Action::Reload(wanted, reason.to_owned()))
                    .await,
            )?;
            if obstacle.is_none()
                || timeline
                    .known_damage()
                    .iter()
                    .all(|damage| known.contains(damage))
            {
                return Ok(obstacle);
            }
        }
    }

    /// Returns how far the log leads from a position. Given its `volumes`, it also reads the records, and finds damage or a replaced
    /// volume by bisection. It writes nothing.
    pub(super) async fn end_of_log(
        &self,
        timeline: &Timeline,
        start: &Position,
        limit: Ts,
        mut volumes: Option<Volumes>,
    ) -> Result<Ts, Failure> {
        let bypass = plan::first_bypass(timeline, start).await?;
        let (mut intact, mut possible, mut tried) = (start.at, limit, limit);
        while intact < possible {
            match Box::pin(plan::changes(
                timeline,
                intact,
                None,
                bypass.clone(),
                goal(tried),
            ))
            .await?
            {
                Next::Do(Action::Changes(step)) => {
                    let mut after = volumes.clone();
                    if let Some(after) = &mut after
                        && (Obstacle::of(executor::check_records(self.standby, &step).await)?
                            .is_some()
                            || executor::track_volumes(after, &step).is_some())
                    {
                        possible = step.restored.prev();
                    } else {
                        (intact, volumes) = (step.restored, after);
                    }
                }
                Next::Blocked(_) => possible = tried.prev(),
                Next::Idle | Next::Do(_) => break,
            }
            // A gap has an exact start, which one more attempt confirms.
            tried = if tried == limit && intact > start.at {
                intact.next()
            } else {
                Ts::new(intact.next().get().midpoint(possible.get()))
            };
        }
        Ok(intact)
    }
}
