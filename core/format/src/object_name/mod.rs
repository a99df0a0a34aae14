//! The names of all objects of a log backup archive, relative to its root, `/` separated.
//!
//! Source: tikv/tikv `components/backup-stream/src/{router, utils}.rs`, pingcap/tidb
//! `br/pkg/stream/{stream_metas.go, backupmetas/parser.go}`. Names carry facts that readers skip
//! by, so they are part of the format. Called by the observer's flush, restore and verify.

mod meta_name;

pub use meta_name::{
    FLAG_EMPTY, FLAG_NO_META_KV, Generation, META_SUFFIX, MetaName, ObjectNameError,
    UNDATED_PREFIXES,
};

use jiff::Timestamp;
use uuid::Uuid;

use crate::Ts;

/// Folder of everything that the observer writes.
pub const ROOT_DIR: &str = "v1/";
/// Folder of the `.meta` objects.
pub const META_DIR: &str = "v1/backupmeta/";
/// Folder of the `.ts` objects; the largest value is the archive's upper bound.
pub const CHECKPOINT_DIR: &str = "v1/global_checkpoint/";
/// Folder of the migrations that truncation with clean-up, compaction and BR's restore leave.
pub const MIGRATION_DIR: &str = "v1/migrations/";
/// Suffix of the objects in [`CHECKPOINT_DIR`].
pub const CHECKPOINT_SUFFIX: &str = ".ts";
/// Prefix of the checkpoints of a copy. Each has a new name, and the names sort by value.
pub const COPY_CHECKPOINT_PREFIX: &str = "v1/global_checkpoint/copy-";
/// Up to where BR's replication service has confirmed that a replicated bucket is complete: JSON with `last_checkpoint`.
pub const REPLICATION_STATE: &str = "crr-checkpoint/resume-state.json";
/// Suffix of merged data objects.
pub const LOG_SUFFIX: &str = ".log";
/// Cluster and start ts of the log, see [`crate::backup_meta`].
pub const BACKUP_META: &str = "backupmeta";
/// Marks the storage as used, see [`crate::lock`].
pub const BACKUP_LOCK: &str = "backup.lock";
/// What was known at the start of the log, see [`crate::start_probe`]; ours alone.
pub const START_PROBE: &str = "tikv-pitr/start.json";
/// RawKV data that a start of the log found beside its keys; there only if it did. Ours alone.
pub const RAW_KEYS: &str = "tikv-pitr/raw-keys.json";
/// Written twice and deleted, by a start of the log and wherever a server knows no conditional writes: the second write
/// shows whether the storage keeps writers apart. Ours alone.
pub const LOCK_PROBE: &str = "tikv-pitr/lock-probe.txt";
/// Folder of the snapshots in a log archive; each has one of its own, named after its moment.
pub const SNAPSHOTS_DIR: &str = "bases/";
/// Folder of the snapshots that refer to files of others, named like those in [`SNAPSHOTS_DIR`]. Versions that would delete such files
/// do not look here. Ours alone.
pub const REFERRING_SNAPSHOTS_DIR: &str = "tikv-pitr/bases/";
/// The files of a snapshot that refers to others, see [`crate::snapshot_files`]; relative to its folder, and written last.
pub const SNAPSHOT_FILES: &str = "files";
/// What the files of a snapshot show, see [`crate::file_digests`]; relative to its folder. Ours alone.
pub const FILE_DIGESTS: &str = "tikv-pitr/file-digests";
/// The summary of the files of a snapshot, which spares a restore from reading them; relative to its folder. Ours alone.
pub const SNAPSHOT_SUMMARY: &str = "tikv-pitr/restored-files";
/// Of which moment and which keys a snapshot is; relative to its folder. Ours alone.
pub const SNAPSHOT_HEAD: &str = "tikv-pitr/snapshot.json";
/// Which writer has last resumed the log of an engine without PD. Ours alone.
pub const EMBEDDED_WRITER: &str = "tikv-pitr/embedded-writer";
/// Metas that another cluster wrote and that were taken out of [`META_DIR`]. Ours alone.
pub const MOVED_OUT_DIR: &str = "tikv-pitr/moved-out/";
/// Copies of many metas in one object each, see [`crate::meta_index`]. Ours alone.
pub const META_INDEX_DIR: &str = "tikv-pitr/metas/";
/// Everything below this ts was truncated, see [`crate::truncate_safepoint`]. The spelling is
/// BR's.
pub const TRUNCATE_SAFEPOINT: &str = "v1_stream_trancate_safepoint.txt";
/// The spelling of BR's documentation; read, never written.
pub const TRUNCATE_SAFEPOINT_AS_DOCUMENTED: &str = "v1_stream_truncate_safepoint.txt";

/// Path of a merged object. Its folder is named after the UTC hour of the newest record in it,
/// its name begins with the oldest; `uuid` is a random v4.
pub fn log_path(store_id: u64, min_ts: Ts, max_ts: Ts, uuid: Uuid, is_meta: bool) -> String {
    let folder = log_folder(max_ts);
    let kind = if is_meta { "schema-meta/" } else { "" };
    let uuid = uuid.hyphenated();
    format!("{folder}{store_id}/{kind}{min_ts}-{uuid}{LOG_SUFFIX}")
}

/// Folder of the merged objects whose newest record is of the same UTC hour as `max_ts`. Later ones sort behind it.
pub fn log_folder(max_ts: Ts) -> String {
    // The physical part has 46 bits: no ts is later than the year 4199, which jiff can express.
    let time = i64::try_from(max_ts.physical_ms())
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or(Timestamp::MAX);
    format!("{ROOT_DIR}{}/", time.strftime("%Y%m%d/%H"))
}

/// Path of a file of the snapshot in `folder`. A name that begins with `/` is that of a file of another snapshot, from the root of the
/// storage on.
pub fn snapshot_file(folder: &str, name: &str) -> String {
    match name.strip_prefix('/') {
        Some(path) => path.to_owned(),
        None => format!("{folder}{name}"),
    }
}

/// Path of a checkpoint of a copy.
pub fn copy_checkpoint_path(checkpoint: Ts) -> String {
    format!(
        "{COPY_CHECKPOINT_PREFIX}{:020}{CHECKPOINT_SUFFIX}",
        checkpoint.get()
    )
}

/// Path of the object in which the store's observer publishes the global checkpoint.
pub fn checkpoint_path(store_id: u64) -> String {
    format!("{CHECKPOINT_DIR}{store_id}{CHECKPOINT_SUFFIX}")
}

/// The ts of the oldest change in a log file, which its name begins with; `None` for other objects.
pub fn oldest_change(path: &str) -> Option<Ts> {
    let name = path.rsplit('/').next()?.strip_suffix(LOG_SUFFIX)?;
    name.split('-').next()?.parse().ok().map(Ts::new)
}

/// Returns the oldest record of a log file or a meta; zero if its name does not show it. A meta without records affects the proof
/// from its flush on.
#[doc(hidden)]
pub fn oldest_record(path: &str) -> Ts {
    match MetaName::parse(path) {
        Ok(name) if name.has_no_records() => name.flush_ts,
        Ok(name) => name.min_ts,
        Err(_) => oldest_change(path).unwrap_or_default(),
    }
}

/// Returns the last time that a restore reaches without reading a log file or a meta.
#[doc(hidden)]
pub fn unaffected_until(path: &str) -> Ts {
    let oldest = oldest_record(path);
    // A plan reads a meta from the start of its oldest transaction on.
    let first_read = match MetaName::parse(path) {
        Ok(name) if !name.min_begin_ts.is_zero() => name.min_begin_ts.min(oldest),
        _ => oldest,
    };
    first_read.prev()
}

/// Returns the time and the folder of the snapshot to which an object belongs.
#[doc(hidden)]
pub fn snapshot_folder(path: &str) -> Option<(Ts, &str)> {
    let dirs = [SNAPSHOTS_DIR, REFERRING_SNAPSHOTS_DIR];
    dirs.into_iter().find_map(|dir| {
        let (time, _) = path.strip_prefix(dir)?.split_once('/')?;
        Some((
            Ts::new(time.parse().ok()?),
            &path[..=dir.len() + time.len()],
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_of_a_merged_object_is_the_utc_hour_of_its_newest_record() {
        let uuid = Uuid::from_u128(0x595b39ff_8270_4882_8f5a_78e0ff01ed5a);
        let min_ts = Ts::new(470_630_701_673_742_338);
        let max_ts = Ts::new(0x0688_0421_7734_001D);
        assert_eq!(
            log_path(1, min_ts, max_ts, uuid, false),
            "v1/20261122/02/1/470630701673742338-595b39ff-8270-4882-8f5a-78e0ff01ed5a.log"
        );
        assert_eq!(
            log_path(12, Ts::new(7), max_ts, uuid, true),
            "v1/20261122/02/12/schema-meta/7-595b39ff-8270-4882-8f5a-78e0ff01ed5a.log"
        );
    }

    #[test]
    fn date_and_hour_change_with_the_last_millisecond_and_pad_with_zeros() {
        let path = |ms| log_path(1, Ts::ZERO, Ts::compose(ms, 0), Uuid::nil(), false);
        let day = |ms| path(ms)[3..14].to_owned();
        assert_eq!(day(0), "19700101/00");
        assert_eq!(day(3_600_000 - 1), "19700101/00");
        assert_eq!(day(3_600_000), "19700101/01");
        assert_eq!(day(951_868_799_999), "20000229/23");
        assert_eq!(day(951_868_800_000), "20000301/00");
        let last = log_path(1, Ts::ZERO, Ts::MAX, Uuid::nil(), false);
        assert_eq!(&last[3..14], "41991124/01");
    }

    #[test]
    fn the_checkpoint_object_is_named_after_its_store() {
        assert_eq!(checkpoint_path(17), "v1/global_checkpoint/17.ts");
    }
}
