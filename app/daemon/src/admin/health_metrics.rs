//! The [health](pitr_operations::status::health) of the tasks as metrics.

use std::time::Duration;

use pitr_operations::status::health::{self, Cause, TaskFacts};
use pitr_operations::status::sidecar_status::SidecarStatus;
use prometheus::{IntGaugeVec, Registry};

use super::registration::gauges;

/// Gauges that are replaced at each scrape.
pub(super) struct HealthMetrics {
    protected: IntGaugeVec,
    pinned: IntGaugeVec,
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
            pinned: gauges(
                registry,
                "tikv_pitr_pinned_bytes",
                "Size of the data that pins retain outside the retention period, with the earliest pin.",
                &["task", "pin"],
            )?,
        })
    }

    pub fn show(&self, process: &SidecarStatus, lag_limit: Duration) {
        self.protected.reset();
        self.pinned.reset();
        for task in process.tasks.values() {
            let facts = TaskFacts::of_process(process, task);
            let causes = health::assess(&facts, lag_limit);
            let labels = [
                task.name.as_str(),
                causes.first().map_or("none", Cause::name),
            ];
            self.protected
                .with_label_values(&labels)
                .set(causes.iter().all(Cause::is_warning).into());
            let (pin, bytes) = task
                .pinned
                .as_ref()
                .map_or(("", 0), |data| (&data.pin, data.bytes));
            self.pinned
                .with_label_values(&[task.name.as_str(), pin])
                .set(bytes as i64);
        }
    }
}
