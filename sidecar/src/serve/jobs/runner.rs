//! Repeats a job: when it runs, and what happens after a failure.

use std::time::Duration;

use pitr_authority::claim::terms;
use pitr_cluster::tasks::Task;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use tokio::time::{sleep, timeout};

use super::JobRunner;
use crate::admin::metrics::Upkeep;

/// How often a job that waits reads the clock of PD, at least.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);
/// Each failure in a row doubles the pause, up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(6 * 3600);

/// Work that is repeated for a task. It may be cancelled at any await point, and another process may continue it.
pub(super) trait Job: Send {
    /// Its label in `tikv_pitr_upkeep_failures`; `None` if its failures show in another metric.
    const WORK: Option<Upkeep>;
    /// The warning that is logged if it fails.
    const FAILURE: &'static str;
    /// Whether it makes sure by itself that the archive belongs to this cluster.
    const CHECKS_OWNER: bool = false;

    /// The pause before the next run. There is one before the first, so that a new log has its archive.
    fn pause(&self) -> Duration;

    /// The pause after `failures` failed runs in a row.
    fn pause_after_failures(&self, failures: u32) -> Duration {
        backoff(self.pause(), failures)
    }

    /// Does what is due.
    fn run(
        &mut self,
        runner: &JobRunner,
        task: &Task,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

impl JobRunner {
    /// Repeats a job until the future is dropped. `None` is a job that is not configured.
    pub(super) async fn repeat<J: Job>(&self, task: &Task, job: Option<J>) {
        let Some(mut job) = job else { return };
        let metrics = &self.reports.metrics;
        let metric = J::WORK.map(|work| metrics.count_upkeep_failures(&task.name, work));
        let (mut pause, mut failures) = (job.pause(), 0_u32);
        loop {
            self.wait(pause).await;
            let result = Box::pin(self.run_once(&mut job, task)).await;
            if let Some(metric) = &metric {
                metric.count(&result);
            }
            let Err(failure) = result else {
                (pause, failures) = (job.pause(), 0);
                continue;
            };
            failures = failures.saturating_add(1);
            pause = job.pause_after_failures(failures);
            tracing::warn!(
                task = task.name,
                reason = failure.one_line(),
                action = failure.action,
                again_in = %humantime::format_duration(pause),
                "{}",
                J::FAILURE
            );
        }
    }

    async fn run_once<J: Job>(&self, job: &mut J, task: &Task) -> Result<(), Failure> {
        if !J::CHECKS_OWNER {
            self.check_owner(task).await?;
        }
        job.run(self, task).await
    }

    /// A clone of the cluster has the same tasks and settings, and would delete from the archive of the original.
    pub(super) async fn check_owner(&self, task: &Task) -> Result<(), Failure> {
        let (cluster, archive) = (&self.cluster, (self.open_storage)(&task.info)?);
        Ok(terms::refuse_others(&*cluster.pd, &cluster.etcd, &archive).await?)
    }

    /// Waits until `pause` has passed on this machine or on PD. The ages of snapshots are measured by PD, and the timers of a machine
    /// stand still while it is suspended.
    async fn wait(&self, pause: Duration) {
        let step = CLOCK_INTERVAL.min(self.config.log_backup.max_flush_interval.get());
        if pause <= step {
            return sleep(pause).await;
        }
        let on_pd = async {
            let mut first_reading = None;
            loop {
                if let Ok(now) = self.cluster.now().await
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

pub(super) fn backoff(pause: Duration, failures: u32) -> Duration {
    let doubled = pause.saturating_mul(2_u32.saturating_pow(failures));
    doubled.min(MAX_RETRY_PAUSE.max(pause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_double_the_pause_up_to_a_limit_and_never_shorten_it() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        assert_eq!(backoff(minutes(10), 1), minutes(20));
        assert_eq!(backoff(minutes(10), 3), minutes(80));
        assert_eq!(backoff(minutes(10), u32::MAX), MAX_RETRY_PAUSE);
        assert_eq!(backoff(minutes(1440), 2), minutes(1440));
    }
}
