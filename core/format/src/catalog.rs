//! The catalog of an archive: one record of everything besides the log that decides what can be restored.
//!
//! Some objects that it describes (`tikv-pitr/start.json`, the truncate safepoint, the lists of snapshots) are written too, because BR or
//! the recovery of a lost catalog needs them. By themselves, each of them means "nothing to worry about" when it is lost.
//!
//! ```text
//! tikv-pitr catalog 2\n  {"generation":3,"start":{…},"truncated_to":0,"snapshots":[…],"holds":[…],"gaps":[…],"damage":[…]}  SHA-256
//! ```
//!
//! A writer preserves the members that it does not know. A member that readers must understand is named in the list `requires`, and
//! a reader refuses a catalog with a name that it does not know.

mod damage;
#[doc(hidden)]
pub mod evidence;
mod findings;
mod first_form;
mod heads;
#[doc(hidden)]
pub mod promises;
#[doc(hidden)]
pub mod seal_sums;
mod unknown;
#[doc(hidden)]
pub mod upkeep;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

pub use self::damage::{DamagedObject, MAX_DAMAGED_OBJECTS, SEVERAL_OF_LOG};
pub use self::findings::KnownStates;
pub use self::heads::RecordedHead;
use self::unknown::Unknown;
use crate::finding::Finding;
use crate::ingested::Ingested;
use crate::key_ring::KeyRing;
use crate::seal::Seals;
use crate::start_probe::StartProbe;
use crate::{Ts, sealed};

/// Folder of the generations. Each is written once, on the condition that it does not exist.
pub const GENERATIONS_DIR: &str = "tikv-pitr/catalog/generations/";
/// A copy of the newest generation, which is found without a listing.
pub const CURRENT: &str = "tikv-pitr/catalog/current";
/// Folder of both.
pub const CATALOG_DIR: &str = "tikv-pitr/catalog/";
/// Shows that a catalog has existed. It lies among the pins of format 1, so that programs which know no catalog delete nothing.
pub const MARKER: &str = "tikv-pitr/holds/format=2.json";
/// The format of the archives that this version writes.
pub const FORMAT: u32 = 2;
/// Unlogged changes that are recorded at most.
const MAX_UNLOGGED_CHANGES: usize = 256;

const TWIN_SUFFIX: &str = ".twin";
const HEADER: &[u8] = b"tikv-pitr catalog 2\n";
const FIRST_HEADER: &[u8] = b"tikv-pitr catalog 1\n";

/// The form in which a catalog is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// That of [`FORMAT`].
    #[default]
    Current,
    /// That of format 1.
    First,
    /// The same, by a writer that dropped the findings.
    FirstWithoutFindings,
}

/// Why a catalog cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// It was changed or truncated.
    #[error("the catalog is damaged: {0}")]
    Damaged(String),
    /// It is intact, and has another form.
    #[error("a newer version of tikv-pitr wrote the catalog; use that version")]
    Newer,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// Rises by one with each change.
    pub generation: u64,
    /// How the log began.
    pub start: Option<LogStart>,
    /// The log before this was removed.
    #[serde(with = "TsNumber")]
    pub truncated_to: Ts,
    /// The snapshots in the archive, oldest first.
    pub snapshots: Vec<SnapshotEntry>,
    /// The points in time that users hold.
    pub holds: Vec<HoldEntry>,
    /// Keys that were written or removed past the log.
    #[serde(with = "notes")]
    pub gaps: Vec<Ingested>,
    /// Objects whose content was found to be wrong, or cannot be read.
    pub damage: Vec<DamagedObject>,
    /// Where the history ends, if the archive was [closed](crate::claim::Claim::closed). Later objects may be those of another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    closed_at: Option<u64>,
    /// What `log start --take-over` has removed.
    #[serde(default, skip_serializing_if = "MovedOut::is_empty")]
    pub moved_out: MovedOut,
    /// The proof of the log, where TiKV writes it.
    #[serde(default, skip_serializing_if = "Seals::is_empty")]
    pub seals: Seals,
    /// Changes of unknown keys that no log contains, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlogged: Vec<UnloggedChange>,
    /// The newest key ring, if the archive is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_ring: Option<KeyRing>,
    /// Set if `archive copy` writes the archive. Then no object is ever overwritten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyState>,
    /// The claim as its coordinator has last recorded it. It stands in for an object that is lost or damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<crate::claim::Claim>,
    /// By the digest of the snapshot's list, so that none applies to a later snapshot in the same folder.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    heads: BTreeMap<String, RecordedHead>,
    #[serde(default)]
    findings: Vec<Finding>,
    /// What the checks have proven.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "evidence::Evidence::is_empty")]
    pub evidence: evidence::Evidence,
    /// What `serve` has to retain and to copy.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "promises::Promises::is_empty")]
    pub promises: promises::Promises,
    /// Intervals after the first TSO and up to the second, in which all DDL jobs of TiDB were found to be entirely in the log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logged_ddl: Vec<(u64, u64)>,
    /// See [`KnownStates`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_term: Option<KnownStates>,
    /// The schedule of the jobs.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "upkeep::Upkeep::is_empty")]
    pub upkeep: upkeep::Upkeep,
    /// By the digest of the part.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    seal_sums: BTreeMap<String, seal_sums::SealSum>,
    /// See [`Form`].
    #[serde(skip)]
    pub form: Form,
    #[serde(skip)]
    unknown: Unknown,
}

/// What a copy knows about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyState {
    /// The URL of the archive that it was first copied from, without credentials.
    pub source: String,
    /// Times whose log could not be copied, after the first TSO and up to the second. A snapshot follows each.
    pub missed: Vec<(u64, u64)>,
    /// The folders of the source's snapshots that were copied. One that the retention of the copy has deleted is not copied again.
    pub snapshots: BTreeSet<String>,
}

/// A change that the coordinator has noticed, without knowing its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnloggedChange {
    /// What it was.
    pub kind: UnloggedKind,
    /// It was made after this.
    #[serde(with = "TsNumber")]
    pub from: Ts,
    /// It was noticed at this time.
    #[serde(with = "TsNumber")]
    pub to: Ts,
}

/// See [`UnloggedChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnloggedKind {
    /// `DeleteRange` or `UnsafeDestroyRange`.
    RangeDelete,
    /// SST files were ingested.
    Ingest,
    /// TiDB changed its schema, which may build an index or rewrite rows past the log.
    SchemaChange,
    /// The log differs from the cluster. The catalog stores this as a [`Finding`], with its keys.
    Difference,
}

/// What another cluster had written. It is recognized if it comes back from a copy of the archive, or if a listing had missed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedOut {
    /// The [names](crate::claim::short_name) of the claims that its metas carry.
    pub claims: BTreeSet<u64>,
    /// The folders of its snapshots.
    pub snapshots: BTreeSet<String>,
}

impl MovedOut {
    fn is_empty(&self) -> bool {
        self.claims.is_empty() && self.snapshots.is_empty()
    }
}

/// How a log began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStart {
    /// Its cluster.
    pub cluster_id: u64,
    /// Its start.
    #[serde(with = "TsNumber")]
    pub start_ts: Ts,
    /// Its key ranges, and whether they were empty; `None` if BR began the log.
    #[serde(with = "probe")]
    pub probe: Option<StartProbe>,
}

/// A snapshot in the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotEntry {
    /// Its point in time.
    #[serde(with = "TsNumber")]
    pub at: Ts,
    /// Its folder.
    pub folder: String,
    /// When the stores had read the last key. Writes that bypass transactions until then show in the snapshot, although they are later
    /// than `at`.
    #[serde(with = "TsNumber")]
    pub read_until: Ts,
    /// [`digest`] of the list of its files, which has no checksum in BR's layout; `None` until the list is known to be written.
    pub list_digest: Option<String>,
    /// Other folders in which some of its files lie.
    pub uses: Vec<String>,
}

/// A point in time that is held against retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldEntry {
    /// The name that its user chose.
    pub name: String,
    /// Everything from here on stays restorable.
    #[serde(with = "TsNumber")]
    pub at: Ts,
    /// When it was made.
    #[serde(with = "TsNumber")]
    pub made: Ts,
}

impl Catalog {
    /// The stored form.
    pub fn encode(&self) -> Bytes {
        let header = if self.is_outdated() {
            FIRST_HEADER
        } else {
            HEADER
        };
        if self.unknown.is_empty() {
            return sealed::seal(header, &serde_json::to_vec(self).unwrap_or_default());
        }

        let mut document = self.to_json();
        self.unknown.restore(&mut document);
        sealed::seal(header, document.to_string().as_bytes())
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        let damaged = |error: &dyn std::fmt::Display| CatalogError::Damaged(error.to_string());
        let is_first = bytes.starts_with(FIRST_HEADER);
        let header = if is_first { FIRST_HEADER } else { HEADER };
        let text = sealed::open(header, bytes).map_err(|error| match error {
            sealed::SealError::Damaged => damaged(&error),
            sealed::SealError::Unknown => CatalogError::Newer,
        })?;
        let document: Value = serde_json::from_slice(text).map_err(|error| damaged(&error))?;

        // No feature is defined yet, so every name is unknown.
        if document["requires"].get(0).is_some() {
            return Err(CatalogError::Newer);
        }

        let mut catalog = Catalog::deserialize(&document).map_err(|error| damaged(&error))?;
        catalog.unknown = Unknown::between(&document, &catalog.to_json());
        catalog.form = match document.get("findings") {
            _ if !is_first => Form::Current,
            Some(_) => Form::First,
            None => Form::FirstWithoutFindings,
        };
        if is_first {
            first_form::adopt(&mut catalog, &document).map_err(|error| damaged(&error))?;
        }
        Ok(catalog)
    }

    /// Returns whether the archive still has to be migrated.
    pub fn is_outdated(&self) -> bool {
        self.form != Form::Current
    }

    /// Switches to the current form, and drops the members that only the earlier one had.
    pub fn make_current(&mut self) {
        self.form = Form::Current;
        self.unknown = Unknown::default();
    }

    fn to_json(&self) -> Value {
        // Numbers and strings always have a JSON form.
        serde_json::to_value(self).unwrap_or_default()
    }

    /// Where the history ends, if the archive was closed.
    pub fn closed_at(&self) -> Option<Ts> {
        self.closed_at.map(Ts::new)
    }

    /// Ends the history at a point in time, unless it has an end already.
    pub fn close(&mut self, at: Ts) {
        self.closed_at.get_or_insert(at.get());
    }

    /// Adopts a key ring, unless a newer one is known.
    pub fn put_key_ring(&mut self, ring: &KeyRing) {
        if self
            .key_ring
            .as_ref()
            .is_none_or(|known| known.generation < ring.generation)
        {
            self.key_ring = Some(ring.clone());
        }
    }

    /// Whether a list of files in this folder is that of another cluster.
    pub fn is_foreign(&self, folder: &str) -> bool {
        self.moved_out.snapshots.contains(folder)
    }

    /// The entry of the snapshot in a folder.
    pub fn snapshot(&self, folder: &str) -> Option<&SnapshotEntry> {
        self.snapshots.iter().find(|entry| entry.folder == folder)
    }

    /// Adds a snapshot, or replaces the one in the same folder.
    pub fn put_snapshot(&mut self, entry: SnapshotEntry) {
        self.snapshots.retain(|other| other.folder != entry.folder);
        let position = self.snapshots.partition_point(|other| other.at <= entry.at);
        self.snapshots.insert(position, entry);
    }

    /// Adds a gap. One that is known already keeps its keys, and its end if it has one.
    pub fn put_gap(&mut self, note: &Ingested) {
        match self.gaps.iter_mut().find(|gap| gap.begin == note.begin) {
            Some(gap) => gap.end = gap.end.or(note.end),
            None => self.gaps.push(note.clone()),
        }
    }

    /// Adds an unlogged change. If there are too many, the two closest ones of a kind are joined.
    pub fn put_unlogged(&mut self, change: UnloggedChange) {
        if !self.unlogged.contains(&change) {
            self.unlogged.push(change);
        }
        if self.unlogged.len() <= MAX_UNLOGGED_CHANGES {
            return;
        }
        let changes = &self.unlogged;
        let pairs = (0..changes.len()).filter_map(|first| {
            let is_alike = |next: &usize| changes[*next].kind == changes[first].kind;
            Some((first, (first + 1..changes.len()).find(is_alike)?))
        });
        let span = |(first, next): &(usize, usize)| {
            changes[*next].to.get().abs_diff(changes[*first].from.get())
        };
        if let Some((first, next)) = pairs.min_by_key(span) {
            self.unlogged[next].from = self.unlogged[first].from.min(self.unlogged[next].from);
            self.unlogged.remove(first);
        }
    }
}

/// The SHA-256 of an object, in hex.
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// The path of a generation.
pub fn path(generation: u64) -> String {
    format!("{GENERATIONS_DIR}{generation:016}")
}

/// The path of the second object of a generation in a [copy](CopyState), which has no [`CURRENT`].
pub fn twin_path(generation: u64) -> String {
    format!("{}{TWIN_SUFFIX}", path(generation))
}

/// The generation at a path.
pub fn generation_of(path: &str) -> Option<u64> {
    let name = path.strip_prefix(GENERATIONS_DIR)?;
    name.strip_suffix(TWIN_SUFFIX).unwrap_or(name).parse().ok()
}

/// Stores a [`Ts`] as a number.
#[doc(hidden)]
pub struct TsNumber;

impl TsNumber {
    pub fn serialize<S: serde::Serializer>(ts: &Ts, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(ts.get())
    }

    pub fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Ts, D::Error> {
        u64::deserialize(deserializer).map(Ts::new)
    }
}

/// Stores a probe in the form of its own object.
mod probe {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

    use crate::start_probe::{Json, StartProbe};

    pub fn serialize<S: Serializer>(probe: &Option<StartProbe>, to: S) -> Result<S::Ok, S::Error> {
        probe.as_ref().map(Json::of).serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<StartProbe>, D::Error> {
        let probe = Option::<Json>::deserialize(from)?.map(Json::into_probe);
        probe.transpose().map_err(de::Error::custom)
    }
}

/// Stores notes in the form of their own objects.
mod notes {
    use serde::{Deserialize, Deserializer, Serializer, de};

    use crate::ingested::{Ingested, Json};

    pub fn serialize<S: Serializer>(notes: &[Ingested], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(notes.iter().map(Json::of))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Ingested>, D::Error> {
        let notes = Vec::<Json>::deserialize(from)?.into_iter();
        notes
            .map(|note| note.into_note().map_err(de::Error::custom))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{"generation":3,"start":{"cluster_id":7,"start_ts":10,"probe":{"task":"t","start_ts":10,"ranges":[{"start":"61","end":"ff"}],"empty":true}},"truncated_to":20,"snapshots":[{"at":20,"folder":"bases/20/","read_until":21,"list_digest":"ab","uses":[]}],"holds":[{"name":"audit","at":25,"made":26}],"gaps":[{"begin":30,"end":null,"ranges":[{"start":"62","end":"63"}],"restore":"r"}],"damage":[{"object":"bases/20/1.sst","what":"wrong","log_until":0}],"closed_at":40,"moved_out":{"claims":[9],"snapshots":["bases/50/"]},"seals":{"from":10,"until":40,"registration":5,"stores":[{"store":1,"counters":{"started":2,"files":3,"bytes":4,"errors":0},"is_down":false,"pending":[{"flush_ts":41,"listed":42,"bytes":9,"is_doubtful":false}]}],"parts":[{"created":30,"digest":"cd","metas":32,"min_ts":11,"max_ts":29,"listed":30}],"recent":[],"uncounted":[{"from":10,"to":12,"reason":"why"}],"losses":[{"store":1,"files":1,"bytes":7,"from":31,"to":33}]},"unlogged":[{"kind":"range_delete","from":34,"to":35}]}"#;

    #[test]
    fn the_first_form_is_read_and_keeps_its_header_until_it_is_made_current() {
        let stored = sealed::seal(b"tikv-pitr catalog 1\n", TEXT.as_bytes());
        let mut catalog = Catalog::decode(&stored).unwrap();
        assert_eq!(catalog.holds[0].at, Ts::new(25));
        assert_eq!(catalog.gaps[0].ranges, [("b".into(), "c".into())]);
        assert_eq!(catalog.closed_at(), Some(Ts::new(40)));
        assert!(catalog.is_foreign("bases/50/"));
        assert_eq!(catalog.form, Form::FirstWithoutFindings);

        let added = r#","findings":[]}"#;
        let extended = [&TEXT[..TEXT.len() - 1], added].concat();
        assert_eq!(
            catalog.encode(),
            sealed::seal(FIRST_HEADER, extended.as_bytes())
        );
        catalog.make_current();
        assert_eq!(catalog.encode(), sealed::seal(HEADER, extended.as_bytes()));
    }

    #[test]
    fn the_audits_and_the_retention_period_of_the_first_form_are_adopted_and_stay_until_the_migration()
     {
        let added = r#","findings":[],"audit":{"examined":30,"confirmed":10,"differed":30,"differed_again":30},
            "upkeep":{"cadence":{"retention_seconds":60},"log_read_at":21,"snapshots":{"bases/20/":{"began":22,"audited":0}},
            "keys":{"":{"restored":23,"snapshot":20,"compared":23}}}}"#;
        let text = [&TEXT[..TEXT.len() - 1], added].concat();
        let mut catalog = Catalog::decode(&sealed::seal(FIRST_HEADER, text.as_bytes())).unwrap();
        let has_audit =
            |catalog: &Catalog| String::from_utf8_lossy(&catalog.encode()).contains(r#""audit":{"#);
        assert!(has_audit(&catalog));

        catalog.make_current();
        assert!(!has_audit(&catalog));
        let migrated = Catalog::decode(&catalog.encode()).unwrap();
        let evidence = &migrated.evidence;
        assert_eq!(evidence.unconfirmed_since(), Some(Ts::new(30)));
        assert_eq!(evidence.confirmed(), Ts::new(10));
        assert_eq!(evidence.log_read_at, Ts::new(21));
        assert_eq!(evidence.snapshots["bases/20/"].began, Ts::new(22));
        assert_eq!(evidence.keys.oldest("", "").restored, Ts::new(23));
        assert_eq!(migrated.promises.retention_seconds, Some(60));
    }

    #[test]
    fn the_list_of_unlogged_changes_is_bounded_and_covers_all_of_them() {
        let mut catalog = Catalog::default();
        let times = || (0..300).map(|number| (Ts::new(10 * number), Ts::new(10 * number + 1)));
        for (from, to) in times() {
            let kind = UnloggedKind::Ingest;
            catalog.put_unlogged(UnloggedChange { kind, from, to });
        }
        assert_eq!(catalog.unlogged.len(), MAX_UNLOGGED_CHANGES);
        let is_covered = |(from, to)| {
            catalog
                .unlogged
                .iter()
                .any(|it| it.from <= from && to <= it.to)
        };
        assert!(times().all(is_covered));
    }

    #[test]
    fn a_changed_or_truncated_catalog_differs_from_one_of_a_newer_version() {
        let stored = sealed::seal(HEADER, TEXT.as_bytes());
        for at in 0..stored.len() {
            let mut changed = stored.to_vec();
            changed[at] ^= 1;
            for bytes in [&changed[..], &stored[..at]] {
                let read = Catalog::decode(bytes);
                assert!(matches!(read, Err(CatalogError::Damaged(_))), "{at}");
            }
        }
        let newer = sealed::seal(b"tikv-pitr catalog 3\n", TEXT.as_bytes());
        assert_eq!(Catalog::decode(&newer), Err(CatalogError::Newer));
    }
}
