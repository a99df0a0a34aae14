//! What PD keeps of a partition that is restored.

use std::collections::BTreeSet;

use pitr_format::Ts;
use pitr_format::digest::{RecordDigest, ScanDigest};
use pitr_restore_worker::Report;
use pitr_restore_worker::filter::Filtered;
use pitr_restore_worker::restore::RestoredPartition;
use serde::{Deserialize, Serialize};

use crate::proof::Method;

/// The value of `done/N`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Done {
    log_records: u64,
    superseded: u64,
    read: u64,
    out_of_window: u64,
    lock_or_rollback: u64,
    out_of_range: u64,
    unreferenced_value: u64,
    duplicates: u64,
    written: u64,
    /// Hex, as are the others.
    selected: String,
    taken: String,
    visible: String,
    /// `visible` with its cheaper forms. Absent if they are unknown, or if an older version restored it.
    visible_in_full: Option<String>,
    requests: u64,
    slices: u64,
    stored_bytes: u64,
    /// Bytes of records that were read.
    pub plain_bytes: u64,
    files: u64,
    file_bytes: u64,
    /// Bytes of keys and values that the target has.
    pub written_bytes: u64,
    recuts: u64,
    /// The paths of its JuiceFS volumes. Absent if the target could not be read, or if an older version restored it.
    pub volumes: Option<BTreeSet<String>>,
    /// The records that the whole log had when the partition was read. Absent if an older version restored it.
    pub planned_records: Option<u64>,
    /// How the target was compared. Older versions always read it back.
    #[serde(default = "read_back")]
    pub verified_by: Method,
}

fn read_back() -> Method {
    Method::ReadBack
}

impl Done {
    pub fn of(partition: &RestoredPartition, volumes: Option<BTreeSet<String>>) -> Self {
        let report = &partition.report;
        Done {
            log_records: partition.log_records,
            superseded: partition.superseded,
            read: report.read,
            out_of_window: report.filtered.out_of_window,
            lock_or_rollback: report.filtered.lock_or_rollback,
            out_of_range: report.filtered.out_of_range,
            unreferenced_value: report.filtered.unreferenced_value,
            duplicates: report.duplicates,
            written: report.written,
            selected: hex::encode(report.digest_in.to_bytes()),
            taken: hex::encode(report.digest_out.to_bytes()),
            visible: hex::encode(report.expected_scan.to_bytes()),
            visible_in_full: report.expected_scan.to_full_bytes().map(hex::encode),
            requests: report.requests,
            slices: report.slices,
            stored_bytes: report.stored_bytes,
            plain_bytes: report.plain_bytes,
            files: report.ssts,
            file_bytes: report.sst_bytes,
            written_bytes: report.written_bytes,
            recuts: report.recuts,
            volumes,
            planned_records: None,
            verified_by: read_back(),
        }
    }

    /// The partition with this number; `None` if a digest is damaged.
    pub fn partition(&self, partition: usize) -> Option<RestoredPartition> {
        let bytes = |text: &str| <[u8; 24]>::try_from(hex::decode(text).ok()?).ok();
        let visible = self.visible_in_full.as_ref().unwrap_or(&self.visible);
        Some(RestoredPartition {
            partition,
            ranges: Vec::new(),
            is_confirmed: false,
            log_records: self.log_records,
            superseded: self.superseded,
            report: Report {
                start: Ts::ZERO,
                restored: Ts::ZERO,
                read: self.read,
                filtered: Filtered {
                    out_of_window: self.out_of_window,
                    lock_or_rollback: self.lock_or_rollback,
                    out_of_range: self.out_of_range,
                    unreferenced_value: self.unreferenced_value,
                },
                duplicates: self.duplicates,
                written: self.written,
                digest_in: RecordDigest::from_bytes(&bytes(&self.selected)?),
                digest_out: RecordDigest::from_bytes(&bytes(&self.taken)?),
                expected_scan: ScanDigest::decode(&hex::decode(visible).ok()?)?,
                requests: self.requests,
                slices: self.slices,
                stored_bytes: self.stored_bytes,
                plain_bytes: self.plain_bytes,
                ssts: self.files,
                sst_bytes: self.file_bytes,
                written_bytes: self.written_bytes,
                recuts: self.recuts,
            },
            parts: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_volumes_differ_from_no_volumes() {
        let done = Done::of(&RestoredPartition::default(), Some(BTreeSet::new()));
        let mut json = serde_json::to_value(done).unwrap();
        assert_eq!(
            Done::deserialize(&json).unwrap().volumes,
            Some(BTreeSet::new())
        );
        json.as_object_mut().unwrap().remove("volumes");
        assert_eq!(Done::deserialize(&json).unwrap().volumes, None);
    }

    #[test]
    fn a_partition_of_an_older_version_has_only_its_sha256() {
        let mut partition = RestoredPartition::default();
        partition.report.expected_scan.add(b"key", b"value");
        let mut json = serde_json::to_value(Done::of(&partition, None)).unwrap();
        for field in ["visible_in_full", "verified_by"] {
            json.as_object_mut().unwrap().remove(field).unwrap();
        }
        let done = Done::deserialize(&json).unwrap();
        let read = done.partition(0).unwrap().report.expected_scan;
        assert_eq!((read, read.quick()), (partition.report.expected_scan, None));
        assert_eq!(done.verified_by, Method::ReadBack);
    }

    #[test]
    fn a_partition_is_the_same_after_a_restart() {
        let mut partition = RestoredPartition {
            partition: 7,
            log_records: 1,
            superseded: 2,
            report: Report {
                read: 3,
                written: 4,
                recuts: 5,
                ..Report::default()
            },
            ..RestoredPartition::default()
        };
        partition.report.expected_scan.add(b"key", b"value");
        let text = serde_json::to_string(&Done::of(&partition, None)).unwrap();
        let done: Done = serde_json::from_str(&text).unwrap();
        let read = done.partition(7).unwrap();
        assert_eq!(format!("{read:?}"), format!("{partition:?}"));
    }
}
