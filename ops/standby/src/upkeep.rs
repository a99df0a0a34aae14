//! What a follower does in the background: GC, the pin in the archive, the comparison with the archive, and the check for clients.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_archive::Archive;
use pitr_catalog::holds::{self, STANDBY_PIN_PREFIX};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_queries::key_join::KeyJoin;
use pitr_reader::Begin;
use tokio::time::{Instant, sleep};

use crate::executor::CURSOR_INTERVAL;
use crate::seat::Seat;
use crate::state::{Cause, Compared, Cursor, Position, State};
use crate::{FollowOptions, Source, Standby, clients, compare, plan};

/// The pause of the jobs that change the archive or the GC safepoint, and that of those which only read.
const LONG_PAUSE: Duration = Duration::from_secs(600);
const SHORT_PAUSE: Duration = Duration::from_secs(30);
/// A comparison moves on to a newer position after this time, so that it does not block GC.
const COMPARISON_SLICE: Duration = Duration::from_secs(3600);

pub(crate) struct Upkeep<'a> {
    pub standby: &'a Standby,
    pub seat: &'a Seat<'a>,
    pub source: &'a Source,
    pub options: &'a FollowOptions,
    /// The time at which the comparison reads the standby.
    pub comparing_at: Mutex<Option<Ts>>,
}

/// Runs a job again and again. A failure is logged when it is new.
async fn repeat<F: Future<Output = Result<(), Failure>>>(
    failed: &str,
    pause: Duration,
    mut job: impl FnMut() -> F,
) -> Infallible {
    let mut last = None;
    loop {
        let reason = job().await.err().map(|failure| failure.one_line());
        if reason.is_some() && reason != last {
            tracing::warn!(reason, "{failed}");
        }
        last = reason;
        sleep(pause).await;
    }
}

impl Upkeep<'_> {
    pub async fn run(&self) -> Infallible {
        let (options, previous) = (self.options, Mutex::new(None));
        let short = SHORT_PAUSE.min(options.interval * 10);
        let pinning = async {
            if !options.pins {
                return std::future::pending().await;
            }
            while self.seat.state().data.written_until.is_zero() {
                sleep(options.interval).await;
            }
            repeat(
                "the position is not pinned in the archive",
                LONG_PAUSE.min(options.interval * 200),
                || self.pin(),
            )
            .await
        };
        tokio::select! {
            biased;
            never = repeat("cannot check for clients", short, || clients::check_if_due(self.seat, short)) => never,
            never = repeat("cannot raise the GC safepoint", LONG_PAUSE.min(options.gc_life_time / 2), || self.collect_garbage(&previous)) => never,
            never = repeat("cannot compare the standby with the archive", short, || Box::pin(self.compare_if_due())) => never,
            never = pinning => never,
        }
    }

    /// Uses the position of the previous round: by now, no earlier follower still repeats a step before it, which could revive a key
    /// whose deletion GC has removed.
    async fn collect_garbage(&self, previous: &Mutex<Option<Ts>>) -> Result<(), Failure> {
        let state = self.seat.state();
        let position = std::mem::replace(
            &mut *previous.lock(),
            state.data.position().map(|position| position.read_at),
        );
        let (Some(position), Some(lease), None) =
            (position, self.seat.lease(), state.data.doubt(Cause::Client))
        else {
            return Ok(());
        };
        let target = position.earlier(self.options.gc_life_time.as_millis() as u64);
        let target = self.comparing_at.lock().map_or(target, |at| at.min(target));
        // GC could remove the evidence of a client before the next search finds it.
        let target = target.min(state.data.checked_until);
        lease.collect_garbage(target).await
    }

    async fn pin(&self) -> Result<(), Failure> {
        let state = self.seat.state();
        let Some(at) = state.at().or(state.data.step().map(|step| step.to.at)) else {
            return Ok(());
        };
        let archive = Archive::open(self.source.storage.clone(), self.standby.env.clone()).await?;
        holds::move_pin(&archive, &pin_prefix(self.standby), at).await?;
        self.seat
            .update(|state| state.pinned = Some(at.get()))
            .await
    }

    async fn compare_if_due(&self) -> Result<(), Failure> {
        let (state, now) = (self.seat.state(), self.standby.cluster.now().await?);
        let last = state
            .compared
            .as_ref()
            .map_or(Ts::ZERO, |compared| Ts::new(compared.ended));
        let (Some(position), None, None) = (
            state.data.position(),
            state.data.stale(),
            state.data.doubt(Cause::Client),
        ) else {
            return Ok(());
        };
        let is_due = state.comparing.is_some()
            || state
                .unwatched_until
                .is_some_and(|until| until <= position.read_at.get())
            || time::lag(now, last) >= self.options.compare_interval
            || state.data.doubts.is_empty() && self.can_prove(position).await?;
        if !is_due {
            return Ok(());
        }
        *self.comparing_at.lock() = Some(position.read_at);
        let compared = self.compare(&state, position).await;
        *self.comparing_at.lock() = None;
        compared
    }

    /// Returns whether a restore no longer depends on log that was applied without a proof. A promotion would then have to compare all keys.
    async fn can_prove(&self, position: &Position) -> Result<bool, Failure> {
        let Some(unproven) = &position.unproven else {
            return Ok(false);
        };
        let timeline = self.standby.open(self.source).await?;
        let restored = plan::whole_state(&timeline, position.at, Begin::Newest).await?;
        Ok(restored.is_ok_and(|restored| plan::proven_until(&restored) > unproven.after))
    }

    /// Continues the comparison. It rests for as long as it works.
    async fn compare(&self, state: &State, position: &Position) -> Result<(), Failure> {
        let Position { at, read_at, .. } = *position;
        let timeline = self.standby.open(self.source).await?;
        if !state.lineage(&timeline).await?.is_one_history() {
            // The follower reloads the standby, which compares all keys.
            return Ok(());
        }
        let wanted = plan::whole_state(&timeline, at, Begin::Newest)
            .await?
            .map_err(|why| Failure::new(Code::ArchiveIncomplete, why))?;
        let data = compare::open(self.standby, &timeline, &wanted).await?;
        let mut cursor = state.comparing.clone().unwrap_or(Cursor {
            began_at: read_at.get(),
            ..Cursor::default()
        });
        // An unproven interval is cleared only by a comparison that does not depend on it.
        let since = plan::proven_until(&wanted).get();
        cursor.since = Some(cursor.since.map_or(since, |oldest| oldest.min(since)));
        let mut join = KeyJoin::new(
            compare::of_archive(&data, &state.log.keys(), &cursor.next_key),
            compare::of_cluster(self.seat.cluster, &cursor.next_key, read_at),
        );
        let (began, mut stored) = (Instant::now(), Instant::now());
        while began.elapsed() < COMPARISON_SLICE {
            let page_began = Instant::now();
            let page = compare::next_page(&mut join).await?;
            let difference = page
                .differences
                .first()
                .map(|(key, _)| compare::describe(key, at));
            cursor.keys += page.keys;
            cursor.differences += page.differences.len() as u64;
            cursor.busy_ms += page_began.elapsed().as_millis() as u64;
            cursor.next_key = page.next_key.clone().unwrap_or_default().into();
            if page.next_key.is_none()
                || difference.is_some()
                || stored.elapsed() >= CURSOR_INTERVAL
            {
                let ended = if page.next_key.is_none() {
                    Some(self.standby.cluster.now().await?)
                } else {
                    None
                };
                // What was read before a reload says nothing about the standby after it.
                let is_current =
                    |now: &State| now.reloads == state.reloads && now.data.stale().is_none();
                self.seat
                    .update(|now| {
                        if is_current(now) {
                            record(now, &cursor, difference, ended)
                        }
                    })
                    .await?;
                if ended.is_some() || !is_current(&self.seat.state()) {
                    break;
                }
                stored = Instant::now();
            }
            sleep(page_began.elapsed()).await;
        }
        Ok(())
    }
}

fn record(state: &mut State, cursor: &Cursor, difference: Option<String>, ended: Option<Ts>) {
    // If the archive does without log that the standby has applied unproven, that log is the cause, and a reload needs no decision.
    let unproven = state.data.position().and_then(|it| it.unproven.as_ref());
    let cause = match unproven.zip(cursor.since) {
        Some((unproven, since)) if Ts::new(since) > unproven.after => Cause::Bypass,
        _ => Cause::Difference,
    };
    if let Some(difference) = difference.filter(|_| state.data.doubt(cause).is_none()) {
        tracing::error!(difference, "the standby differs from the archive");
        state.data.add_doubt(cause, difference, Ts::ZERO);
    }
    state.comparing = ended.is_none().then(|| cursor.clone());
    let Some(ended) = ended else {
        return;
    };
    let Cursor {
        keys,
        differences,
        busy_ms,
        since,
        ..
    } = *cursor;
    tracing::info!(
        keys,
        differences,
        "the standby was compared with the archive"
    );
    state.unwatched_until.take_if(|at| *at <= cursor.began_at);
    state.compared = Some(Compared {
        ended: ended.get(),
        keys,
        differences,
        busy_ms,
    });
    if let (Some(since), 0) = (since, differences) {
        state.data.prove_until(Ts::new(since));
    }
}

fn pin_prefix(standby: &Standby) -> String {
    format!("{STANDBY_PIN_PREFIX}{}-", standby.cluster.id())
}

/// Removes all pins of a standby.
pub(crate) async fn release_pins(standby: &Standby, source: &Source) -> Result<(), Failure> {
    let archive = Archive::open(source.storage.clone(), standby.env.clone()).await?;
    for pin in holds::with_prefix(&archive, &pin_prefix(standby)).await? {
        holds::release(&archive, &pin.name).await?;
    }
    Ok(())
}
