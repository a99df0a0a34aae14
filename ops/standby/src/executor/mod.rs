//! Performs steps for the follower and for a promotion. Without a lease, it reads the same objects and writes nothing.

mod changes;
mod correction;
mod load;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use pitr_archive::lineage::{self, evidence};
use pitr_catalog::Timeline;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::target::Target;
use tokio::time::Instant;

pub(crate) use self::correction::CURSOR_INTERVAL;
use self::writer::{Writer, commit_after};
use crate::cluster::LateRequests;
use crate::plan::{self, Action};
use crate::seat::Seat;
use crate::state::{Cause, Compared, Cursor, Position, State, Step, StepKind, Unproven, Volumes};
use crate::{LoadOptions, Standby, clients, compare};

/// Requests repeat by themselves, and so does the whole step.
const ATTEMPTS: u32 = 3;

pub(crate) struct Executor<'a> {
    pub standby: &'a Standby,
    pub seat: &'a Seat<'a>,
    load: LoadOptions,
    /// The keys that were written and read back.
    pub keys_written: u64,
    /// By how much the clock of PD was raised.
    pub clock_raised: Duration,
    /// Whether any step has compared all keys, or would have.
    pub has_scanned: bool,
}

impl<'a> Executor<'a> {
    pub fn new(standby: &'a Standby, seat: &'a Seat<'a>, load: LoadOptions) -> Self {
        Executor {
            standby,
            seat,
            load,
            keys_written: 0,
            clock_raised: Duration::ZERO,
            has_scanned: false,
        }
    }

    pub async fn run(&mut self, timeline: &Timeline, action: Action) -> Result<(), Failure> {
        match action {
            Action::Load(first) => Box::pin(self.load(timeline, &first)).await,
            Action::Changes(changes) => Box::pin(self.apply(timeline, &changes)).await,
            Action::Reload(wanted, reason) => {
                Box::pin(self.reload(timeline, &wanted, reason)).await
            }
        }
    }

    /// Returns to the position, if a step is open.
    pub async fn undo(&mut self) -> Result<(), Failure> {
        let data = self.seat.state().data;
        let (Some(position), Some(open)) = (data.position(), data.step()) else {
            return Ok(());
        };
        let (read_at, mut cursor) = match &open.kind {
            StepKind::Undo(cursor) => (open.to.read_at, cursor.clone()),
            _ => (self.replace_step(position.at).await?, Cursor::default()),
        };
        let step = Step {
            kind: StepKind::Undo(cursor.clone()),
            to: Position {
                read_at,
                ..position.clone()
            },
        };
        if let Some(writer) = self.writer(&step).await? {
            tracing::warn!(
                to = time::line(position.at),
                "undoing an incomplete step, which reads all keys of the standby"
            );
            let expected =
                compare::of_cluster(self.seat.cluster, &cursor.next_key, position.read_at);
            let result = Box::pin(correction::run(&writer, expected, &mut cursor)).await;
            self.keys_written += writer.finish(result).await?;
        }
        self.has_scanned = true;
        self.seat.update(|state| state.data.finish(step)).await
    }

    async fn reload(
        &mut self,
        timeline: &Timeline,
        wanted: &CheckedState,
        reason: String,
    ) -> Result<(), Failure> {
        let (state, mut to) = (self.seat.state(), position_of(timeline, wanted).await?);
        let mut cursor = Cursor::default();
        match state.data.step() {
            Some(Step {
                kind: StepKind::Reload { cursor: stored, .. },
                to: begun,
            }) if (begun.at, begun.since) == (to.at, to.since) => {
                (to.read_at, cursor) = (begun.read_at, stored.clone());
                to.unproven = to.unproven.or(begun.unproven.clone());
            }
            _ => to.read_at = self.replace_step(to.at).await?,
        }
        let step = Step {
            kind: StepKind::Reload {
                reason: reason.clone(),
                cursor: cursor.clone(),
            },
            to,
        };
        if let Some(writer) = self.writer(&step).await? {
            tracing::warn!(
                reason,
                to = time::line(wanted.restored),
                "reloading the standby, which reads all of its keys"
            );
            let archive = compare::open(self.standby, timeline, wanted).await?;
            let expected = compare::of_archive(&archive, &state.log.keys(), &cursor.next_key);
            let result = Box::pin(correction::run(&writer, expected, &mut cursor)).await;
            self.keys_written += writer.finish(result).await?;
            tracing::info!(
                keys = cursor.keys,
                corrected = cursor.differences,
                "the standby was reloaded"
            );
        } else {
            check_records(self.standby, wanted).await?;
        }
        self.has_scanned = true;
        let compared = self.compared_now(cursor.keys, cursor.busy_ms).await?;
        self.seat
            .update(|state| {
                (state.reloads, state.last_reload) = (state.reloads + 1, Some(reason));
                finish_pass(state, step, compared);
                if let Some(accepted) = plan::bypass_in(wanted) {
                    state
                        .data
                        .add_doubt(Cause::Bypass, accepted, wanted.restored);
                }
            })
            .await
    }

    async fn apply(&mut self, timeline: &Timeline, changes: &CheckedState) -> Result<(), Failure> {
        let (at, began, data) = (changes.restored, Instant::now(), self.seat.state().data);
        let from = data.position().cloned().unwrap_or_default();
        let earlier = from
            .history
            .as_deref()
            .filter(|history| history.end <= at.get());
        let history = Some(Box::new(
            evidence::record(timeline.archive(), at, earlier).await?,
        ));
        // The source's timestamps are used again as soon as they have passed all versions of the standby.
        let hidden_until = (from.read_at > from.at).then_some(from.read_at);
        let read_at = hidden_until.map(commit_after).unwrap_or(at).max(at);
        let mut step = Step {
            kind: StepKind::Changes,
            to: Position {
                at,
                read_at,
                history,
                ..from.clone()
            },
        };
        let result = if changes.is_empty() && self.seat.lease().is_some() {
            self.clock_raised += clients::allow_empty_step(self.seat, read_at).await?;
            Ok(0)
        } else if let Some(writer) = self.writer(&step).await? {
            let result = changes::write(&writer, changes, hidden_until).await;
            writer.finish(result).await
        } else {
            check_records(self.standby, changes).await.map(|()| 0)
        };
        self.keys_written += match result {
            Err(failure) if failure.code == Code::VolumeReplaced => {
                return self.seat.add_doubt(Cause::Bypass, failure.what, at).await;
            }
            keys => keys?,
        };
        tracing::debug!(to = time::line(at), "applied a step");
        self.seat
            .update(|state| {
                // A comparison may have proven earlier steps meanwhile.
                let position = state.data.position();
                step.to.proven_until = position.and_then(|position| position.proven_until);
                let known = position.and_then(|position| position.unproven.clone());
                let after = known.as_ref().map_or(from.at, |known| known.after);
                step.to.unproven = plan::why_unproven(changes)
                    .map(|reason| Unproven {
                        after,
                        until: at,
                        reason,
                    })
                    .or(known);
                // The last steps count most.
                let add = |sum: u64, time: Duration| sum - sum / 8 + time.as_millis() as u64;
                state.speed = (
                    add(state.speed.0, time::lag(at, from.at)),
                    add(state.speed.1, began.elapsed()),
                );
                state.problem = None;
                state.data.finish(step);
                if let Some(path) = track_volumes(&mut state.volumes, changes) {
                    state.data.add_doubt(
                        Cause::Bypass,
                        format!("the JuiceFS volume {path:?} was destroyed and formatted again"),
                        at,
                    );
                }
            })
            .await
    }

    /// Returns the commit timestamp for a correction to the time `at`.
    async fn replace_step(&self, at: Ts) -> Result<Ts, Failure> {
        let data = self.seat.state().data;
        // A late request of a completed step repeats a version, but one of an open step could add one after its key was compared.
        if let (Some(lease), Some(_)) = (self.seat.lease(), data.step()) {
            lease.fence(LateRequests::Unfinished).await?;
        }
        Ok(commit_after(data.written_until).max(at))
    }

    /// Returns `None` in a dry run.
    async fn writer(&mut self, step: &Step) -> Result<Option<Writer<'a>>, Failure> {
        let Some(lease) = self.seat.lease() else {
            return Ok(None);
        };
        self.clock_raised += clients::allow_writes(self.seat, step.to.read_at).await?;
        Ok(Some(Writer::new(
            self.standby,
            self.seat,
            lease,
            step.clone(),
        )))
    }

    /// A pass that has just left no difference.
    async fn compared_now(&self, keys: u64, busy_ms: u64) -> Result<Compared, Failure> {
        Ok(Compared {
            ended: self.seat.cluster.now().await?.get(),
            keys,
            differences: 0,
            busy_ms,
        })
    }
}

/// Writes all versions of a state, including deletions.
async fn write_to(
    standby: &Standby,
    state: &CheckedState,
    target: &dyn Target,
) -> Result<(), Failure> {
    if !state.is_empty() {
        let options = options_of(standby, state);
        Box::pin(state.write_to(target, all_versions(), options, Arc::default())).await?;
    }
    Ok(())
}

/// Reads all versions of a state, and writes nothing.
pub(crate) async fn check_records(standby: &Standby, state: &CheckedState) -> Result<(), Failure> {
    if !state.is_empty() {
        Box::pin(state.check_records(all_versions(), options_of(standby, state))).await?;
    }
    Ok(())
}

fn options_of(standby: &Standby, state: &CheckedState) -> RestoreOptions {
    RestoreOptions {
        attempts: ATTEMPTS,
        sst: standby.tables.writer.clone(),
        ..state.worker_options(standby.temp_dir.clone())
    }
}

fn all_versions() -> Writing<'static> {
    Writing {
        versions: Versions::All,
        needs_scan_digest: false,
        ..Writing::default()
    }
}

/// Returns the position after a state was written completely.
async fn position_of(timeline: &Timeline, state: &CheckedState) -> Result<Position, Failure> {
    let (at, since) = (state.restored, plan::snapshot_of(state));
    Ok(Position {
        at,
        read_at: at,
        since,
        based_on: plan::based_on(state),
        history: Some(Box::new(
            evidence::record(timeline.archive(), at, None).await?,
        )),
        take_overs: lineage::take_overs(timeline.archive()),
        proven_until: None,
        unproven: plan::why_unproven(state).map(|reason| Unproven {
            after: since,
            until: at,
            reason,
        }),
    })
}

/// Ends a load or a reload.
fn finish_pass(state: &mut State, step: Step, compared: Compared) {
    state
        .unwatched_until
        .take_if(|until| *until <= step.to.read_at.get());
    (state.compared, state.comparing, state.problem) = (Some(compared), None, None);
    state.data.finish(step);
}

/// Updates the IDs, and returns a volume with a new one. That was destroyed by a range delete, even if no counter has shown it.
pub(crate) fn track_volumes(known: &mut Volumes, step: &CheckedState) -> Option<String> {
    let mut replaced = None;
    for path in step.volumes().restored() {
        let (id, known) = (
            step.volumes().id_of(&path),
            known.entry(path.clone()).or_default(),
        );
        if id.is_some() && std::mem::replace(known, id.clone()).is_some_and(|old| Some(old) != id) {
            replaced = Some(path);
        }
    }
    replaced
}
