//! Finds the ways to continue when a standby cannot reach the requested point in time.

use pitr_catalog::Timeline;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::Begin;

use super::reach::Obstacle;
use super::{Promoter, refusal};
use crate::state::Position;
use crate::{executor, plan};

impl Promoter<'_> {
    /// Returns the refusal, with every way to continue.
    pub(super) async fn advise(
        &mut self,
        timeline: &Timeline,
        at: Ts,
        obstacle: Obstacle,
    ) -> Result<Failure, Failure> {
        let mut ways = Vec::new();
        let state = self.seat.state();
        let reads_records = matches!(obstacle, Obstacle::Unreadable(_));
        let latest = self
            .latest_reachable(timeline, at, reads_records)
            .await?
            .filter(|latest| *latest < at);
        if let Some(position) = state
            .data
            .tainted_position()
            .filter(|position| position.at <= at)
        {
            let end = self
                .end_of_log(timeline, position, at, Some(state.volumes.clone()))
                .await?;
            if Some(end) > latest {
                ways.push(format!("`--at {} --accept-doubts` applies the log up to {} without correcting the standby", time::argument(end), time::show(end).local));
            }
        }
        let later = state.at().filter(|position| Some(*position) > latest);
        ways.extend(later.map(|position| {
            format!(
                "`--without-archive` promotes it as it is, at {}",
                time::show(position).local
            )
        }));
        if let Some(latest) = latest {
            let loss = later.map_or("", |_| ", and discards the later data of the standby");
            if reads_records {
                // The next command then has less to do.
                self.follow_log(timeline, latest, false).await?;
            }
            ways.push(format!(
                "`--at {}` promotes it at {}, the latest earlier time that is intact{loss}",
                time::argument(latest),
                time::show(latest).local
            ));
        }
        if matches!(obstacle, Obstacle::Inexact(_)) {
            let at = time::argument(at);
            ways.push(format!("`--at {at} --accept-doubts` promotes it without the unlogged changes, as a restore would"));
        } else {
            ways.push("`-s COPY` reads a copy of the archive".to_owned());
        }
        Ok(refusal(
            format!(
                "the standby cannot be brought to {}: {}",
                time::line(at),
                obstacle.what()
            ),
            ways.join(". "),
        ))
    }

    /// Starts from the newest snapshot that is not known to be damaged, or from the position if that is newer.
    async fn latest_reachable(
        &self,
        timeline: &Timeline,
        limit: Ts,
        reads_records: bool,
    ) -> Result<Option<Ts>, Failure> {
        let mut start = self
            .seat
            .state()
            .data
            .sound_position()
            .filter(|position| position.at <= limit)
            .cloned();
        let facts = timeline.inventory(None).await?.facts;
        let mut volumes = self.seat.state().volumes;
        let own = start.as_ref().map(|position| position.at);
        for origin in facts
            .origins()
            .rev()
            .filter(|origin| own < Some(origin.at) && origin.at <= limit)
        {
            let since = if origin.is_snapshot {
                origin.at
            } else {
                Ts::ZERO
            };
            if let Ok(state) = plan::whole_state(timeline, origin.at, Begin::Newest).await?
                && plan::snapshot_of(&state) == since
                && !state.is_snapshot_in_doubt()
            {
                if reads_records && !volumes.is_empty() {
                    if Obstacle::of(executor::check_records(self.standby, &state).await)?.is_some()
                    {
                        continue;
                    }
                    volumes.clear();
                    executor::track_volumes(&mut volumes, &state);
                }
                start = Some(Position {
                    at: origin.at,
                    since,
                    based_on: plan::based_on(&state),
                    ..Position::default()
                });
                break;
            }
        }
        match start {
            Some(start) => self
                .end_of_log(timeline, &start, limit, reads_records.then_some(volumes))
                .await
                .map(Some),
            None => Ok(None),
        }
    }
}
