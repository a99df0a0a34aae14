//! Keeps GC away from what a task still has to read. It sets the safepoints of [`gc_holds`] and reads back what is in force: a service
//! safepoint only limits *later* rounds of GC, and some clients (JuiceFS up to 1.4.1) move GC past all of them.

use std::time::Duration;

use pitr_cluster::pd::{PdError, is_history_lost};
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::reporter::Event;
use crate::{Context, gc_holds, members, time};

/// How often the effective GC safepoint is read.
const SAFEPOINT_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Attempts to release the safepoint of a task that is gone; it expires by itself anyway.
const RELEASE_ATTEMPTS: u32 = 3;

/// Sets the safepoint of a task with this checkpoint. Returns the effective GC safepoint.
pub(crate) async fn hold(context: &Context, task: &Task, checkpoint: Ts) -> Result<Ts, PdError> {
    let pd = &context.cluster.pd;
    let id = gc_holds::store_service(&task.name, context.store_id());
    let reached = gc_holds::hold_after(pd, &id, gc_holds::STORE_TTL, checkpoint).await?;
    if is_history_lost(checkpoint, reached) {
        // The effective safepoint shows whether history is lost already.
        tracing::warn!(id, %checkpoint, %reached, "PD did not accept the safepoint");
    }
    let effective = pd.gc_safe_point().await?;
    context.reporter.report(
        task,
        Event::GcSafepoint {
            safe_point: effective,
            checkpoint,
        },
    );
    Ok(effective)
}

/// Removes the safepoint of a task that is gone.
pub(crate) async fn release(context: &Context, task: &str) {
    let id = gc_holds::store_service(task, context.store_id());
    for attempt in 1..=RELEASE_ATTEMPTS {
        match context.cluster.pd.release_gc(&id).await {
            Ok(()) => break,
            Err(error) => {
                tracing::warn!(id, attempt, %error, "cannot remove the safepoint; it remains until it expires");
            }
        }
    }
}

/// Follows the checkpoint of a task with its safepoint until the sender of `checkpoints` is gone.
pub(crate) async fn follow(context: &Context, task: &Task, mut checkpoints: watch::Receiver<Ts>) {
    let (mut renewed, mut renewed_at) = (Instant::now(), time::local_now());
    let mut was_lost = false;
    let mut has_moved = false;
    loop {
        // Not more often than the poll, however fast the checkpoint moves.
        sleep(SAFEPOINT_POLL_INTERVAL).await;
        let until_due = gc_holds::REFRESH_EVERY.saturating_sub(renewed.elapsed());
        let wait = until_due.min(SAFEPOINT_POLL_INTERVAL);
        has_moved |= match timeout(wait, checkpoints.changed()).await {
            Ok(Ok(())) => true,
            Ok(Err(_)) => return,
            Err(_) => false,
        };
        let checkpoint = *checkpoints.borrow_and_update();
        // While a machine is suspended, `Instant` stands still, and PD lets safepoints expire.
        let by_wall_clock = time::lag(time::local_now(), renewed_at);
        let age = renewed.elapsed().max(by_wall_clock);
        let factor = members::interval_factor(&context.seat.stores());
        let is_due = is_renewal_due(age, has_moved, factor);
        let effective = if is_due {
            hold(context, task, checkpoint).await
        } else {
            context.cluster.pd.gc_safe_point().await
        };
        let effective = match effective {
            Ok(effective) => effective,
            Err(error) => {
                tracing::warn!(task = task.name, %error, "safepoints were not renewed");
                continue;
            }
        };
        if is_due {
            (renewed, renewed_at) = (Instant::now(), time::local_now());
            has_moved = false;
        }
        let is_lost = is_history_lost(checkpoint, effective);
        if is_lost && !was_lost {
            // Live subscriptions continue; one that has to scan again reports the gap.
            tracing::error!(task = task.name, %checkpoint, gc_safe_point = %effective,
                    "GC passed the checkpoint: a restart or region move now loses history");
        }
        was_lost = is_lost;
        context.reporter.report(
            task,
            Event::GcSafepoint {
                safe_point: effective,
                checkpoint,
            },
        );
    }
}

/// A safepoint that trails its checkpoint only delays GC, so the sidecars of a large cluster raise theirs less often.
fn is_renewal_due(age: Duration, has_moved: bool, interval_factor: u32) -> bool {
    let may_raise = age >= SAFEPOINT_POLL_INTERVAL * interval_factor;
    (has_moved && may_raise) || age >= gc_holds::REFRESH_EVERY
}

/// Holds GC at the checkpoint of a task that has no session, until the future is dropped.
pub(crate) async fn hold_while_suspended(context: &Context, task: &Task) {
    let start_ts = Ts::new(task.info.start_ts);
    let global = context.cluster.tasks.global_checkpoint(&task.name).await;
    let checkpoint = global.ok().flatten().unwrap_or(start_ts).max(start_ts);
    if let Err(error) = hold(context, task, checkpoint).await {
        tracing::warn!(task = task.name, %error, "GC is not blocked for the paused log yet");
    }
    let (_sender, checkpoints) = watch::channel(checkpoint);
    follow(context, task, checkpoints).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_raises_its_safepoints_less_often_but_never_lets_them_expire() {
        let first_due = |has_moved: bool, factor: u32| {
            (0..gc_holds::STORE_TTL.as_secs())
                .find(|age| is_renewal_due(Duration::from_secs(*age), has_moved, factor))
        };
        let refresh = Some(gc_holds::REFRESH_EVERY.as_secs());

        assert_eq!(first_due(true, 1), Some(10));
        assert_eq!(first_due(true, 10), Some(100));
        assert_eq!(first_due(true, 1000), refresh);
        assert_eq!(first_due(false, 1), refresh);
    }
}
