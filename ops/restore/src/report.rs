//! What is printed about a restore: the documents of `restore point` and `restore txn`.

use pitr_archive::coverage::Completeness;
use pitr_catalog::base::BaseReport;
use pitr_failure::Advice;
use pitr_notation::time;
use pitr_reader::tidb::DdlReport;
use pitr_reader::{CheckedState, LogState};
use pitr_restore_worker::filter::Filtered;
use pitr_tikv::cluster::raw_keys::RawKeys;
use schemars::JsonSchema;
use serde::Serialize;

use super::Restored;
use super::estimate::Estimate;
use super::proof::Method;
use super::workers::WorkerReport;

/// What would be restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PlanReport {
    /// The archive, without credentials.
    pub archive: String,
    /// Changes after this are restored.
    pub start: time::Shown,
    /// Changes up to this, inclusive, are restored.
    pub restored: time::Shown,
    /// Slices to read.
    pub slices: u64,
    /// Records in them.
    pub records: u64,
    /// Their bytes as stored.
    pub stored_bytes: u64,
    /// Their bytes without compression.
    pub plain_bytes: u64,
    /// Objects to read from.
    pub objects: u64,
    /// Read requests to them.
    pub requests: usize,
    /// Data from before the log's start would be missing.
    pub changes_only: bool,
    /// Whether the archive holds every change up to the restored time.
    pub completeness: Completeness,
    /// The snapshot with which the restore begins; absent if it begins with the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<BaseReport>,
    /// RawKV data of the source, which the archive does not hold; absent if `log start` found none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw_keys: Option<RawKeys>,
    /// What the restore takes; absent if it was not estimated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimate: Option<Estimate>,
    /// The DDL jobs of TiDB that affect the restore; absent without TiDB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tidb: Option<DdlReport>,
    /// What must be read before anything is restored.
    pub warnings: Vec<Advice>,
}

/// What was restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoreReport {
    /// The archive, without credentials.
    pub archive: String,
    /// The target.
    pub cluster_id: u64,
    /// Changes after this were restored.
    pub start: time::Shown,
    /// Changes up to this, inclusive, were restored.
    pub restored: time::Shown,
    /// Records read from the archive.
    pub records_read: u64,
    /// Records that were left out, by reason.
    pub filtered: FilteredReport,
    /// Records that came twice.
    pub duplicates: u64,
    /// Records that were left out because of newer versions.
    pub older_versions: u64,
    /// Records written to the target.
    pub records_written: u64,
    /// Their bytes.
    pub bytes_written: u64,
    /// SST files that the target took.
    pub files: u64,
    /// What each worker of the target restored; absent without workers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<WorkerReport>,
    /// Time of the restore.
    pub seconds: f64,
    /// For how long of this the last records were only read back.
    pub seconds_after_writing: f64,
    /// Bytes written per second, in 10^6.
    pub mb_per_second: f64,
    /// Digest over all records written.
    pub record_digest: String,
    /// Digest over what a reader of the target sees at the restored time.
    pub scan_digest: String,
    /// Keys that such a reader sees.
    pub keys: u64,
    /// Whether the target shows, then and now, what the archive holds, and that is proven to be exact.
    pub verified: bool,
    /// The weakest method by which a part was compared. With `checksum`, `scan_digest` is that of the archive.
    pub verified_by: Method,
    /// Whether the archive holds every change up to the restored time.
    pub completeness: Completeness,
    /// Data from before the log's start is missing.
    pub changes_only: bool,
    /// The snapshot with which the restore began; absent if it began with the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<BaseReport>,
    /// The DDL jobs of TiDB that affect the restore; absent without TiDB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tidb: Option<DdlReport>,
    /// What must be read before the target is used.
    pub warnings: Vec<Advice>,
    /// RawKV data of the source, which the archive does not hold; absent if `log start` found none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw_keys: Option<RawKeys>,
}

/// Records left out.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FilteredReport {
    /// All of them.
    pub total: u64,
    /// Committed before the start or after the restored time.
    pub out_of_window: u64,
    /// Locks and rollbacks hold no data.
    pub lock_or_rollback: u64,
    /// Keys outside of the ranges.
    pub out_of_range: u64,
    /// Values that no record to restore refers to.
    pub unreferenced_value: u64,
}

/// What was restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SnapshotRestored {
    /// The snapshot, without credentials.
    pub archive: String,
    /// Its moment.
    pub at: time::Shown,
    /// The target.
    pub cluster_id: u64,
    /// Records written to the target.
    pub records_written: u64,
    /// Their bytes.
    pub bytes_written: u64,
    /// Time of the restore.
    pub seconds: f64,
    /// Keys that a reader of the target sees.
    pub keys: u64,
    /// Digest over what it sees.
    pub scan_digest: String,
    /// Whether the target shows, then and now, what the snapshot holds.
    pub verified: bool,
    /// How that was compared. With `checksum`, `scan_digest` is that of the snapshot.
    pub verified_by: Method,
}

impl PlanReport {
    /// Describes the plan of a log.
    pub fn new(plan: &CheckedState, log: &LogState) -> Self {
        let slices = &plan.slices;
        PlanReport {
            archive: slices.uri.clone(),
            start: time::show(slices.start),
            restored: time::show(slices.restored),
            slices: slices.write.slices + slices.default.slices,
            records: slices.write.records + slices.default.records,
            stored_bytes: slices.write.stored_bytes + slices.default.stored_bytes,
            plain_bytes: slices.write.plain_bytes + slices.default.plain_bytes,
            objects: slices.reads.objects(),
            requests: slices.reads.len(),
            changes_only: log.changes_only,
            completeness: log.completeness.verdict(),
            base: plan.base.as_ref().map(BaseReport::of),
            raw_keys: log.raw_keys.clone(),
            estimate: None,
            tidb: plan.ddl().cloned(),
            warnings: plan.warnings().iter().map(Advice::from).collect(),
        }
    }
}

impl Restored {
    /// The document of `restore point`, if the target could be read.
    pub fn log_report(&self) -> Option<RestoreReport> {
        let (log, proof) = (self.plan.log.as_ref()?, self.proof.as_ref()?);
        let written = &self.written;
        let report = &written.report;
        Some(RestoreReport {
            archive: self.plan.slices.uri.clone(),
            cluster_id: self.cluster_id,
            start: time::show(report.start),
            restored: time::show(report.restored),
            workers: written.workers.clone(),
            records_read: report.read,
            filtered: FilteredReport::from(&report.filtered),
            duplicates: report.duplicates,
            older_versions: written.superseded,
            records_written: report.written,
            bytes_written: report.written_bytes,
            files: report.ssts,
            seconds: written.elapsed.as_secs_f64(),
            seconds_after_writing: written.elapsed_after_writing.as_secs_f64(),
            mb_per_second: time::mb_per_second(report.written_bytes, written.elapsed),
            record_digest: report.digest_out.to_string(),
            scan_digest: proof.then.to_string(),
            keys: proof.then.count(),
            verified: self.is_verified,
            verified_by: written.verified_by,
            completeness: log.completeness.verdict(),
            changes_only: log.changes_only,
            base: self.plan.base.as_ref().map(BaseReport::of),
            tidb: self.plan.ddl().cloned(),
            warnings: self.warnings.clone(),
            raw_keys: log.raw_keys.clone(),
        })
    }

    /// The document of `restore txn`, if the target could be read.
    pub fn snapshot_report(&self) -> Option<SnapshotRestored> {
        let proof = self.proof.as_ref()?;
        let written = &self.written;
        let report = &written.report;
        Some(SnapshotRestored {
            archive: self.plan.slices.uri.clone(),
            at: time::show(self.plan.restored),
            cluster_id: self.cluster_id,
            records_written: report.written,
            bytes_written: report.written_bytes,
            seconds: written.elapsed.as_secs_f64(),
            keys: proof.then.count(),
            scan_digest: proof.then.to_string(),
            verified: proof.holds(&report.expected_scan),
            verified_by: written.verified_by,
        })
    }
}

impl From<&Filtered> for FilteredReport {
    fn from(filtered: &Filtered) -> Self {
        FilteredReport {
            total: filtered.total(),
            out_of_window: filtered.out_of_window,
            lock_or_rollback: filtered.lock_or_rollback,
            out_of_range: filtered.out_of_range,
            unreferenced_value: filtered.unreferenced_value,
        }
    }
}
