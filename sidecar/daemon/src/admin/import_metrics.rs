//! The metrics of the restore worker, with the names, labels and buckets of TiKV (tikv/tikv `components/sst_importer/src/metrics.rs`).

use std::time::Instant;

use pitr_proto::errorpb;
use pitr_restore_worker::service::policy::Transfer;
use prometheus::{
    HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Registry, exponential_buckets,
};

use super::registration::{counters, gauges, register};

/// A series appears with its first request, so a process without a worker has none. Clones share the series.
#[derive(Clone)]
pub struct ImportMetrics {
    duration: HistogramVec,
    in_progress: IntGaugeVec,
    errors: IntCounterVec,
    downloaded: HistogramVec,
    applied: HistogramVec,
    ingested: HistogramVec,
}

impl ImportMetrics {
    /// Registers the metrics.
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        let histogram = |name: &str, help: &str, labels: &[&str], first_bucket| {
            let options =
                HistogramOpts::new(name, help).buckets(exponential_buckets(first_bucket, 2.0, 20)?);
            register(registry, HistogramVec::new(options, labels)?)
        };
        Ok(ImportMetrics {
            duration: histogram(
                "tikv_import_rpc_duration",
                "Duration of import requests in seconds.",
                &["request", "result"],
                0.01,
            )?,
            in_progress: gauges(
                registry,
                "tikv_import_rpc_count",
                "Running and waiting import requests.",
                &["type"],
            )?,
            errors: counters(
                registry,
                "tikv_import_error_counter",
                "Failed import requests.",
                &["type", "error"],
            )?,
            downloaded: histogram(
                "tikv_import_download_bytes",
                "Size of downloaded files and log slices.",
                &[],
                16.0,
            )?,
            applied: histogram(
                "tikv_import_apply_bytes",
                "Size of applied batches.",
                &[],
                16.0,
            )?,
            ingested: histogram(
                "tikv_import_ingest_bytes",
                "Size of the files of an ingest.",
                &[],
                1024.0,
            )?,
        })
    }

    /// Counts a request as in progress until the result is dropped.
    pub fn begin(&self, request: &'static str) -> ImportCall<'_> {
        self.in_progress.with_label_values(&[request]).inc();
        ImportCall {
            metrics: self,
            request,
            began: Instant::now(),
        }
    }

    /// Counts an error in a response.
    pub fn count_error(&self, request: &str, region_error: Option<&errorpb::Error>) {
        let kind = match region_error {
            Some(error) if error.not_leader.is_some() => "not_leader",
            Some(error) if error.store_not_match.is_some() => "store_not_match",
            Some(error) if error.region_not_found.is_some() => "region_not_found",
            Some(error) if error.key_not_in_region.is_some() => "key_not_in_range",
            Some(error) if error.epoch_not_match.is_some() => "epoch_not_match",
            Some(error) if error.server_is_busy.is_some() => "server_is_busy",
            Some(error) if error.stale_command.is_some() => "stale_command",
            _ => "unknown",
        };
        self.errors.with_label_values(&[request, kind]).inc();
    }

    /// Counts the bytes of a completed step.
    pub fn record(&self, transfer: Transfer, bytes: u64) {
        let histogram = match transfer {
            Transfer::Download => &self.downloaded,
            Transfer::Apply => &self.applied,
            Transfer::Ingest => &self.ingested,
            _ => return,
        };
        histogram
            .with_label_values::<&str>(&[])
            .observe(bytes as f64);
    }
}

/// A request in progress.
pub struct ImportCall<'a> {
    metrics: &'a ImportMetrics,
    request: &'static str,
    began: Instant,
}

impl ImportCall<'_> {
    /// Records the duration. As in TiKV, the result is that of the gRPC status.
    pub fn end(self, is_ok: bool) {
        let result = if is_ok { "ok" } else { "error" };
        self.metrics
            .duration
            .with_label_values(&[self.request, result])
            .observe(self.began.elapsed().as_secs_f64());
        if !is_ok {
            self.metrics
                .errors
                .with_label_values(&[self.request, "grpc"])
                .inc();
        }
    }
}

impl Drop for ImportCall<'_> {
    fn drop(&mut self) {
        self.metrics
            .in_progress
            .with_label_values(&[self.request])
            .dec();
    }
}
