//! What each TiKV version cannot do, and what harms it. `docs/tikv-versions.md` is generated from this table.

use super::span::Span::{self, Before, Between, Prerelease, Since};

/// A defect or a missing feature of some versions.
#[derive(Debug, PartialEq, Eq)]
pub struct Limitation {
    /// A stable identifier, for metrics and JSON.
    pub name: &'static str,
    versions: &'static [Span],
    /// What goes wrong, as a clause for messages.
    pub what: &'static str,
    /// What tikv-pitr does about it.
    pub handling: &'static str,
    /// The evidence, below `components` in tikv/tikv.
    pub source: &'static str,
}

impl Limitation {
    /// Returns whether a version, as a store reports it to PD, has the limitation.
    pub fn affects(&self, version: &str) -> bool {
        self.versions.iter().any(|span| span.contains(version))
    }

    /// The affected versions as text.
    pub fn versions(&self) -> String {
        let spans: Vec<_> = self.versions.iter().map(Span::to_string).collect();
        spans.join(", ")
    }
}

/// Older formats and answers were never examined.
pub static NO_LOG_BACKUP: Limitation = Limitation {
    name: "no_log_backup",
    versions: &[Before((6, 5, 0))],
    what: "TiKV's own log backup is not supported on this version",
    handling: "Refuses a new task (`PITR1110`).",
    source: "`backup-stream`; older versions were not examined",
};

/// The oldest version for sidecars.
pub static NO_CHANGE_STREAM: Limitation = Limitation {
    name: "no_change_stream",
    versions: &[Before((7, 5, 0))],
    what: "sidecars do not support this TiKV version",
    handling: "Refuses a new task, and a sidecar does not start (`PITR1110`).",
    source: "`cdc/src/service.rs` has the multiplexed stream from 7.3.0 on; versions before 7.5.0 were not examined",
};

/// Ordinary transactions can break assertions about tracked locks, and a stale lock breaks one in the initial scan.
pub static CAPTURE_ABORTS: Limitation = Limitation {
    name: "capture_aborts",
    versions: &[
        Between((7, 5, 0), (8, 5, 5)),
        Prerelease((9, 0, 0), "alpha"),
        Prerelease((9, 0, 0), "beta"),
    ],
    what: "this TiKV can abort while its changes are captured",
    handling: "Refuses a new task of sidecars (`PITR1107`), and reports a running one.",
    source: "`cdc/src/delegate.rs` and `seek_for_valid_write`; issues 18142, 18498, 19083 and 19404",
};

/// The task is accepted without an error.
pub static IGNORES_LOG_KEY: Limitation = Limitation {
    name: "ignores_log_key",
    versions: &[Before((8, 4, 0)), Prerelease((8, 4, 0), "alpha")],
    what: "TiKV's own log backup ignores the encryption key and writes plaintext",
    handling: "Refuses a new task with a key (`PITR1107`), and reports a running one.",
    source: "`backup-stream/src/router.rs` does not read `security_config`",
};

/// The KMS client owns a Tokio runtime, which panics if asynchronous code drops it. Every write and flush holds a reference to
/// it and may be the last holder, so no order of requests makes unloading the task safe.
pub static KMS_ABORTS: Limitation = Limitation {
    name: "kms_aborts",
    versions: &[Since((8, 4, 0))],
    what: "with a KMS key, TiKV's own log backup can abort the store when the task is paused or stopped, or when its storage cannot be opened",
    handling: "Refuses a new task with a KMS key (`PITR1107`). Reports a running one, and [does not pause or stop it](guides/encryption.md#move-a-task-off-tikvs-kms-client).",
    source: "`KmsBackend` in `encryption/src/master_key/kms.rs`; `register_task` and `unregister_task` in `backup-stream/src/router.rs`",
};

/// `br restore point` writes such rows.
pub static OLD_COMMITS_ABORT: Limitation = Limitation {
    name: "old_commits_abort",
    versions: &[Before((8, 3, 0))],
    what: "a row with an old commit timestamp aborts a store whose changes are captured",
    handling: "Sidecars [pause during a restore by BR](guides/br.md).",
    source: "`cdc/src/delegate.rs` asserts that commits are above the resolved timestamp",
};

/// RocksDB's sequence number can go backwards.
pub static UNSAFE_INGEST: Limitation = Limitation {
    name: "unsafe_ingest",
    versions: &[
        Between((7, 5, 7), (7, 5, 7)),
        Between((8, 5, 3), (8, 5, 7)),
        Prerelease((9, 0, 0), "beta.2"),
    ],
    what: "ingesting a file can damage transactions that other clients write at the same time",
    handling: "`restore point --volume` [writes transactions](concepts/guarantees.md#versions-on-which-a-restore-can-damage-live-data), and refuses `--versions all` (`PITR1107`).",
    source: "`allow_write` in `sst_importer/src/import_file.rs`; issue 19891",
};

/// The store keeps a downloaded file as it is.
pub static NO_DOWNLOAD_REWRITE: Limitation = Limitation {
    name: "no_download_rewrite",
    versions: &[Before((7, 5, 7)), Between((7, 6, 0), (8, 5, 1))],
    what: "a store cannot be asked to rewrite a file that it downloads",
    handling: "Checks the end of every snapshot file before a store fetches it. [`--staging`](concepts/restores.md#staging) restores the same data, without bloom filters.",
    source: "`sst_importer/src/sst_importer.rs` lacks `ignore_after_timestamp`",
};

/// The stores stand for the version of PD.
pub static LABEL_STOPS_REPAIR: Limitation = Limitation {
    name: "label_stops_repair",
    versions: &[Before((6, 5, 3))],
    what: "PD does not replace lost replicas of regions whose scheduling is paused",
    handling: "A restore does not pause scheduling.",
    source: "`checker_controller.go` in tikv/pd",
};

/// The store signs with the temporary key alone, or uses its own identity instead of the role.
pub static IGNORES_S3_SESSION: Limitation = Limitation {
    name: "ignores_s3_session",
    versions: &[Before((7, 6, 0))],
    what: "TiKV ignores the `session-token` and the `role-arn` of a storage",
    handling: "Refuses a new task of TiKV's own log with either, and a snapshot with a token (`PITR1107`). A restore uploads what the stores cannot fetch.",
    source: "`cloud/aws/src/s3.rs`",
};

/// The store uses its own identity instead.
pub static IGNORES_AZURE_SAS: Limitation = Limitation {
    name: "ignores_azure_sas",
    versions: &[Before((7, 2, 0))],
    what: "TiKV ignores the SAS token of a storage",
    handling: "Refuses a new task of TiKV's own log with a token (`PITR1107`). A restore uploads what the stores cannot fetch.",
    source: "`cloud/azure/src/azblob.rs`",
};

/// The call is answered with `Unimplemented`.
pub static NO_FLUSH_NOW: Limitation = Limitation {
    name: "no_flush_now",
    versions: &[Before((8, 5, 6))],
    what: "TiKV's own log backup cannot be asked to flush",
    handling: "TiKV's own interval limits the [recovery point](concepts/recovery-point.md), and `check` prints the setting to change. Commands and a planned switch wait for the next regular flush.",
    source: "`backup-stream/src/service.rs` lacks `FlushNow`",
};

/// Readers recognize the form by the name, because an archive can contain both.
pub static DECIMAL_META_NAMES: Limitation = Limitation {
    name: "decimal_meta_names",
    versions: &[Before((8, 5, 3)), Prerelease((9, 0, 0), "beta.1")],
    what: "names of metas are decimal, and lack the flush time and the time range",
    handling: "Reads both forms. Planning a restore takes more requests.",
    source: "`backup-stream/src/router.rs`",
};

/// Such a meta sorts before all others.
pub static ZERO_FLUSH_TIME: Limitation = Limitation {
    name: "zero_flush_time",
    versions: &[
        Between((8, 5, 3), (8, 5, 4)),
        Prerelease((9, 0, 0), "beta.2"),
    ],
    what: "a meta is named with flush time 0 if PD is unavailable",
    handling: "Seals include such metas.",
    source: "`prepare_min_ts` in `backup-stream/src/endpoint.rs`; pull request 19268",
};

/// All rows.
pub static LIMITATIONS: [&Limitation; 14] = [
    &NO_LOG_BACKUP,
    &NO_CHANGE_STREAM,
    &CAPTURE_ABORTS,
    &IGNORES_LOG_KEY,
    &KMS_ABORTS,
    &OLD_COMMITS_ABORT,
    &UNSAFE_INGEST,
    &NO_DOWNLOAD_REWRITE,
    &LABEL_STOPS_REPAIR,
    &IGNORES_S3_SESSION,
    &IGNORES_AZURE_SAS,
    &NO_FLUSH_NOW,
    &DECIMAL_META_NAMES,
    &ZERO_FLUSH_TIME,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limitations_begin_and_end_at_the_tags_where_the_source_changes() {
        for (limitation, affected, unaffected) in [
            (
                &IGNORES_LOG_KEY,
                "6.5.12 7.5.7 8.1.2 8.3.0 8.4.0-alpha",
                "8.4.0 8.5.7",
            ),
            (
                &KMS_ABORTS,
                "8.4.0 v8.5.7 9.0.0-beta.2 10.0.0",
                "7.5.7 8.3.0",
            ),
            (
                &UNSAFE_INGEST,
                "7.5.7 8.5.3 8.5.7 9.0.0-beta.2.pre",
                "7.5.6 8.5.2 8.5.8 9.0.0-beta.1",
            ),
            (&NO_DOWNLOAD_REWRITE, "7.5.6 8.1.2 8.5.1", "7.5.7 8.5.2"),
            (&LABEL_STOPS_REPAIR, "6.5.2", "6.5.3 7.1.0"),
            (&IGNORES_S3_SESSION, "6.5.12 7.5.7", "7.6.0 8.1.2"),
            (&IGNORES_AZURE_SAS, "7.1.6", "7.2.0 7.5.0"),
            (&NO_FLUSH_NOW, "7.5.7 8.5.5", "8.5.6 9.0.0-beta.1"),
            (
                &DECIMAL_META_NAMES,
                "8.5.2 9.0.0-beta.1",
                "8.5.3 9.0.0-beta.2",
            ),
            (&ZERO_FLUSH_TIME, "8.5.3 8.5.4", "8.5.2 8.5.5"),
        ] {
            for version in affected.split(' ') {
                assert!(limitation.affects(version), "{} {version}", limitation.name);
            }
            for version in unaffected.split(' ') {
                assert!(
                    !limitation.affects(version),
                    "{} {version}",
                    limitation.name
                );
            }
        }
    }

    #[test]
    fn the_reference_page_matches_the_table() {
        const HEADER: &str = "| Name | Versions | Limitation | What tikv-pitr does | Source |\n|---|---|---|---|---|\n";
        let path = "../../docs/tikv-versions.md";
        let page = std::fs::read_to_string(path).unwrap();
        let rows = LIMITATIONS.map(|row| {
            let Limitation {
                name,
                what,
                handling,
                source,
                ..
            } = row;
            format!(
                "| `{name}` | {} | {what} | {handling} | {source} |\n",
                row.versions()
            )
        });
        let expected = [page.split(HEADER).next().unwrap(), HEADER, &rows.concat()].concat();
        if std::env::var_os("PITR_UPDATE_DOCS").is_some() {
            return std::fs::write(path, expected).unwrap();
        }
        assert_eq!(page, expected, "run with PITR_UPDATE_DOCS=1");
    }
}
