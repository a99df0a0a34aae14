//! The registry behind `/metrics`: the observer's metrics (TiKV's names) and the few that belong
//! to the sidecar itself. Counters carry no `_total`, as in TiKV's log backup
//! (tikv/tikv `components/backup-stream/src/metrics.rs`).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use pitr_archive::sorted::SortedReport;
use pitr_authority::history::FORK_CODE;
use pitr_cluster::cdc::EndKind;
use pitr_cluster::tls::Security;
use pitr_coordinator::CoordinatorStatus;
use pitr_format::Ts;
use pitr_recovery_window::ArchiveFacts;
use pitr_recovery_window::last_runs::LastRun;
use pitr_tasks::log::status::GAP_CODE;
use pitr_tasks::status::sidecar_status::SidecarStatus;
use pitr_tikv::cluster::members::StoreStatus;
use prometheus::core::Collector as _;
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder};

use super::copy_metrics::CopyMetrics;
use super::health_metrics::HealthMetrics;
use super::import_metrics::ImportMetrics;
use super::registration::{counters, gauge, gauges, register};
use crate::stderr;

/// Handles of all metrics.
pub struct Metrics {
    registry: Registry,
    /// Those that the observer keeps, and task states, lag and errors.
    pub observer: pitr_observer::Metrics,
    /// Those of the second copy.
    pub copy: CopyMetrics,
    /// Locked so that a concurrent scrape misses no series.
    health: Mutex<HealthMetrics>,
    /// Those of the restore worker.
    pub import: ImportMetrics,
    flush_interval: IntGauge,
    /// The interval in the settings of the writers, in seconds. It applies until the pace of a task is known.
    configured_flush_interval: AtomicU64,
    /// Whether this process belongs to a cluster.
    has_cluster: AtomicBool,
    dropped_log_lines: Mutex<IntCounter>,
    metadata_events: IntCounterVec,
    tasks: IntGauge,
    ends: IntCounterVec,
    regions: IntGaugeVec,
    stream: IntGaugeVec,
    stores: IntGaugeVec,
    gc_margin: IntGaugeVec,
    imports: IntGauge,
    cluster: IntGaugeVec,
    temp_disk_free: IntGaugeVec,
    snapshot_failures: IntGaugeVec,
    upkeep_failures: IntGaugeVec,
    recoverable_from: IntGaugeVec,
    last_proof: IntGaugeVec,
    verification: IntGaugeVec,
    verification_time: IntGaugeVec,
    restore_time: IntGaugeVec,
    restore_time_limit: IntGauge,
    archive_bytes: IntGaugeVec,
    monthly_bytes: IntGaugeVec,
    monthly_requests: IntGaugeVec,
    sorted_log: IntCounter,
    archive_losses: IntGaugeVec,
    version_hazards: IntGaugeVec,
    plaintext_written: IntGaugeVec,
    coordinator: CoordinatorMetrics,
    certificate: Option<CertificateMetrics>,
}

/// Our certificate, looked at whenever somebody reads the metrics.
struct CertificateMetrics {
    security: Security,
    ends: IntGauge,
    reloads: IntGauge,
    unusable: IntGauge,
}

/// What only the process that coordinates has values for.
struct CoordinatorMetrics {
    leads: IntGauge,
    led: IntGaugeVec,
    gc_driven: IntGauge,
    gc_stuck: IntGauge,
}

impl Metrics {
    /// Declares and registers everything. `security`: whose certificate is shown, if there is one.
    pub fn new(security: Security) -> prometheus::Result<Self> {
        let registry = Registry::new();
        let gauge = |name, help| gauge(&registry, name, help);
        let gauges = |name, help, labels| gauges(&registry, name, help, labels);
        let counter = |name, help| register(&registry, IntCounter::new(name, help)?);

        let enabled = counter(
            "tikv_log_backup_enabled",
            "Incremented once when the process starts.",
        )?;
        enabled.inc();

        let metrics = Metrics {
            observer: pitr_observer::Metrics::new(&registry)?,
            copy: CopyMetrics::new(&registry)?,
            health: Mutex::new(HealthMetrics::new(&registry)?),
            import: ImportMetrics::new(&registry)?,
            coordinator: CoordinatorMetrics::new(&registry)?,
            certificate: match security.is_on() {
                true => Some(CertificateMetrics::new(security, &registry)?),
                false => None,
            },
            metadata_events: counters(
                &registry,
                "tikv_stream_metadata_event_count",
                "Task registry events by type.",
                &["type"],
            )?,
            ends: counters(
                &registry,
                "tikv_pitr_cdc_ends",
                "Ended subscriptions by cause.",
                &["kind"],
            )?,
            sorted_log: counter(
                "tikv_pitr_sorted_log_bytes",
                "Bytes of the log that this process has sorted.",
            )?,
            dropped_log_lines: Mutex::new(counter(
                "tikv_pitr_dropped_log_lines",
                "Log lines dropped because the reader of stderr was too slow.",
            )?),
            regions: gauges(
                "tikv_pitr_cdc_regions",
                "Subscribed regions by state.",
                &["task", "state"],
            )?,
            stream: gauges(
                "tikv_pitr_cdc_bytes",
                "Bytes buffered by the change stream.",
                &["task", "what"],
            )?,
            stores: gauges(
                "tikv_pitr_store_state",
                "1 for the current state of a task on each store.",
                &["store", "task", "state"],
            )?,
            gc_margin: gauges(
                "tikv_pitr_gc_margin_seconds",
                "Checkpoint of a task minus PD's GC safepoint; negative if history was lost.",
                &["task"],
            )?,
            cluster: gauges(
                "tikv_pitr_cluster",
                "1 for the cluster that this process is connected to.",
                &["cluster_id"],
            )?,
            // Without a value until the disk was looked at.
            temp_disk_free: gauges(
                "tikv_pitr_temp_disk_free_bytes",
                "Free bytes on the disk for temporary files.",
                &[],
            )?,
            snapshot_failures: gauges(
                "tikv_pitr_snapshot_failures",
                "Failed snapshot attempts since the last successful snapshot.",
                &["task"],
            )?,
            upkeep_failures: gauges(
                "tikv_pitr_upkeep_failures",
                "Consecutive failures of a background job on the archive of a task.",
                &["task", "work"],
            )?,
            recoverable_from: gauges(
                "tikv_pitr_recoverable_from_ts",
                "Earliest point in time to which the archive of a task can be restored.",
                &["task"],
            )?,
            last_proof: gauges(
                "tikv_pitr_last_proof_ts",
                "Time and outcome of the last check of the archive of a task.",
                &["task", "outcome"],
            )?,
            verification: gauges(
                "tikv_pitr_last_verification_ts",
                "Time and outcome of the last verification of the archive of a task.",
                &["task", "kind", "outcome"],
            )?,
            verification_time: gauges(
                "tikv_pitr_last_verification_milliseconds",
                "Duration of the last verification.",
                &["task", "kind"],
            )?,
            restore_time: gauges(
                "tikv_pitr_restore_seconds",
                "Estimated duration of a restore of a task to the latest point in time.",
                &["task"],
            )?,
            archive_bytes: gauges(
                "tikv_pitr_archive_bytes",
                "Size of the archive of a task, measured once a day.",
                &["task", "part"],
            )?,
            monthly_bytes: gauges(
                "tikv_pitr_archive_monthly_bytes",
                "Projected growth of the log of a task in 30 days, based on the last day.",
                &["task"],
            )?,
            monthly_requests: gauges(
                "tikv_pitr_archive_monthly_write_requests",
                "Projected write requests to the archive of a task in 30 days, based on the last day.",
                &["task"],
            )?,
            archive_losses: gauges(
                "tikv_pitr_archive_losses",
                "Missing or damaged parts of the archive of a task that are not needed to restore its latest state.",
                &["task"],
            )?,
            version_hazards: gauges(
                "tikv_pitr_version_hazards",
                "Limitations of the stores' versions by which a task can crash a store or write plaintext.",
                &["task"],
            )?,
            plaintext_written: gauges(
                "tikv_pitr_plaintext_written",
                "1 if plaintext was written to the encrypted archive of a task in the last day.",
                &["task"],
            )?,
            tasks: gauge(
                "tikv_pitr_tasks",
                "Registered tasks known to this process; 0 means that nothing is captured.",
            )?,
            imports: gauge(
                "tikv_pitr_foreign_imports",
                "Running imports and restores by other tools; their writes are not logged.",
            )?,
            flush_interval: gauge(
                "tikv_pitr_flush_interval_seconds",
                "Time between two flushes of a store.",
            )?,
            configured_flush_interval: AtomicU64::new(0),
            has_cluster: AtomicBool::new(true),
            restore_time_limit: gauge(
                "tikv_pitr_restore_time_limit_seconds",
                "Configured limit for the duration of a restore; 0 means no limit.",
            )?,
            registry,
        };

        for code in [GAP_CODE, FORK_CODE] {
            metrics.observer.fatal_errors.with_label_values(&[code]);
        }
        for kind in EndKind::ALL {
            metrics.ends.with_label_values(&[kind.as_str()]);
        }
        Ok(metrics)
    }

    /// Counts an event of the task registry: `task_add`, `task_remove`, `task_pause`,
    /// `task_resume` or `error`.
    pub fn count_task_event(&self, kind: &str) {
        self.metadata_events.with_label_values(&[kind]).inc();
    }

    /// A worker without a cluster must not raise the alert that a cluster has no task.
    pub fn hide_tasks(&self) {
        self.has_cluster.store(false, Relaxed);
        let _ = self.registry.unregister(Box::new(self.tasks.clone()));
    }

    /// Shows how many tasks there are, and their health.
    pub fn show_tasks(&self, process: &SidecarStatus, lag_limit: Duration) {
        self.tasks.set(process.tasks.len() as i64);
        let paces = process
            .tasks
            .values()
            .filter_map(|task| task.job_reports.flush_pace());
        let seconds = paces
            .map(|pace| pace.interval_seconds)
            .max()
            .unwrap_or_else(|| self.configured_flush_interval.load(Relaxed));
        self.flush_interval.set(seconds as i64);
        if self.has_cluster.load(Relaxed) {
            self.health.lock().show(process, lag_limit);
        }
    }

    /// Takes the longest interval in the settings of the writers.
    pub fn show_flush_interval(&self, interval: Duration) {
        self.configured_flush_interval
            .store(interval.as_secs(), Relaxed);
    }

    /// Shows how long a restore may take; zero: any time.
    pub fn show_restore_time_limit(&self, limit: Duration) {
        self.restore_time_limit.set(limit.as_secs() as i64);
    }

    /// Counts ended subscriptions of a kind.
    pub fn count_ends(&self, kind: &str, count: u64) {
        self.ends.with_label_values(&[kind]).inc_by(count);
    }

    /// Shows the regions of a task by state.
    pub fn show_regions(&self, task: &str, states: &[(&str, usize)]) {
        show(&self.regions, task, states);
    }

    /// Shows what the change stream of a task holds.
    pub fn show_stream(&self, task: &str, bytes: &[(&str, usize)]) {
        show(&self.stream, task, bytes);
    }

    /// Shows where these tasks stand on every store.
    pub fn show_stores<'a>(&self, stores: &[StoreStatus], tasks: impl Iterator<Item = &'a String>) {
        self.stores.reset();
        for task in tasks {
            for store in stores.iter().map(|store| store.task(task)) {
                let labels = [&store.store_id.to_string()[..], task, store.state.name()];
                self.stores.with_label_values(&labels).set(1);
            }
        }
    }

    /// Shows how far GC is behind a checkpoint.
    pub fn show_gc_margin(&self, task: &str, checkpoint: Ts, safe_point: Ts) {
        let ms = |ts: Ts| i64::try_from(ts.physical_ms()).unwrap_or(i64::MAX);
        // Half a second behind is behind: -1, not 0.
        let margin = (ms(checkpoint) - ms(safe_point)).div_euclid(1000);
        self.gc_margin.with_label_values(&[task]).set(margin);
    }

    /// Shows how many tools of others put data into the cluster now.
    pub fn show_imports(&self, count: usize) {
        self.imports.set(count as i64);
    }

    /// Shows the cluster of this process.
    pub fn show_cluster(&self, cluster_id: u64) {
        self.cluster.reset();
        let series = self.cluster.with_label_values(&[&cluster_id.to_string()]);
        series.set(1);
    }

    /// Shows how much room the disk for temporary files has.
    pub fn show_temp_disk(&self, free: u64) {
        let series = self.temp_disk_free.with_label_values::<&str>(&[]);
        series.set(i64::try_from(free).unwrap_or(i64::MAX));
    }

    /// Shows how often a snapshot that is due could not be taken.
    pub fn show_snapshot_failures(&self, task: &str, failures: u64) {
        let series = self.snapshot_failures.with_label_values(&[task]);
        series.set(failures as i64);
    }

    /// Removes that, because another process takes the snapshots.
    pub fn forget_snapshot_failures(&self, task: &str) {
        forget(&self.snapshot_failures, task);
    }

    /// Shows how often in a row `work` failed, until the result is dropped because another process does it.
    pub fn count_upkeep_failures(&self, task: &str, work: &str) -> UpkeepFailures {
        let labels = [task, work];
        self.upkeep_failures.with_label_values(&labels).set(0);
        UpkeepFailures {
            gauges: self.upkeep_failures.clone(),
            labels: labels.map(str::to_owned),
        }
    }

    /// Shows from when on an archive can be restored, and what its last check found, as it stands with the snapshots that
    /// were taken since.
    pub fn show_archive(&self, task: &str, facts: &ArchiveFacts) {
        let window = facts.window();
        if let Some(recoverable) = &facts.recoverable {
            let from = self.recoverable_from.with_label_values(&[task]);
            from.set(recoverable.from.tso as i64);
        }
        let lost = window.ended_losses() + facts.damaged_snapshots.len();
        self.archive_losses
            .with_label_values(&[task])
            .set(lost as i64);
        self.show_verifications(task, &facts.verifications);
        forget(&self.restore_time, task);
        if let Some(seconds) = facts.restore_seconds {
            let series = self.restore_time.with_label_values(&[task]);
            series.set(seconds as i64);
        }
        if let Some(cost) = &facts.cost {
            let stored = cost.stored_bytes;
            for (part, bytes) in [
                ("log", stored.log),
                ("snapshots", stored.snapshots),
                ("indexes", stored.indexes),
                ("long_term", stored.long_term),
            ] {
                let series = self.archive_bytes.with_label_values(&[task, part]);
                series.set(bytes as i64);
            }
            let bytes = self.monthly_bytes.with_label_values(&[task]);
            bytes.set(cost.monthly.log_bytes as i64);
            let requests = self.monthly_requests.with_label_values(&[task]);
            requests.set(cost.monthly.write_requests as i64);
        }
        forget(&self.last_proof, task);
        if let Some(proof) = &facts.last_proof {
            let outcome = window.outcome(proof);
            let series = self.last_proof.with_label_values(&[task, outcome]);
            series.set(proof.at.tso as i64);
        } else if window.has_lost_the_end() {
            // The alert needs a series, also where `gaps` never ran.
            let series = self.last_proof.with_label_values(&[task, "gaps"]);
            let end = facts.recoverable.as_ref().map_or(1, |window| window.to.tso);
            series.set(end as i64);
        }
    }

    /// Shows when a moment was last verified, and what was found.
    pub fn show_verifications(&self, task: &str, runs: &[LastRun]) {
        forget(&self.verification, task);
        for run in runs {
            let kind = run.kind.as_str();
            let labels = [task, kind, run.outcome.as_str()];
            let series = self.verification.with_label_values(&labels);
            series.set(run.at.tso as i64);
            let time = self.verification_time.with_label_values(&[task, kind]);
            time.set(run.milliseconds as i64);
        }
    }

    /// Counts a part of the log that was sorted.
    pub fn count_sorted(&self, part: &SortedReport) {
        self.sorted_log.inc_by(part.read_bytes);
    }

    /// Removes every series of a task that is gone.
    pub fn forget_task(&self, task: &str) {
        self.observer.forget_task(task);
        for gauges in [
            &self.regions,
            &self.stream,
            &self.gc_margin,
            &self.recoverable_from,
            &self.last_proof,
            &self.verification,
            &self.verification_time,
            &self.restore_time,
            &self.archive_bytes,
            &self.monthly_bytes,
            &self.monthly_requests,
            &self.archive_losses,
            &self.snapshot_failures,
            &self.upkeep_failures,
            &self.coordinator.led,
        ] {
            forget(gauges, task);
        }
    }

    /// The series of a task in `tikv_pitr_version_hazards`.
    pub fn version_hazards(&self, task: &str) -> TaskGauge {
        TaskGauge {
            gauges: self.version_hazards.clone(),
            task: task.to_owned(),
        }
    }

    /// The series of a task in `tikv_pitr_plaintext_written`.
    pub fn plaintext_written(&self, task: &str) -> TaskGauge {
        TaskGauge {
            gauges: self.plaintext_written.clone(),
            task: task.to_owned(),
        }
    }

    /// Shows the coordinator, as far as it is this process.
    pub fn show_coordinator(&self, status: &CoordinatorStatus) {
        self.coordinator.show(status);
    }

    /// Everything in Prometheus' text format.
    pub fn text(&self) -> prometheus::Result<String> {
        if let Some(certificate) = &self.certificate {
            certificate.look();
        }
        {
            let shown = self.dropped_log_lines.lock();
            shown.inc_by(stderr::dropped_lines().saturating_sub(shown.get()));
        }
        let _complete = self.health.lock();
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }
}

impl CoordinatorMetrics {
    fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name, help| gauge(registry, name, help);
        Ok(CoordinatorMetrics {
            leads: gauge(
                "tikv_pitr_coordinator_leads",
                "1 while this process coordinates the checkpoints.",
            )?,
            led: gauges(
                registry,
                "tikv_pitr_coordinator_checkpoint_ts",
                "Checkpoint of a task, from the process that coordinates it.",
                &["task"],
            )?,
            gc_driven: gauge(
                "tikv_pitr_gc_driver_safe_point_ts",
                "GC safepoint after the last GC round of this process; 0 if it does not drive GC.",
            )?,
            gc_stuck: gauge(
                "tikv_pitr_gc_driver_stuck",
                "1 if the last GC round of this process failed to advance the safepoint.",
            )?,
        })
    }

    fn show(&self, status: &CoordinatorStatus) {
        self.leads.set(i64::from(status.leads));
        let gc = status.gc.as_ref();
        self.gc_driven
            .set(gc.map_or(0, |round| round.safe_point as i64));
        let stuck = gc.is_some_and(|round| !round.trouble.is_empty());
        self.gc_stuck.set(i64::from(stuck));
        self.led.reset();
        for (task, progress) in &status.tasks {
            let series = self.led.with_label_values(&[task]);
            series.set(progress.global as i64);
        }
    }
}

impl CertificateMetrics {
    fn new(security: Security, registry: &Registry) -> prometheus::Result<Self> {
        Ok(CertificateMetrics {
            security,
            ends: gauge(
                registry,
                "tikv_pitr_certificate_expiry_timestamp_seconds",
                "Expiry time of the certificate of this process, in seconds since 1970.",
            )?,
            reloads: gauge(
                registry,
                "tikv_pitr_certificate_reloads",
                "Certificate reloads since the process started.",
            )?,
            unusable: gauge(
                registry,
                "tikv_pitr_certificate_files_unusable",
                "1 while the certificate files are unusable and the previous certificates remain in use.",
            )?,
        })
    }

    fn look(&self) {
        let Some(standing) = self.security.standing() else {
            return;
        };
        self.ends.set(standing.not_after);
        self.reloads.set(standing.reloads as i64);
        self.unusable.set(i64::from(standing.complaint.is_some()));
    }
}

/// A series that exists from its first value until it is dropped, so that a former coordinator reports nothing outdated.
pub struct TaskGauge {
    gauges: IntGaugeVec,
    task: String,
}

impl TaskGauge {
    /// Sets the value.
    pub fn set(&self, value: i64) {
        self.gauges.with_label_values(&[&self.task]).set(value);
    }
}

impl Drop for TaskGauge {
    fn drop(&mut self) {
        forget(&self.gauges, &self.task);
    }
}

/// See [`Metrics::count_upkeep_failures`].
pub struct UpkeepFailures {
    gauges: IntGaugeVec,
    labels: [String; 2],
}

impl UpkeepFailures {
    /// Counts a failure, or begins anew after a success.
    pub fn count<T, E>(&self, attempt: &Result<T, E>) {
        let series = self.gauges.with_label_values(&self.labels);
        match attempt {
            Ok(_) => series.set(0),
            Err(_) => series.inc(),
        }
    }
}

impl Drop for UpkeepFailures {
    fn drop(&mut self) {
        // It may be gone meanwhile.
        let _ = self.gauges.remove_label_values(&self.labels);
    }
}

/// Removes the series whose label `task` has this value.
fn forget(gauges: &IntGaugeVec, task: &str) {
    for family in gauges.collect() {
        for series in family.get_metric() {
            let labels: std::collections::HashMap<&str, &str> = series
                .get_label()
                .iter()
                .map(|label| (label.name(), label.value()))
                .collect();
            if labels.get("task") == Some(&task) {
                // It may be gone meanwhile.
                let _ = gauges.remove(&labels);
            }
        }
    }
}

fn show(gauges: &IntGaugeVec, task: &str, values: &[(&str, usize)]) {
    for (label, value) in values {
        gauges.with_label_values(&[task, label]).set(*value as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_is_gone_leaves_no_series_and_others_keep_theirs() {
        let metrics = Metrics::new(Security::default()).unwrap();
        for task in ["a", "ab"] {
            metrics.show_regions(task, &[("live", 3), ("lost", 0)]);
            metrics.show_stream(task, &[("queued", 7)]);
            metrics.show_gc_margin(task, Ts::compose(5_000, 0), Ts::compose(8_100, 0));
        }
        let before = metrics.text().unwrap();
        assert!(
            before.contains("tikv_pitr_gc_margin_seconds{task=\"a\"} -4"),
            "{before}"
        );
        metrics.forget_task("a");
        let after = metrics.text().unwrap();
        assert!(!after.contains("task=\"a\""), "{after}");
        assert_eq!(after.matches("task=\"ab\"").count(), 4);
    }
}
