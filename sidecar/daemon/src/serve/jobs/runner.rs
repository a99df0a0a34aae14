//! Repeats a job: when it runs, and what happens after a failure.

use std::time::Duration;

use pitr_catalog::lineage;
use pitr_failure::Failure;
use pitr_jobs::{Host, Job, SourceCluster, backoff};
use pitr_notation::time;
use tokio::time::{sleep, timeout};

use super::host::TaskHost;
use super::upkeep::Upkeep;

/// How often a job that waits reads the clock of PD, at least.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);
/// Doubled for each failure, this limits the pause before a retry. A job that runs rarely then recovers soon after a short outage, and
/// is reported soon if the fault stays.
const RETRY_BASE: Duration = Duration::from_secs(90);
/// How much longer the jobs that only speed up restores wait while the cluster is idle, and how often they look whether it still is.
const IDLE_DELAY: Duration = Duration::from_secs(300);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl TaskHost {
    /// Repeats a job until the future is dropped. `None` is a job that is not configured.
    pub(super) async fn repeat<J: Job<Self>>(&self, work: Upkeep, job: Option<J>) {
        let Some(mut job) = job else { return };
        let (task, metrics) = (&self.task, &self.runner.reports.metrics);
        let metric = (!work.has_own_metric())
            .then(|| metrics.count_upkeep_failures(&task.name, work.label()));
        self.results.add(work);

        let (mut pause, mut failures) = (job.pause(), 0_u32);
        loop {
            self.wait(pause).await;
            let can_wait = matches!(work, Upkeep::Index | Upkeep::Sorting | Upkeep::Summaries);
            // A shorter pause is one between two steps of running work.
            if can_wait && failures == 0 && pause > IDLE_POLL_INTERVAL {
                let _ = timeout(IDLE_DELAY, self.wait_while_idle()).await;
            }
            self.results.start(work, time::local_now());
            let result = Box::pin(self.run_once(&mut job)).await;
            if result.is_err() || !self.waits_for_retry(work) {
                self.results.finish(work, &result, time::local_now());
            }
            if let Some(metric) = &metric {
                metric.count(&result);
            }
            let Err(failure) = result else {
                (pause, failures) = (job.pause(), 0);
                continue;
            };
            failures = failures.saturating_add(1);
            pause = job
                .pause_after_failures(failures)
                .min(backoff(RETRY_BASE, failures));
            tracing::warn!(
                task = task.name,
                reason = failure.one_line(),
                action = &*failure.action,
                again_in = %humantime::format_duration(pause),
                "{}",
                J::FAILURE
            );
        }
    }

    async fn wait_while_idle(&self) {
        let is_idle = || {
            let coordinator = self.runner.reports.board.snapshot().coordinator?;
            Some(coordinator.tasks.get(&self.task.name)?.is_idle)
        };
        while is_idle() == Some(true) {
            sleep(IDLE_POLL_INTERVAL).await;
        }
    }

    /// The snapshot job also runs between two attempts at a snapshot. Such a run is no success.
    fn waits_for_retry(&self, work: Upkeep) -> bool {
        let mut has_failed = false;
        self.runner.reports.board.task(&self.task.name, |status| {
            has_failed = status.snapshot_problem.is_some();
        });
        work == Upkeep::ClusterSnapshots && has_failed
    }

    async fn run_once<J: Job<Self>>(&self, job: &mut J) -> Result<(), Failure> {
        if !J::CHECKS_OWNER {
            self.check_owner().await?;
        }
        job.run(self).await
    }

    /// A clone, or the cluster after a rollback, has the same tasks and settings, and would delete from the archive of the original.
    pub(super) async fn check_owner(&self) -> Result<(), Failure> {
        let (cluster, archive) = (&self.runner.cluster, self.open_archive()?);
        match self.results.store_id {
            Some(store_id) => lineage::check_store(cluster, &archive, &self.task, store_id).await,
            None => lineage::check_cluster(cluster, &archive).await.map(drop),
        }
    }

    /// Waits until `pause` has passed on this machine or on PD. The ages of snapshots are measured by PD, and the timers of a machine
    /// stand still while it is suspended.
    async fn wait(&self, pause: Duration) {
        let step = CLOCK_INTERVAL.min(self.runner.config.log_backup.flush_interval());
        if pause <= step {
            return sleep(pause).await;
        }
        let on_pd = async {
            let mut first_reading = None;
            loop {
                if let Ok(now) = self.now().await
                    && time::lag(now, *first_reading.get_or_insert(now)) >= pause
                {
                    return;
                }
                sleep(step).await;
            }
        };
        // Either end of the wait is as good as the other.
        let _ = timeout(pause, on_pd).await;
    }
}
