//! The largest object of each kind that is read as a whole. A damaged or foreign object must not exhaust the memory of its reader.

use pitr_format::meta::MAX_METADATA_LEN;
use pitr_format::migration::MAX_MIGRATION_LEN;
use pitr_format::object_name::{self as names, LOG_SUFFIX, META_SUFFIX};

/// These have a few bytes, or a few lines.
const FIXED: u64 = 16 << 20;
/// These grow with the key ranges, snapshots or findings of an archive.
const LISTING: u64 = 1 << 30;
/// Data, and what grows with the files of a snapshot. The formats have lengths of 32 bits.
const DATA: u64 = 4 << 30;

/// The first row with a part of the path applies. Paths may begin with the folder of an archive or of a snapshot.
const BY_PART: [(&str, u64); 11] = [
    (names::CHECKPOINT_DIR, FIXED),
    (names::MIGRATION_DIR, MAX_MIGRATION_LEN as u64),
    (names::BACKUP_LOCK, FIXED),
    (pitr_format::lock::TRUNCATING, FIXED),
    ("ncate_safepoint.txt", FIXED),
    (names::REPLICATION_STATE, FIXED),
    (pitr_format::claim::CLAIM_DIR, FIXED),
    (names::FILE_DIGESTS, DATA),
    (names::SNAPSHOT_SUMMARY, DATA),
    (names::REFERRING_SNAPSHOTS_DIR, DATA),
    ("tikv-pitr/", LISTING),
];

/// These take precedence.
const BY_SUFFIX: [(&str, u64); 4] = [
    (META_SUFFIX, MAX_METADATA_LEN as u64),
    (LOG_SUFFIX, DATA),
    (".sst", DATA),
    (names::BACKUP_META, DATA),
];

/// Returns the most bytes that [`Storage::get`](crate::Storage::get) reads of an object; `None` if the name belongs to no archive.
pub fn size_limit(path: &str) -> Option<u64> {
    let by_suffix = BY_SUFFIX.iter().find(|(suffix, _)| path.ends_with(suffix));
    let row = by_suffix.or_else(|| BY_PART.iter().find(|(part, _)| path.contains(part)));
    let is_of_br = path.starts_with(names::ROOT_DIR) || path.starts_with("crr-checkpoint/");
    row.map(|(_, limit)| *limit).or(is_of_br.then_some(DATA))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_of_an_archive_does_not_change_the_limit() {
        for (path, limit) in [
            ("v1/global_checkpoint/1.ts", FIXED),
            ("v1/backupmeta/a.meta", 1 << 30),
            ("tikv-pitr/states/5/backupmeta", DATA),
            ("bases/5/tikv-pitr/restored-files-1", DATA),
            ("tikv-pitr/catalog/current", LISTING),
        ] {
            assert_eq!(size_limit(path), Some(limit), "{path}");
            assert_eq!(size_limit(&format!("prod/{path}")), Some(limit), "{path}");
        }
        assert_eq!(size_limit("chunks/0/0/1_0_4194304"), None);
    }
}
