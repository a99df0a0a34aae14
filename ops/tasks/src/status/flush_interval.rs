//! The part of `check` that reports how often TiKV flushes its own log, and how to change that.

use pitr_cluster::net::status_address;
use pitr_failure::Failure;
use pitr_tikv::cluster::Cluster;

use super::health::LAG_LIMIT;
use crate::log::status::TaskReport;
use crate::preflight::own_log_backup;
use crate::preflight::report::{Report, Verdict};

const TITLE: &str = "flush interval";
/// TiKV refuses a shorter interval.
const MIN_TIKV_SECONDS: u64 = 10;
/// More than a new coordinator needs for its first checkpoint.
const MAX_DELAY_SECONDS: u64 = 60;

pub(super) async fn check(
    report: &mut Report,
    cluster: &Cluster,
    tasks: &[TaskReport],
) -> Result<(), Failure> {
    let pace = tasks.iter().find_map(|task| task.job_reports.flush_pace());
    if let Some(pace) = pace.filter(|pace| pace.requested) {
        let lag = tasks
            .iter()
            .map(|task| task.lag_seconds)
            .fold(0.0, f64::max);
        if lag > (2 * pace.interval_seconds + MAX_DELAY_SECONDS) as f64 {
            let found = format!("TiKV is asked to flush {pace}, but the log is {lag:.0} s behind");
            let action = "if this lasts, look for long transactions, and check that `serve` reaches the status port of each store";
            report.mend(TITLE, Verdict::Warn, found, action);
        } else {
            report.add(TITLE, format!("TiKV flushes {pace}"));
        }
        return Ok(());
    }
    let stores = cluster.tikv_stores().await?;
    let Some((longest, slowest)) = own_log_backup::longest_interval(cluster, &stores).await else {
        return Ok(());
    };

    let found = format!("TiKV flushes every {}", humantime::format_duration(longest));
    let wanted = pace
        .and_then(|pace| pace.wanted_seconds)
        .map(|seconds| seconds.max(MIN_TIKV_SECONDS));
    if let Some(seconds) = wanted.filter(|seconds| *seconds < longest.as_secs()) {
        let action = format!(
            "set `log-backup.max-flush-interval = \"{seconds}s\"` in the configuration of each TiKV. From 7.1 on, this needs no restart: \
             `curl -d '{{\"log-backup.max-flush-interval\":\"{seconds}s\"}}' {}://{}/config`",
            cluster.pd.security().scheme(),
            status_address(slowest).await
        );
        report.mend(
            TITLE,
            Verdict::Warn,
            format!("{found}, not every {seconds}s"),
            action,
        );
    } else if longest >= LAG_LIMIT {
        let action = "lower `log-backup.max-flush-interval` in TiKV's configuration: the lag exceeds its default limit between flushes";
        report.mend(TITLE, Verdict::Warn, found, action);
    } else {
        report.add(TITLE, found);
    }
    Ok(())
}
