//! Reports the faults that only PD and the stores know of, and the jobs of all processes.

use std::time::Duration;

use pitr_foundation::cluster::Cluster;
use pitr_foundation::time;
use pitr_operations::status::cluster_findings::ClusterFindings;
use tokio::time::sleep;

use super::{BackgroundTask, Reports};
use crate::config::Config;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Each reading opens a connection to every store.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// A process that does not coordinate waits one interval for each this many stores. Otherwise the load on PD and the stores would grow
/// with the square of their number.
const STORES_PER_INTERVAL: usize = 30;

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
    let mut stores = 0;
    loop {
        if reports.board.snapshot().tasks.is_empty() {
            sleep(MIN_INTERVAL).await;
            continue;
        }

        // The age must also grow if no reading ever succeeds.
        let started_at = time::show(time::local_now());
        reports.board.update(|page| {
            for task in page.tasks.values_mut() {
                task.cluster_read_at
                    .get_or_insert_with(|| started_at.clone());
            }
        });

        match ClusterFindings::read(&cluster).await {
            Ok(found) => {
                for (task, findings, jobs) in found {
                    stores = findings.store_count();
                    reports.board.task(&task, |status| {
                        status.cluster = findings;
                        status.job_reports = jobs;
                        status.cluster_read_at = Some(started_at.clone());
                    });
                }
            }
            // The previous findings stay, and the page and `/healthz` show their age.
            Err(failure) => tracing::debug!(reason = failure.one_line(), "cannot ask the cluster"),
        }

        for _ in 0..intervals_between_readings(stores) {
            sleep(interval).await;
            let coordinator = reports.board.snapshot().coordinator;
            if coordinator.is_some_and(|own| own.leads) {
                break;
            }
        }
    }
}

fn intervals_between_readings(stores: usize) -> usize {
    stores.div_ceil(STORES_PER_INTERVAL).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_cluster_is_asked_less_often() {
        let intervals = [0, 30, 31, 300].map(intervals_between_readings);
        assert_eq!(intervals, [1, 1, 2, 10]);
    }
}
