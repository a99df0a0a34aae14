//! The table of all objects that an archive stores. It names them in listings, and generates the page `docs/layout.md`.

use std::sync::LazyLock;

use glob::Pattern;

use self::Handling::{No, Own, Partly, Yes};

// The names of the types that `inspect` reads.
pub(crate) const META: &str = "meta";
pub(crate) const CHECKPOINT: &str = "checkpoint";
pub(crate) const SCHEMA_LOG: &str = "schema-log";
pub(crate) const LOG: &str = "log";
pub(crate) const BACKUP_META: &str = "backup-meta";
pub(crate) const LOCK: &str = "lock";
pub(crate) const TRUNCATE_SAFEPOINT: &str = "truncate-safepoint";
pub(crate) const START: &str = "start";
pub(crate) const RAW_KEYS: &str = "raw-keys";
pub(crate) const PROBE: &str = "probe";

/// A type of stored object.
#[derive(Debug)]
pub struct ObjectType {
    /// Its paths; `*` stands for any text.
    pub pattern: &'static str,
    /// Its name in listings.
    pub name: &'static str,
    /// What `archive copy` does with it.
    pub copied: Handling,
    /// What `archive repair` does with it.
    pub repaired: Handling,
    /// What it contains.
    pub content: &'static str,
}

/// Whether a copy or a repair transfers an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// It is transferred unchanged.
    Yes,
    /// The destination writes its own.
    Own,
    /// It is transferred if the destination needs it.
    Partly,
    /// It is not.
    No,
}

macro_rules! objects {
    ($($pattern:literal, $name:expr, $copied:ident, $repaired:ident, $content:literal;)*) => {
        &[$(ObjectType { pattern: $pattern, name: $name, copied: $copied, repaired: $repaired, content: $content }),*]
    };
}

/// The first row that matches a path applies.
pub const OBJECTS: &[ObjectType] = objects! {
    "v1/backupmeta/*.meta", META, Yes, Yes, "The log files of one flush, with their checksums";
    "v1/global_checkpoint/*.ts", CHECKPOINT, Own, Own, "How far the log is complete";
    "v1/global_checkpoint/*.twin", "checkpoint-twin", Own, No, "The second object of the checkpoint of a copy";
    "v1/migrations/*", "migration", Partly, No, "What another tool or a restore did to the log";
    "v1/*/schema-meta/*.log", SCHEMA_LOG, Yes, Yes, "Changes of TiDB's schema";
    "v1/*.log", LOG, Yes, Yes, "Changes of one store";
    "v1/*", "br-object", Partly, No, "Compacted tables, ingested files and locks of BR";
    "backupmeta", BACKUP_META, Yes, Yes, "The cluster and the start of the log";
    "backup.lock", LOCK, Yes, No, "Marks the storage as taken";
    "truncating.lock*", "truncation-lock", Own, No, "Exists while a truncation runs";
    "v1_stream_tr*ncate_safepoint.txt", TRUNCATE_SAFEPOINT, Own, Own, "Where the log begins after a truncation";
    "crr-checkpoint/*", "replication-state", No, No, "How far BR has replicated the bucket";
    "tikv-pitr/moved-out/*", "moved-out", No, No, "What a take-over has removed from the history";
    "tikv-pitr/states/index/*", "state-index", Own, Own, "The long-term states and their policy";
    "*/tikv-pitr/state.json", "state-record", Own, Own, "The entry of a long-term state, for a lost index";
    "*tikv-pitr/snapshot.json", "snapshot-head", Yes, Yes, "The time and the keys of a snapshot";
    "*tikv-pitr/file-digests", "snapshot-digests", Yes, No, "The digests of the values in each file of a snapshot";
    "*tikv-pitr/restored-files*", "snapshot-summary", Yes, No, "What a restore expects of each file of a snapshot";
    "*tikv-pitr/snapshot-answers/*", "snapshot-progress", No, No, "The finished ranges of a running snapshot";
    "*/backup.lock", "snapshot-lock", Yes, No, "Marks the folder of a snapshot as taken";
    "*/backupmeta", "snapshot-list", Yes, Yes, "The files of a snapshot or a long-term state";
    "tikv-pitr/bases/*/files", "snapshot-list", Yes, Yes, "The files of a snapshot that shares some with older ones";
    "*.sst", "snapshot-file", Yes, Yes, "Data of a snapshot or a long-term state";
    "tikv-pitr/catalog*", "catalog", Own, Own, "Everything besides the log that decides what can be restored";
    "tikv-pitr/forks/*", "fork", Own, No, "Where the source of a copy has left its history";
    "tikv-pitr/claim/*", "claim", Own, No, "Which cluster may write the log";
    "tikv-pitr/embedded-writer", "embedded-writer", No, No, "Which embedding engine writes the log";
    "tikv-pitr/keys/*", "key-ring", Yes, Yes, "The wrapped data keys";
    "tikv-pitr/seals/*", "seal", Yes, Yes, "The proof of a log that TiKV writes";
    "tikv-pitr/holds/format=2.json", "marker", Own, No, "Reveals a lost catalog, and keeps programs of format 1 from deleting";
    "tikv-pitr/holds/*", "superseded", No, No, "A pin or a guard of format 1, until the migration";
    "tikv-pitr/ingested/*", "superseded", No, No, "An import note of format 1, until the migration";
    "tikv-pitr/findings/*", "superseded", No, No, "The findings of a copy of format 1, until the migration";
    "tikv-pitr/last-*.json", "superseded", No, No, "The result of a check of format 1, until the migration";
    "tikv-pitr/metas/*", "meta-index", No, No, "Many metas in one object";
    "tikv-pitr/sorted/*", "sorted-log", No, No, "The log once more, ordered by key";
    "tikv-pitr/start.json", START, Yes, Own, "The key ranges of the log, and whether they were empty";
    "tikv-pitr/raw-keys.json", RAW_KEYS, Yes, No, "RawKV data that the start of the log found";
    "tikv-pitr/br-backups.json", "br-backups", No, No, "The last listing of the full backups of BR";
    "tikv-pitr/cost.json", "cost", No, No, "The last measurement of the archive's size";
    "tikv-pitr/pinned.json", "pinned", No, No, "What pins made the last truncation retain";
    "tikv-pitr/lock-probe.txt", PROBE, No, No, "Tests the conditional writes of the storage";
    "tikv-pitr/speed-test-*", "speed-test", No, No, "A temporary object of `speed-test`, or of a probe of the storage";
};

/// Returns the type of an object; `None` if it belongs to no archive.
pub fn find(path: &str) -> Option<&'static ObjectType> {
    #[expect(clippy::expect_used)]
    static PATTERNS: LazyLock<Vec<Pattern>> = LazyLock::new(|| {
        let patterns = OBJECTS.iter().map(|object| Pattern::new(object.pattern));
        patterns
            .collect::<Result<_, _>>()
            .expect("the table has only valid patterns")
    });
    OBJECTS.get(PATTERNS.iter().position(|pattern| pattern.matches(path))?)
}
