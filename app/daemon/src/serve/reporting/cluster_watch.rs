//! Reports the faults that only PD and the stores know of, and the jobs of all processes.

use std::time::Duration;

use pitr_foundation::cluster::Cluster;
use pitr_operations::status::cluster_findings::ClusterFindings;
use tokio::time::sleep;

use super::{BackgroundTask, Reports};
use crate::config::Config;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Each reading opens a connection to every store.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// Asks the cluster until the result is dropped.
pub(in crate::serve) fn start(
    config: &Config,
    cluster: &Cluster,
    reports: &Reports,
) -> BackgroundTask {
    let flush_interval = config.log_backup.max_flush_interval.get();
    let interval = flush_interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
    BackgroundTask::spawn(watch(cluster.clone(), reports.clone(), interval))
}

async fn watch(cluster: Cluster, reports: Reports, interval: Duration) {
    loop {
        if reports.board.snapshot().tasks.is_empty() {
            sleep(MIN_INTERVAL).await;
            continue;
        }

        match ClusterFindings::read(&cluster).await {
            Ok(found) => {
                for (task, findings, jobs) in found {
                    reports.board.task(&task, |status| {
                        status.cluster = findings;
                        status.job_reports = jobs;
                    });
                }
            }
            // The page says by itself that PD does not answer.
            Err(failure) => tracing::debug!(reason = failure.one_line(), "cannot ask the cluster"),
        }
        sleep(interval).await;
    }
}
