//! Reports a running task that can crash a store or that exposes data. Stores join and are upgraded at any time, so the checks of
//! the start are not enough. Neither job changes the task or its archive, so they need not check who owns the archive.

use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_jobs::Job;
use pitr_notation::time;
use pitr_tasks::log::plaintext::Monitor;
use pitr_tasks::preflight::hazards::{self, Hazard};

use super::JobRunner;
use super::host::TaskHost;
use crate::admin::metrics::TaskGauge;

const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The first check comes early, so that an adopted task is reported at once.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// How long plaintext raises the alert. `status` reports it until it is deleted, which may be never.
const PLAINTEXT_ALERT_PERIOD: Duration = Duration::from_secs(24 * 3600);

fn interval(runner: &JobRunner) -> Duration {
    runner
        .config
        .log_backup
        .flush_interval()
        .clamp(FIRST_PAUSE, MAX_INTERVAL)
}

/// Compares the stores with the table of TiKV versions.
pub(super) struct VersionCheck {
    pause: Duration,
    gauge: TaskGauge,
    logged: Vec<Hazard>,
}

impl VersionCheck {
    pub fn new(runner: &JobRunner, task: &Task) -> Self {
        VersionCheck {
            pause: FIRST_PAUSE,
            gauge: runner.reports.metrics.version_hazards(&task.name),
            logged: Vec::new(),
        }
    }
}

impl Job<TaskHost> for VersionCheck {
    const FAILURE: &'static str = "the versions of the stores were not checked";
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        MAX_INTERVAL
    }

    async fn run(&mut self, host: &TaskHost) -> Result<(), Failure> {
        let TaskHost { runner, task, .. } = host;
        self.pause = interval(runner);
        let found = hazards::of_task(&runner.cluster, task).await?;
        self.gauge.set(found.len() as i64);
        for hazard in found.iter().filter(|hazard| !self.logged.contains(hazard)) {
            tracing::warn!(
                task = task.name,
                reason = hazard.what,
                "the task is unsafe; `tikv-pitr status` shows what to do"
            );
        }
        self.logged = found;
        Ok(())
    }
}

/// Looks for plaintext in the new flushes of an encrypted archive.
pub(super) struct PlaintextCheck {
    pause: Duration,
    gauge: TaskGauge,
    monitor: Monitor,
    is_logged: bool,
}

impl PlaintextCheck {
    pub fn new(runner: &JobRunner, task: &Task) -> Self {
        PlaintextCheck {
            pause: FIRST_PAUSE,
            gauge: runner.reports.metrics.plaintext_written(&task.name),
            monitor: Monitor::default(),
            is_logged: false,
        }
    }
}

impl Job<TaskHost> for PlaintextCheck {
    const FAILURE: &'static str = "the log was not checked for plaintext";
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        MAX_INTERVAL
    }

    async fn run(&mut self, host: &TaskHost) -> Result<(), Failure> {
        let TaskHost { runner, task, .. } = host;
        self.pause = interval(runner);
        if self.monitor.is_unneeded() {
            return Ok(());
        }
        let storage = (runner.open_storage)(&task.info)?;
        let is_recent = match self.monitor.check(&runner.cluster, task, &storage).await? {
            Some(written) => {
                time::lag(runner.cluster.now().await?, written) < PLAINTEXT_ALERT_PERIOD
            }
            None => false,
        };
        self.gauge.set(is_recent.into());
        if is_recent && !self.is_logged {
            tracing::error!(
                task = task.name,
                "plaintext was written to the encrypted archive; `tikv-pitr status` shows where"
            );
        }
        self.is_logged = is_recent;
        Ok(())
    }
}
