//! Reports the faults that only PD and the stores know of, and the jobs of all processes.

use std::time::Duration;

use pitr_notation::time;
use pitr_tasks::status::cluster_findings::ClusterFindings;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::reachability::StoreProbe;
use tokio::time::sleep;

use super::{BackgroundTask, Reports, volume_watch};
use crate::config::Config;

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// How many stores with heartbeats the coordinator of a large cluster probes in each reading. The other processes rely on the heartbeats.
const SAMPLED_STORES: usize = 1;
/// The settings of volumes rarely change, and their check sends requests to their buckets.
const READINGS_PER_VOLUME_CHECK: u32 = 30;

/// Asks the cluster until the result is dropped.
pub(in crate::serve) fn start(
    config: &Config,
    cluster: &Cluster,
    reports: &Reports,
) -> BackgroundTask {
    let flush_interval = config.log_backup.flush_interval();
    let interval = flush_interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
    let cluster = cluster.clone();
    let reports = reports.clone();
    let urls = config.metadata_urls();
    BackgroundTask::spawn(async move {
        tokio::join!(
            watch(&cluster, &reports, interval),
            volume_watch::watch(
                &cluster,
                &reports,
                urls,
                READINGS_PER_VOLUME_CHECK * interval
            ),
        );
    })
}

async fn watch(cluster: &Cluster, reports: &Reports, interval: Duration) {
    let mut probe = StoreProbe::default();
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

        let coordinator = reports.board.snapshot().coordinator;
        let leads = coordinator.is_some_and(|own| own.leads);
        let sample = if leads { SAMPLED_STORES } else { 0 };
        match ClusterFindings::read(cluster, &mut probe, sample).await {
            Ok(found) => {
                for (task, findings, jobs) in found {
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

        // The factor drops when this process is elected.
        let mut waited = 0;
        while waited < reports.board.interval_factor() {
            sleep(interval).await;
            waited += 1;
        }
    }
}
