//! The table of all objects that an archive stores. It names them in listings, and generates the page `docs/layout.md`.

use self::Handling::{No, Own, Partly, Yes};

/// A type of stored object.
#[derive(Debug)]
pub struct ObjectType {
    /// Its paths; `*` stands for any text.
    pub pattern: &'static str,
    /// Its name in listings.
    pub name: &'static str,
    /// Its name in the listings of released versions.
    pub kind: Kind,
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
    ($($pattern:literal, $name:literal, $kind:ident, $copied:ident, $repaired:ident, $content:literal;)*) => {
        &[$(ObjectType { pattern: $pattern, name: $name, kind: Kind::$kind, copied: $copied, repaired: $repaired, content: $content }),*]
    };
}

/// The first row that matches a path applies.
pub const OBJECTS: &[ObjectType] = objects! {
    "v1/backupmeta/*.meta", "meta", Meta, Yes, Yes, "The log files of one flush, with their checksums";
    "v1/global_checkpoint/*.ts", "checkpoint", Checkpoint, Own, Own, "How far the log is complete";
    "v1/global_checkpoint/*.twin", "checkpoint-twin", Other, Own, No, "The second object of the checkpoint of a copy";
    "v1/migrations/*", "migration", Migration, Partly, No, "What another tool or a restore did to the log";
    "v1/*/schema-meta/*.log", "schema-log", SchemaLog, Yes, Yes, "Changes of TiDB's schema";
    "v1/*.log", "log", Log, Yes, Yes, "Changes of one store";
    "v1/*", "br-object", Other, Partly, No, "Compacted tables, ingested files and locks of BR";
    "backupmeta", "backup-meta", BackupMeta, Yes, Yes, "The cluster and the start of the log";
    "backup.lock", "lock", Lock, Yes, No, "Marks the storage as taken";
    "truncating.lock*", "truncation-lock", Other, Own, No, "Exists while a truncation runs";
    "v1_stream_tr*ncate_safepoint.txt", "truncate-safepoint", TruncateSafepoint, Own, Own, "Where the log begins after a truncation";
    "crr-checkpoint/*", "replication-state", Other, No, No, "How far BR has replicated the bucket";
    "tikv-pitr/moved-out/*", "moved-out", Other, No, No, "What a take-over has removed from the history";
    "tikv-pitr/states/index/*", "state-index", Other, Own, Own, "The long-term states and their policy";
    "*/tikv-pitr/state.json", "state-record", Other, Own, Own, "The entry of a long-term state, for a lost index";
    "*tikv-pitr/snapshot.json", "snapshot-head", Other, Yes, Yes, "The time and the keys of a snapshot";
    "*tikv-pitr/file-digests", "snapshot-digests", Other, Yes, No, "The digests of the values in each file of a snapshot";
    "*tikv-pitr/restored-files*", "snapshot-summary", Other, Yes, No, "What a restore expects of each file of a snapshot";
    "*tikv-pitr/snapshot-answers/*", "snapshot-progress", Other, No, No, "The finished ranges of a running snapshot";
    "*/backup.lock", "snapshot-lock", Other, Yes, No, "Marks the folder of a snapshot as taken";
    "*/backupmeta", "snapshot-list", Other, Yes, Yes, "The files of a snapshot or a long-term state";
    "tikv-pitr/bases/*/files", "snapshot-list", Other, Yes, Yes, "The files of a snapshot that shares some with older ones";
    "*.sst", "snapshot-file", Other, Yes, Yes, "Data of a snapshot or a long-term state";
    "tikv-pitr/catalog*", "catalog", Other, Own, Own, "Everything besides the log that decides what can be restored";
    "tikv-pitr/forks/*", "fork", Other, Own, No, "Where the source of a copy has left its history";
    "tikv-pitr/claim/*", "claim", Other, Own, No, "Which cluster may write the log";
    "tikv-pitr/embedded-writer", "embedded-writer", Other, No, No, "Which embedding engine writes the log";
    "tikv-pitr/keys/*", "key-ring", Other, Yes, Yes, "The wrapped data keys";
    "tikv-pitr/seals/*", "seal", Other, Yes, Yes, "The proof of a log that TiKV writes";
    "tikv-pitr/holds/format=2.json", "marker", Other, Own, No, "Reveals a lost catalog, and keeps programs of format 1 from deleting";
    "tikv-pitr/holds/*", "superseded", Other, No, No, "A pin or a guard of format 1, until the migration";
    "tikv-pitr/ingested/*", "superseded", Other, No, No, "An import note of format 1, until the migration";
    "tikv-pitr/findings/*", "superseded", Other, No, No, "The findings of a copy of format 1, until the migration";
    "tikv-pitr/metas/*", "meta-index", Other, No, No, "Many metas in one object";
    "tikv-pitr/sorted/*", "sorted-log", Other, No, No, "The log once more, ordered by key";
    "tikv-pitr/start.json", "start", Start, Yes, Own, "The key ranges of the log, and whether they were empty";
    "tikv-pitr/raw-keys.json", "raw-keys", Start, Yes, No, "RawKV data that the start of the log found";
    "tikv-pitr/last-*.json", "last-check", LastProof, No, No, "The result of the last check or verification";
    "tikv-pitr/br-backups.json", "br-backups", Other, No, No, "The last listing of the full backups of BR";
    "tikv-pitr/cost.json", "cost", Other, No, No, "The last measurement of the archive's size";
    "tikv-pitr/pinned.json", "pinned", Other, No, No, "What pins made the last truncation retain";
    "tikv-pitr/lock-probe.txt", "probe", Lock, No, No, "Tests the conditional writes of the storage";
    "tikv-pitr/speed-test-*", "speed-test", SpeedTest, No, No, "A temporary object of `speed-test`, or of a probe of the storage";
};

/// Returns the type of an object; `None` if it belongs to no archive.
pub fn find(path: &str) -> Option<&'static ObjectType> {
    OBJECTS.iter().find(|object| matches(object.pattern, path))
}

fn matches(pattern: &str, path: &str) -> bool {
    let Some((start, suffix)) = pattern.rsplit_once('*') else {
        return pattern == path;
    };
    let mut parts = start.split('*');
    let rest = parts
        .next()
        .and_then(|prefix| path.strip_prefix(prefix)?.strip_suffix(suffix));
    rest.and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

/// Kind of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "json", derive(serde::Serialize, schemars::JsonSchema))]
#[cfg_attr(feature = "json", serde(rename_all = "kebab-case"))]
pub enum Kind {
    /// The metadata of a flush.
    Meta,
    /// Records.
    Log,
    /// Records of TiDB's schema.
    SchemaLog,
    /// A global checkpoint.
    Checkpoint,
    /// `backupmeta`: whose log it is and where it begins.
    BackupMeta,
    /// `backup.lock`: the storage is taken.
    Lock,
    /// What the start of the task found in the ranges.
    Start,
    /// What the last check of the archive found.
    LastProof,
    /// Up to where the log was truncated.
    TruncateSafepoint,
    /// A migration of another tool.
    Migration,
    /// A temporary object of `speed-test`.
    SpeedTest,
    /// Any other object.
    Other,
}

impl Kind {
    /// The word in listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Meta => "meta",
            Kind::Log => "log",
            Kind::SchemaLog => "schema-log",
            Kind::Checkpoint => "checkpoint",
            Kind::BackupMeta => "backup-meta",
            Kind::Lock => "lock",
            Kind::Start => "start",
            Kind::LastProof => "last-proof",
            Kind::TruncateSafepoint => "truncate-safepoint",
            Kind::Migration => "migration",
            Kind::SpeedTest => "speed-test",
            Kind::Other => "other",
        }
    }
}
