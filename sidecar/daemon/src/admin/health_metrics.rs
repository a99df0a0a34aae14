//! The [health](pitr_tasks::status::health) of the tasks as metrics.

use std::time::Duration;

use pitr_notation::time::Shown;
use pitr_tasks::log::job_reports::JobStatus;
use pitr_tasks::status::health::{self, Cause, TaskFacts};
use pitr_tasks::status::sidecar_status::{SidecarStatus, TaskStatus};
use pitr_tikv::cluster::task_state::TaskState;
use prometheus::{IntGaugeVec, Registry};

use super::long_term_metrics::LongTermMetrics;
use super::registration::gauges;

/// Gauges that are replaced at each scrape.
pub(super) struct HealthMetrics {
    protected: IntGaugeVec,
    warning: IntGaugeVec,
    pinned: IntGaugeVec,
    archive_read: IntGaugeVec,
    confirmed: IntGaugeVec,
    difference: IntGaugeVec,
    job_overdue: IntGaugeVec,
    job_success: IntGaugeVec,
    job_failure: IntGaugeVec,
    long_term: LongTermMetrics,
}

impl HealthMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        Ok(HealthMetrics {
            protected: gauges(
                registry,
                "tikv_pitr_protected",
                "1 if new writes will be restorable, with the most important finding about the task.",
                &["task", "cause"],
            )?,
            warning: gauges(
                registry,
                "tikv_pitr_warning",
                "1 for each finding about a task that needs attention, but does not end the protection.",
                &["task", "cause"],
            )?,
            pinned: gauges(
                registry,
                "tikv_pitr_pinned_bytes",
                "Size of the data that pins retain outside the retention period, with the earliest pin.",
                &["task", "pin"],
            )?,
            archive_read: gauges(
                registry,
                "tikv_pitr_archive_read_ts",
                "When this process last read the archive of a task; 0 if it has not.",
                &["task"],
            )?,
            confirmed: gauges(
                registry,
                "tikv_pitr_last_confirmed_ts",
                "Last point in time at which the cluster confirmed the log of a task; 0 if it never has.",
                &["task"],
            )?,
            difference: gauges(
                registry,
                "tikv_pitr_log_difference",
                "1 while the log of a task contains times at which it differs from the cluster, with the newest difference.",
                &["task", "difference"],
            )?,
            job_overdue: gauges(
                registry,
                "tikv_pitr_upkeep_overdue",
                "1 if a background job keeps failing or hangs, with the cause.",
                &["task", "work", "store", "cause"],
            )?,
            job_success: gauges(
                registry,
                "tikv_pitr_upkeep_last_success_ts",
                "When a background job last succeeded; 0 if it never has.",
                &["task", "work", "store"],
            )?,
            job_failure: gauges(
                registry,
                "tikv_pitr_upkeep_last_failure_ts",
                "When a background job last failed; 0 if it never has.",
                &["task", "work", "store"],
            )?,
            long_term: LongTermMetrics::new(registry)?,
        })
    }

    pub fn show(&self, process: &SidecarStatus, lag_limit: Duration) {
        for gauges in [
            &self.protected,
            &self.warning,
            &self.pinned,
            &self.archive_read,
            &self.confirmed,
            &self.difference,
            &self.job_overdue,
            &self.job_success,
            &self.job_failure,
        ] {
            gauges.reset();
        }
        self.long_term.show(process);

        if process.tasks.is_empty() {
            let cause = if process.waiting_for.is_empty() {
                "no_task"
            } else {
                "unknown"
            };
            self.protected.with_label_values(&["", cause]).set(0);
        }
        // As in `status`, a task that has reached its end time counts only if there is no other.
        let is_open = |task: &TaskStatus| task.state != TaskState::Finished;
        let has_open_task = process.tasks.values().any(is_open);
        for task in process.tasks.values() {
            if is_open(task) || !has_open_task {
                self.show_protection(process, task, lag_limit);
            }
            self.show_archive(task);
            for job in &task.job_reports.jobs {
                // Each sidecar exports its own, or the series would grow with the square of the number of stores.
                if job.store_id.is_none() || job.store_id == process.store_id {
                    self.show_job(&task.name, job);
                }
            }
        }
    }

    fn show_protection(&self, process: &SidecarStatus, task: &TaskStatus, lag_limit: Duration) {
        let facts = TaskFacts::of_process(process, task);
        let causes = health::assess(&facts, lag_limit);
        for warning in causes.iter().filter(|cause| cause.is_warning()) {
            let labels = [task.name.as_str(), warning.name()];
            self.warning.with_label_values(&labels).set(1);
        }
        let mut cause = causes.first().map_or("none", Cause::name);
        let mut is_protected = causes.iter().all(Cause::is_warning);

        // Without PD the facts are outdated, and `/healthz` fails.
        if is_protected && !process.waiting_for.is_empty() {
            cause = "unknown";
            is_protected = false;
        }
        self.protected
            .with_label_values(&[task.name.as_str(), cause])
            .set(is_protected.into());
    }

    fn show_archive(&self, task: &TaskStatus) {
        let name = task.name.as_str();
        let (pin, bytes) = task
            .pinned
            .as_ref()
            .map_or(("", 0), |data| (&data.pin, data.bytes));
        self.pinned
            .with_label_values(&[name, pin])
            .set(bytes as i64);

        self.archive_read
            .with_label_values(&[name])
            .set(tso(task.archive_read_at.as_ref()));
        self.confirmed
            .with_label_values(&[name])
            .set(tso(task.archive.confirmed_at.as_ref()));

        let difference = task.archive.difference.as_deref();
        self.difference
            .with_label_values(&[name, difference.unwrap_or_default()])
            .set(difference.is_some().into());
    }

    fn show_job(&self, task: &str, job: &JobStatus) {
        let store = job.store_id.map_or(String::new(), |id| id.to_string());
        let (work, store) = (job.name.as_str(), store.as_str());
        let cause = match job.current_failure() {
            _ if !job.overdue => "none",
            Some(failure) => failure.code.as_str(),
            None => "hanging",
        };

        self.job_overdue
            .with_label_values(&[task, work, store, cause])
            .set(job.overdue.into());
        self.job_success
            .with_label_values(&[task, work, store])
            .set(tso(job.last_success.as_ref()));
        self.job_failure
            .with_label_values(&[task, work, store])
            .set(tso(job.last_failure.as_ref().map(|failure| &failure.at)));
    }
}

fn tso(at: Option<&Shown>) -> i64 {
    at.map_or(0, |at| at.tso as i64)
}
