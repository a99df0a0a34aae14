//! The part of `check` that predicts whether snapshots and checks can keep up. PD knows the size of the data before the first snapshot.

use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::{size, time};
use pitr_recovery_window::daily_work::{Amounts, DEFAULT_CADENCE, DailyWork};
use pitr_restore::ledger::shared::offers;
use pitr_snapshots::backup::estimate::Estimate;
use pitr_snapshots::due::GIVE_UP;
use pitr_tikv::cluster::{Cluster, tidb};

use crate::log::status::TaskReport;
use crate::preflight::report::{Report, Verdict};

/// The default of JuiceFS, which is assumed until GC has run.
const DEFAULT_HISTORY: Duration = Duration::from_secs(3 * 3600);
/// Twice the default of `gc-driver.life-time`.
const STANDSTILL: Duration = Duration::from_secs(2 * 24 * 3600);

/// What a store is assumed to write without a limit. One core writes about this much.
const UNLIMITED_RATE: u64 = 50 << 20;
/// Besides its files, a snapshot waits for its time, resolves locks, and lists the storage.
const OVERHEAD: Duration = Duration::from_secs(60);

/// `rate_limit` replaces the `snapshot-rate-limit` of the running processes.
pub(super) async fn check(
    report: &mut Report,
    cluster: &Cluster,
    (tasks, reports): (&[Task], &[TaskReport]),
    rate_limit: Option<u64>,
) -> Result<(), Failure> {
    let mut needed = 0;
    for task in tasks {
        let Some(status) = reports
            .iter()
            .find(|status| status.name == task.name && !status.is_finished())
        else {
            continue;
        };
        let Some(data) = Estimate::of(cluster, &EncodedRange::of_user_keys(&task.ranges)).await
        else {
            continue;
        };
        let settings = status.job_reports.job_settings.as_ref();
        check_rate(
            report,
            cluster,
            &data,
            rate_limit.or(settings.and_then(|it| it.snapshot_rate_limit)),
        )
        .await?;
        // Small tasks share the one processor that every `serve` has.
        needed += Some(processors(status, data.bytes))
            .filter(|count| *count > 1)
            .unwrap_or(0);
    }
    if tasks.is_empty()
        && let Some(data) = Estimate::of(cluster, &[EncodedRange::ALL]).await
    {
        check_rate(report, cluster, &data, rate_limit).await?;
    }
    if needed > 0 {
        report_processors(
            report,
            needed,
            offers::offered_percent(&cluster.etcd).await?,
        );
    }
    Ok(())
}

fn processors(task: &TaskReport, data_bytes: u64) -> u64 {
    let (cadence, snapshot_bytes) = task.archive.workload.unwrap_or((DEFAULT_CADENCE, 0));
    let cost = task.archive.cost.as_ref();
    let amounts = Amounts {
        data_bytes,
        snapshot_bytes: if snapshot_bytes == 0 {
            data_bytes
        } else {
            snapshot_bytes
        },
        log_bytes: cost.map_or(0, |cost| cost.monthly.log_bytes / 30),
        stored_bytes: cost.map_or(0, |cost| {
            cost.stored_bytes.log + cost.stored_bytes.snapshots
        }),
        ..Amounts::default()
    };
    // A cluster that was nearly empty at its last snapshot has most of its data in the log.
    let amounts = Amounts {
        snapshot_bytes: amounts.snapshot_bytes.max(amounts.log_bytes),
        ..amounts
    };
    DailyWork::predict(&cadence, &amounts).processors
}

fn report_processors(report: &mut Report, needed: u64, offered_percent: u64) {
    let found = format!(
        "the checks need about {needed} processors, and `serve` offers {}",
        offered_percent as f64 / 100.0
    );
    if offered_percent >= needed * 100 {
        return report.add("processors", found);
    }
    let action =
        "raise `job-cpu-limit`, or run more processes with that setting and `coordinator = false`";
    report.mend(
        "processors",
        Verdict::Warn,
        format!("{found}, so they may fall behind"),
        action,
    );
}

async fn check_rate(
    report: &mut Report,
    cluster: &Cluster,
    data: &Estimate,
    limit: Option<u64>,
) -> Result<(), Failure> {
    let Some(takes) = limit.and_then(|limit| data.takes(limit)) else {
        return check_history(report, cluster, data).await;
    };
    let safe_point = cluster.pd.gc_safe_point().await?;
    let history = if safe_point.is_zero() {
        DEFAULT_HISTORY
    } else {
        time::lag(cluster.now().await?, safe_point)
    };
    let found = format!(
        "a snapshot takes up to {} at `snapshot-rate-limit`",
        show(takes)
    );
    if takes <= history.min(GIVE_UP) {
        report.add("snapshot rate", found);
        return check_history(report, cluster, data).await;
    }

    let effect = if takes > GIVE_UP {
        "one that is interrupted after a day begins anew"
    } else if tidb::schema(cluster).await.is_some() {
        "GC waits for it, and old versions accumulate"
    } else {
        "it fails if a client ignores GC safepoints, as JuiceFS does"
    };
    let rate = data
        .rated_bytes()
        .div_ceil(history.min(GIVE_UP).as_secs().max(1));
    let action = format!(
        "raise `snapshot-rate-limit` above {}, or lengthen the GC history",
        size::bytes(rate)
    );
    report.mend(
        "snapshot rate",
        Verdict::Warn,
        format!("{found}, and the GC history is {}: {effect}", show(history)),
        action,
    );
    Ok(())
}

/// Without TiDB, the application runs GC. Most set the GC safepoint directly, which a PD without GC states accepts whoever holds it.
async fn check_history(
    report: &mut Report,
    cluster: &Cluster,
    data: &Estimate,
) -> Result<(), Failure> {
    let safe_point = cluster.pd.gc_safe_point().await?;
    if safe_point.is_zero()
        || cluster.pd.gc_state().await?.is_some()
        || tidb::schema(cluster).await.is_some()
    {
        return Ok(());
    }
    let takes = data.takes(UNLIMITED_RATE).unwrap_or_default() + OVERHEAD;
    report_history(report, time::lag(cluster.now().await?, safe_point), takes);
    Ok(())
}

/// The history is longest just before GC runs, so half of it has to suffice.
fn report_history(report: &mut Report, history: Duration, takes: Duration) {
    if history >= takes * 2 {
        return;
    }
    let found = format!(
        "GC retains {}, and a snapshot takes about {}: it fails if the application ignores service safepoints, and so does a log that is paused for longer",
        show(history),
        show(takes)
    );
    let action = format!(
        "let the application retain at least {}, or leave GC to `gc-driver`, which waits for snapshots",
        show(takes * 2)
    );
    report.mend("GC history", Verdict::Warn, found, action);
}

/// A PD with GC states refuses a GC safepoint above the transaction safepoint, which JuiceFS never raises.
pub(super) async fn check_juicefs_gc(
    report: &mut Report,
    cluster: &Cluster,
    tasks: &[TaskReport],
) -> Result<(), Failure> {
    let Some(state) = cluster.pd.gc_state().await? else {
        return Ok(());
    };
    if tidb::schema(cluster).await.is_some() {
        return Ok(());
    }
    // A log that lags holds GC by itself, and has its own finding.
    let running = tasks.iter().filter(|task| !task.is_finished());
    let checkpoints = running.map(|task| Ts::new(task.checkpoint));
    let limit = checkpoints.fold(cluster.now().await?, Ts::min);
    report_standstill(report, state.gc_safe_point, limit);
    Ok(())
}

/// `limit` is the time up to which the logs allow GC.
fn report_standstill(report: &mut Report, safe_point: Ts, limit: Ts) {
    let since = if safe_point.is_zero() {
        "has never run".to_owned()
    } else if time::lag(limit, safe_point) > STANDSTILL {
        format!("stands at {}", time::show(safe_point).to_second())
    } else {
        return;
    };
    report.mend(
        "GC",
        Verdict::Warn,
        format!("{since}: JuiceFS cannot advance it on this version of PD, so old versions accumulate"),
        "unless `serve` has it already, set `gc-driver.enable = true`, and mount JuiceFS with `gc-interval=0`",
    );
}

fn show(duration: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(duration.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_below_two_snapshots_is_a_warning() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        for (takes, verdict) in [(5, Verdict::Ok), (6, Verdict::Warn)] {
            let mut report = Report::default();
            report_history(&mut report, minutes(10), minutes(takes));
            assert_eq!(report.verdict(), verdict, "{report}");
        }
    }

    #[test]
    fn a_safepoint_that_stands_still_is_a_warning() {
        let day = |count: u64| Ts::compose(count * 24 * 3600 * 1000, 0);
        for (safe_point, verdict) in [(0, Verdict::Warn), (7, Verdict::Warn), (9, Verdict::Ok)] {
            let mut report = Report::default();
            report_standstill(&mut report, day(safe_point), day(10));
            assert_eq!(report.verdict(), verdict, "{report}");
        }
    }

    #[test]
    fn too_few_processors_are_a_warning_that_names_the_needed_number() {
        for (offered, is_warning) in [(0, true), (3275, true), (3300, false)] {
            let mut report = Report::default();
            report_processors(&mut report, 33, offered);

            let text = serde_json::to_string(&report).unwrap();
            assert!(text.contains("about 33 processors"), "{text}");
            assert_eq!(text.contains("job-cpu-limit"), is_warning, "{text}");
        }
    }
}
