//! The metrics of a second copy, for `serve` and for `archive copy --follow`.

use std::sync::Arc;

use parking_lot::Mutex;
use pitr_copy::CopyReport;
use pitr_failure::Failure;
use pitr_notation::time;
use pitr_tasks::status::copies::CopyRecord;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntGaugeVec, Opts, Registry};

/// The lag is computed when it is scraped, so it rises even if the copy hangs. Clones share the series.
#[derive(Clone)]
pub struct CopyMetrics {
    lag: IntGaugeVec,
    failures: IntGaugeVec,
    shown: Arc<Mutex<Option<Arc<Mutex<CopyRecord>>>>>,
}

impl CopyMetrics {
    /// Registers them without any series.
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauges = |name, help| IntGaugeVec::new(Opts::new(name, help), &["copy"]);
        let metrics = CopyMetrics {
            lag: gauges(
                "tikv_pitr_copy_lag_seconds",
                "Age of the newest point in time that the second copy can restore; without one, the time since copying began.",
            )?,
            failures: gauges(
                "tikv_pitr_copy_failures",
                "Consecutive passes of the second copy that failed or were incomplete.",
            )?,
            shown: Arc::default(),
        };
        registry.register(Box::new(metrics.clone()))?;
        Ok(metrics)
    }

    /// Shows a copy until the result is dropped.
    pub fn show(&self, record: CopyRecord) -> CopySeries {
        let record = Arc::new(Mutex::new(record));
        *self.shown.lock() = Some(record.clone());
        CopySeries {
            metrics: self.clone(),
            record,
        }
    }
}

impl Collector for CopyMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.lag
            .desc()
            .into_iter()
            .chain(self.failures.desc())
            .collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let shown = self.shown.lock();
        self.lag.reset();
        self.failures.reset();
        if let Some(record) = shown.as_ref().map(|record| record.lock()) {
            self.lag
                .with_label_values(&[&record.copy])
                .set(record.lag(time::local_now()).as_secs() as i64);
            self.failures
                .with_label_values(&[&record.copy])
                .set(record.failures.into());
        }
        self.lag
            .collect()
            .into_iter()
            .chain(self.failures.collect())
            .collect()
    }
}

/// The series of one copy.
pub struct CopySeries {
    metrics: CopyMetrics,
    record: Arc<Mutex<CopyRecord>>,
}

impl CopySeries {
    /// The current state.
    pub fn record(&self) -> CopyRecord {
        self.record.lock().clone()
    }

    /// Accounts for a pass, and logs its failure. Returns the new state.
    pub fn update(&self, pass: &Result<CopyReport, Failure>) -> CopyRecord {
        let mut record = self.record.lock();
        if let Ok(report) = pass {
            record.latest = report.latest().map(|latest| latest.get());
        }
        match pass
            .as_ref()
            .map_err(Clone::clone)
            .and_then(CopyReport::judge)
        {
            Ok(()) => (record.failures, record.problem) = (0, None),
            Err(failure) => {
                tracing::warn!(
                    copy = record.copy,
                    reason = failure.one_line(),
                    action = &*failure.action,
                    "the copy is not up to date"
                );
                (record.failures, record.problem) =
                    (record.failures.saturating_add(1), Some(failure.one_line()));
            }
        }
        record.clone()
    }
}

impl Drop for CopySeries {
    fn drop(&mut self) {
        // The thread of a cancelled job may end after its successor has begun.
        self.metrics
            .shown
            .lock()
            .take_if(|shown| Arc::ptr_eq(shown, &self.record));
    }
}
