//! Performs the step that [`plan::next`] chooses.

use std::time::Duration;

use pitr_archive::lineage::evidence;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::restore::last::LastRestore;
use pitr_operations::time;
use pitr_operations::timeline::{CheckedState, Timeline};
use tokio::time::Instant;

use crate::compare::{self, Pairs};
use crate::load::{self, LoadOptions};
use crate::plan::{self, Goal, Next};
use crate::seat::Seat;
use crate::state::{Cursor, State, Step, StepKind, take_overs};
use crate::{Standby, changes};

/// How often a pass over all keys stores its cursor.
pub(crate) const CURSOR_INTERVAL: Duration = Duration::from_secs(10);

/// What a call of [`advance`] has done.
pub(crate) enum Advanced {
    /// It has changed the state, and written so many keys. More may be possible at once.
    Changed(u64),
    /// See [`Next::Idle`].
    Idle,
    /// See [`Next::Blocked`].
    Blocked(String),
}

/// Plans and performs one step.
pub(crate) async fn advance(
    standby: &Standby,
    seat: &Seat,
    timeline: &Timeline,
    goal: Goal<'_>,
    first: &LoadOptions,
) -> Result<Advanced, Failure> {
    let (state, began) = (seat.state(), Instant::now());
    let next = Box::pin(plan::next(timeline, &state, goal)).await?;
    if let Next::Load(read) | Next::Reload(read, _) | Next::Changes(read) = &next {
        // Before the first write, so that the standby never has data of a history that it has not recorded.
        let continues = matches!(next, Next::Changes(_));
        let earlier = state
            .history
            .as_ref()
            .filter(|history| continues && history.end <= read.restored.get());
        let history = evidence::record(timeline.archive(), read.restored, earlier).await?;
        seat.update(|state| state.history = Some(history)).await?;
    }
    let keys = match next {
        Next::Idle => return Ok(Advanced::Idle),
        Next::Blocked(reason) => return Ok(Advanced::Blocked(reason)),
        Next::Invalidate(reason) => {
            tracing::warn!(reason, "the standby has to be reloaded");
            seat.update(|state| state.mark_stale(reason, state.written_until()))
                .await?;
            0
        }
        Next::Load(loaded) => {
            tracing::info!(to = time::line(loaded.restored), "loading the standby");
            Box::pin(load::run(standby, seat, timeline, &loaded, first)).await?;
            0
        }
        Next::Reload(newer, reason) => {
            tracing::warn!(
                reason,
                to = time::line(newer.restored),
                "reloading the standby"
            );
            Box::pin(reload(standby, seat, timeline, &newer, reason)).await?
        }
        Next::Changes(step) => Box::pin(apply(standby, seat, &step, began)).await?,
    };
    Ok(Advanced::Changed(keys))
}

async fn apply(
    standby: &Standby,
    seat: &Seat,
    step: &CheckedState,
    began: Instant,
) -> Result<u64, Failure> {
    let to = step.restored;
    let applied = match changes::apply(standby, seat, step).await {
        Err(failure) if failure.code == Code::VolumeReplaced => {
            return seat
                .update(|state| state.mark_stale(failure.what, to))
                .await
                .map(|()| 0);
        }
        applied => applied?,
    };
    if let Some(difference) = &applied.difference {
        tracing::error!(difference, "the standby differs from the archive");
    }
    tracing::debug!(to = time::line(to), keys = applied.keys, "applied a step");
    seat.update(|state| {
        let covered = time::lag(to, state.at().unwrap_or(to));
        // The last steps count most.
        let add = |sum: u64, time: Duration| sum - sum / 8 + time.as_millis() as u64;
        state.speed = (
            add(state.speed.0, covered),
            add(state.speed.1, began.elapsed()),
        );
        state.difference = state.difference.take().or(applied.difference);
        track_volumes(state, step);
        state.finish_changes(to, plan::why_unproven(step));
    })
    .await?;
    Ok(applied.keys)
}

/// A volume with a new ID was destroyed by a range delete, even if no counter has shown that.
fn track_volumes(state: &mut State, step: &CheckedState) {
    for path in step.volumes().restored() {
        let (id, known) = (
            step.volumes().id_of(&path),
            state.volumes.entry(path.clone()).or_default(),
        );
        if id.is_some() && std::mem::replace(known, id.clone()).is_some_and(|old| Some(old) != id) {
            state.mark_stale(
                format!("the JuiceFS volume {path:?} was destroyed and formatted again"),
                step.restored,
            );
        }
    }
}

/// Corrects every key that differs from a newer state. Returns how many did.
async fn reload(
    standby: &Standby,
    seat: &Seat,
    timeline: &Timeline,
    newer: &CheckedState,
    reason: String,
) -> Result<u64, Failure> {
    let (to, state) = (newer.restored, seat.state());
    let mut cursor = match state.step {
        Some(Step {
            kind: StepKind::Reload { cursor, .. },
            to: begun,
            ..
        }) if begun == to.get() => cursor,
        None => Cursor::default(),
        Some(_) => seat.fence().await.map(|()| Cursor::default())?,
    };
    let step = |cursor: &Cursor| Step {
        kind: StepKind::Reload {
            reason: reason.clone(),
            since: plan::snapshot_of(newer),
            cursor: cursor.clone(),
        },
        to: to.get(),
        take_overs: take_overs(timeline),
    };
    let data = compare::open(standby, timeline, newer).await?;
    seat.update(|state| (state.step, state.problem) = (Some(step(&cursor)), None))
        .await?;
    let (client, keys) = (
        standby.cluster.kv(),
        compare::from_key(&state.log.keys(), &cursor.next_key),
    );
    let (mut expected, mut actual) = (
        Pairs::of_archive(&data, &keys),
        Pairs::of_cluster(&client, &keys, to),
    );
    let correcting = async {
        let mut stored = Instant::now();
        loop {
            let began = Instant::now();
            let page = compare::next_page(&mut expected, &mut actual).await?;
            compare::correct(&client, seat, &page, to).await?;
            seat.update(|state| {
                state
                    .volumes
                    .extend(page.volumes.into_iter().map(|path| (path, None)))
            })
            .await?;
            cursor.keys += page.keys;
            cursor.differences += page.differences.len() as u64;
            cursor.busy_ms += began.elapsed().as_millis() as u64;
            let Some(next_key) = page.next_key else {
                return Ok::<_, Failure>(());
            };
            cursor.next_key = next_key.into();
            if stored.elapsed() >= CURSOR_INTERVAL {
                seat.update(|state| state.step = Some(step(&cursor)))
                    .await?;
                stored = Instant::now();
            }
        }
    };
    data.while_read(correcting).await?;
    // This has completed what an interrupted load or ingest had begun.
    LastRestore::mark_ended(&standby.cluster).await?;
    let compared =
        load::compared_now(standby, cursor.keys, Duration::from_millis(cursor.busy_ms)).await?;
    seat.update(|state| state.finish_load(plan::position_of(timeline, newer), compared))
        .await?;
    tracing::info!(
        to = time::line(to),
        keys = cursor.keys,
        corrected = cursor.differences,
        "the standby was reloaded"
    );
    Ok(cursor.differences)
}
