//! Reads new log files within a day, and every retained file within a week, unless another job has.

use std::time::Duration;

use pitr_catalog::Timeline;
use pitr_checks::audit;
use pitr_checks::read_back::{Found, LogPart, SnapshotPart};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time;
use pitr_recovery_window::check_ages::{self, REREAD_AGE};

use super::Context;
use super::keys::ROTATION;
use crate::host::{change_catalog, on_timeline};
use crate::parts::{self, Part};
use crate::{Host, Load};

/// New flushes are read up to a multiple of this, so that a restarted job finds its finished parts.
const LOG_STEP_MS: u64 = 12 * 3600 * 1000;
/// A flush is dated before its upload.
const UPLOAD_MS: u64 = 3600 * 1000;
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long an overdue snapshot is left to the audit or to the truncation that is about to deal with it.
const GRACE: Duration = Duration::from_secs(24 * 3600);

/// Reads the log that was written since the last run. Anything older than a week is left to [`read_retained`].
pub(super) async fn read_new_log(context: &Context<'_, impl Host>) -> Result<bool, Failure> {
    let until = settled_flushes(context.now);
    let read_until = context.catalog.evidence.log_read_until;
    let after = read_until.max(until.earlier(WEEK.as_millis() as u64));
    let start = context.catalog.start.as_ref();
    if start.is_none_or(|start| after.max(start.start_ts) >= until) {
        return Ok(false);
    }

    read_log(context.host, "log_read_back", (after, until)).await?;
    change_catalog(context.host, move |catalog| {
        catalog.evidence.log_read_until = until
    })
    .await?;
    Ok(true)
}

/// Reads the log and the snapshots whose last read is about a week old. A failure of one does not stop the others.
pub(super) async fn read_retained(context: &Context<'_, impl Host>) -> Result<bool, Failure> {
    let Context {
        host,
        now,
        ref catalog,
        ..
    } = *context;
    let Some(start) = &catalog.start else {
        return Ok(false);
    };
    let is_old = |time: Ts| time::lag(now, time) >= REREAD_AGE;
    let read_at = catalog
        .evidence
        .log_read_at
        .max(start.start_ts)
        .max(catalog.truncated_to);
    let mut results = Vec::new();
    if is_old(read_at) {
        results.push(read_whole_log(host, settled_flushes(now)).await);
    }

    if catalog.snapshots.iter().any(|entry| is_old(entry.at)) {
        let retention = context.routine.retention;
        let finding = on_timeline(host, Load::Metadata, move |timeline| {
            due_snapshots(timeline, now, retention)
        });
        for folder in finding.await? {
            let restored = |part: &SnapshotPart| recently_restored(catalog, part, now);
            match read_snapshot(host, "read_back", &folder, restored).await {
                // It was deleted meanwhile.
                Err(failure) if failure.code == Code::NoBackupMeta => {}
                read => results.push(read.map(|(found, _)| report(host, found))),
            }
        }
    }
    let has_read = !results.is_empty();
    results
        .into_iter()
        .collect::<Result<(), _>>()
        .map(|()| has_read)
}

fn settled_flushes(now: Ts) -> Ts {
    Ts::compose(
        now.earlier(UPLOAD_MS).physical_ms() / LOG_STEP_MS * LOG_STEP_MS,
        0,
    )
}

async fn read_whole_log(host: &impl Host, until: Ts) -> Result<(), Failure> {
    let began = read_log(host, "read_back", (Ts::ZERO, until)).await?;
    change_catalog(host, move |catalog| {
        catalog.evidence.log_read_at = began.min(until)
    })
    .await
}

async fn due_snapshots(
    timeline: Timeline,
    now: Ts,
    retention: Option<Duration>,
) -> Result<Vec<String>, Failure> {
    let (catalog, inventory) = (
        timeline.archive().catalog(),
        timeline.inventory(None).await?,
    );
    let audited = audit::next_pair(catalog, &inventory.facts).map(|(previous, _)| previous);
    let mut due = Vec::new();
    for snapshot in inventory
        .usable()
        .filter(|snapshot| catalog.snapshot(&snapshot.folder).is_some())
    {
        let read = check_ages::last_read(catalog, snapshot);
        // No retained time needs it any more when its week ends.
        let expires = inventory
            .usable()
            .find(|next| next.at > snapshot.at)
            .zip(retention)
            .is_some_and(|(next, period)| {
                period + time::lag(next.at, read) <= WEEK + time::lag(read, next.at)
                    && catalog.holds.iter().all(|pin| pin.at >= next.at)
            });
        let max_age = if expires || audited == Some(snapshot.at) {
            WEEK + GRACE
        } else {
            REREAD_AGE
        };
        if time::lag(now, read) >= max_age {
            due.push(snapshot.folder.clone());
        }
    }
    Ok(due)
}

/// A key can move into a later share, so the test restores may be a part or two short of a whole snapshot when it is due.
fn recently_restored(catalog: &Catalog, part: &SnapshotPart, now: Ts) -> Option<Ts> {
    part.last_restored(catalog)
        .filter(|at| time::lag(now, *at) < ROTATION)
}

/// Returns when the first flush was read.
async fn read_log(host: &impl Host, job: &'static str, times: (Ts, Ts)) -> Result<Ts, Failure> {
    let work = on_timeline(host, Load::Metadata, async move |timeline| {
        LogPart::divide(&timeline, times).await
    })
    .await?;
    let (found, began) =
        parts::complete(host, job, work.into_iter().map(Part::ReadLog).collect()).await?;
    found.into_iter().for_each(|found| report(host, found));
    Ok(began)
}

/// Reads the files of the snapshot in a folder, and records that. Also returns when the first one was read. It omits the parts for
/// which `read_since` has the time of another read.
pub(crate) async fn read_snapshot(
    host: &impl Host,
    job: &'static str,
    folder: &str,
    read_since: impl Fn(&SnapshotPart) -> Option<Ts>,
) -> Result<(Found, Ts), Failure> {
    let (own, min_bytes) = (folder.to_owned(), host.min_part_bytes());
    let work = on_timeline(host, Load::Metadata, async move |timeline| {
        SnapshotPart::divide(&timeline, &own, min_bytes).await
    })
    .await?;
    let oldest_omitted = work.iter().filter_map(&read_since).min();
    let unread = work
        .into_iter()
        .filter(|part| read_since(part).is_none())
        .map(Part::ReadSnapshot)
        .collect();
    let (found, first_read) = parts::complete::<Found>(host, job, unread).await?;
    let began = first_read.min(oldest_omitted.unwrap_or(Ts::MAX));
    if let Some(damage) = found.into_iter().flatten().next() {
        return Ok((Some(damage), began));
    }

    let folder = folder.to_owned();
    match change_catalog(host, move |catalog| {
        check_ages::put_read(catalog, &folder, began)
    })
    .await
    {
        // The truncation that waits for this result is what makes room.
        Err(failure) if failure.code == Code::StorageFull && job == crate::retention::NAME => {
            Ok((None, began))
        }
        recorded => recorded.map(|()| (None, began)),
    }
}

/// Damage is a result, not a failure of the job: the catalog records it until it is repaired.
fn report(host: &impl Host, found: Found) {
    if let Some((object, reason)) = found {
        tracing::warn!(
            task = host.task_name(),
            object,
            reason,
            "a stored file is damaged"
        );
    }
}
