//! The metrics of the long-term states. Only the process that runs the jobs of a task has series for it.

use pitr_tasks::status::sidecar_status::SidecarStatus;
use prometheus::{IntGaugeVec, Registry};

use super::registration::gauges;

/// Gauges that are replaced at each scrape.
pub(super) struct LongTermMetrics {
    states: IntGaugeVec,
    damaged: IntGaugeVec,
    bytes: IntGaugeVec,
    verified: IntGaugeVec,
}

impl LongTermMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        Ok(LongTermMetrics {
            states: gauges(
                registry,
                "tikv_pitr_long_term_states",
                "Number of long-term states.",
                &["task"],
            )?,
            damaged: gauges(
                registry,
                "tikv_pitr_long_term_damaged_states",
                "Number of long-term states that need a missing or damaged object.",
                &["task"],
            )?,
            bytes: gauges(
                registry,
                "tikv_pitr_long_term_bytes",
                "Size of the files of all long-term states, each counted once.",
                &["task"],
            )?,
            verified: gauges(
                registry,
                "tikv_pitr_long_term_verified_ts",
                "Time of the oldest verification of a long-term state.",
                &["task"],
            )?,
        })
    }

    pub fn show(&self, process: &SidecarStatus) {
        for gauges in [&self.states, &self.damaged, &self.bytes, &self.verified] {
            gauges.reset();
        }

        for task in process.tasks.values() {
            let Some(report) = &task.long_term.long_term else {
                continue;
            };
            let set = |gauges: &IntGaugeVec, value: u64| {
                gauges
                    .with_label_values(&[task.name.as_str()])
                    .set(value as i64);
            };
            set(&self.states, report.states.len() as u64);
            set(&self.damaged, task.long_term.damaged().count() as u64);
            set(&self.bytes, report.stored_bytes);
            if let Some(oldest) = report.states.iter().map(|state| state.verified.tso).min() {
                set(&self.verified, oldest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_catalog::states::{StateReport, StatesReport};
    use pitr_notation::time;
    use pitr_tasks::status::sidecar_status::TaskStatus;
    use pitr_tikv::cluster::task_state::TaskState;

    use super::*;

    #[test]
    fn the_series_show_the_oldest_verification_and_end_with_the_report() {
        let state = |verified: u64, damaged| StateReport {
            at: time::show(1.into()),
            kept_by: Vec::new(),
            bytes: 0,
            new_bytes: 0,
            verified: time::show(verified.into()),
            damaged,
            problem: None,
            notes: Vec::new(),
        };
        let mut task = TaskStatus::new("t", 1, TaskState::Running);
        task.long_term.long_term = Some(StatesReport {
            states: vec![state(9, false), state(7, true)],
            stored_bytes: 100,
            ..StatesReport::default()
        });
        let process = SidecarStatus {
            tasks: [("t".to_owned(), task)].into(),
            ..SidecarStatus::default()
        };

        let registry = Registry::new();
        let metrics = LongTermMetrics::new(&registry).unwrap();
        metrics.show(&process);
        let values = [
            &metrics.states,
            &metrics.damaged,
            &metrics.bytes,
            &metrics.verified,
        ]
        .map(|gauges| gauges.with_label_values(&["t"]).get());
        assert_eq!(values, [2, 1, 100, 7]);

        metrics.show(&SidecarStatus::default());
        assert!(registry.gather().is_empty());
    }
}
