//! Keeps the [record](JobRecord) of the jobs in PD up to date.

use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_notation::time;
use pitr_tasks::log::job_reports::{JobRecord, JobSettings, JobStatus};
use pitr_tikv::cluster::Cluster;
use tokio::time::{Instant, sleep};

use super::host::TaskHost;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Routine successes are written only this often, to spare PD.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the record of the previous process. Waits for PD, because a record that was not read would be overwritten.
pub(super) async fn previous(cluster: &Cluster, task: &Task, store_id: Option<u64>) -> JobRecord {
    loop {
        match JobRecord::read(cluster, task, store_id).await {
            Ok(record) => return record.unwrap_or_default(),
            Err(failure) => tracing::debug!(reason = failure.one_line(), "the jobs wait for PD"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Records the results until the future is dropped. It does not wait for any job, so it also reports those that hang.
pub(super) async fn publish(host: &TaskHost, mut settings: JobSettings) {
    let (cluster, task) = (&host.runner.cluster, &host.task);
    let daemon = host.runner.reports.board.snapshot().daemon;
    let mut written = None;
    let mut written_at = Instant::now();

    loop {
        settings.flush_pace = *host.flush_pace.lock();
        let record = JobRecord {
            start_ts: task.info.start_ts,
            daemon: daemon.clone(),
            settings: settings.clone(),
            jobs: host.results.statuses(time::local_now()),
        };
        let outline = Some((outline(&record.jobs), settings.flush_pace));

        if outline != written || written_at.elapsed() >= WRITE_INTERVAL {
            match record.write(cluster, task, host.results.store_id).await {
                Ok(()) => (written, written_at) = (outline, Instant::now()),
                Err(failure) => tracing::debug!(
                    reason = failure.one_line(),
                    "the state of the jobs was not recorded"
                ),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The part of the results whose changes are written at once.
fn outline(jobs: &[JobStatus]) -> Vec<(u32, bool, bool)> {
    jobs.iter()
        .map(|job| (job.failures, job.overdue, job.last_success.is_some()))
        .collect()
}
