//! Counts the commands of clients, in the series that a TiKV has for them.

use prometheus::{HistogramOpts, HistogramTimer, HistogramVec};

/// Count and duration of the commands of clients, by kind.
pub struct KvRequests(HistogramVec);

impl KvRequests {
    /// A fresh count, of no registry.
    pub fn new() -> prometheus::Result<Self> {
        let options = HistogramOpts::new(
            "tikv_grpc_msg_duration_seconds",
            "Duration of the commands of clients, by kind",
        );
        Ok(KvRequests(HistogramVec::new(options, &["type"])?))
    }

    /// Counts a command of this kind when the timer is dropped.
    pub fn begin(&self, kind: &str) -> HistogramTimer {
        self.0.with_label_values(&[kind]).start_timer()
    }

    /// What a registry takes.
    pub fn collector(&self) -> HistogramVec {
        self.0.clone()
    }
}
