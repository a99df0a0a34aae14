//! `tikv-pitr/ingested/<begin>.json`: a restore put records of some keys into a cluster while its log ran. No change stream
//! tells of ingested files, so from then on the log lacks these keys, until a snapshot has them.
//!
//! ```json
//! {"begin":470630700887572481,"end":470630730887572481,"ranges":[{"start":"62fd","end":"62fe"}],"restore":"tikv-pitr-…"}
//! ```
//!
//! Versions that do not know the object must not restore such an archive. They refuse one with migrations, so one without any
//! instruction lies beside it ([`migration`]); BR may merge it into its own ([`crate::migration`]). Written by `restore point
//! --volume`, and by coordinators that find that a restore by BR was cut off. Read by the check for gaps.

use bytes::Bytes;
use pitr_proto::backup::Migration;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::object_name::MIGRATION_DIR;
use crate::{Class, Ts};

/// Folder of the notes. Ours alone.
pub const INGESTED_DIR: &str = "tikv-pitr/ingested/";
/// Begin of the hash in the names of our migrations: `PITR`.
const OURS: &str = "50495452";

/// The object is not the expected JSON.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the note of a restore is damaged: {0}")]
pub struct IngestedError(String);

impl IngestedError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// What a restore put past the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ingested {
    /// Nothing was ingested at or before it.
    pub begin: Ts,
    /// Nothing was ingested after it; `None` while the restore runs.
    pub end: Option<Ts>,
    /// The keys: user (raw) keys, `[start, end)`, an empty end is unbounded.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// Under which name the restore is registered in PD.
    pub restore: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Json {
    begin: u64,
    end: Option<u64>,
    ranges: Vec<JsonRange>,
    restore: String,
}

/// Bounds as lower-case hex.
#[derive(Serialize, Deserialize)]
struct JsonRange {
    start: String,
    end: String,
}

impl Ingested {
    /// Name of the object.
    pub fn path(&self) -> String {
        format!("{INGESTED_DIR}{}.json", self.begin)
    }

    /// The JSON text.
    pub fn encode(&self) -> Bytes {
        // Numbers and texts always have a JSON form.
        serde_json::to_vec(&Json::of(self))
            .unwrap_or_default()
            .into()
    }

    /// Reads the JSON text; members of later versions are ignored.
    pub fn decode(bytes: &[u8]) -> Result<Self, IngestedError> {
        let json: Json = serde_json::from_slice(bytes).map_err(|e| IngestedError(e.to_string()))?;
        json.into_note()
    }
}

impl Json {
    pub(crate) fn of(note: &Ingested) -> Self {
        let range = |(start, end): &(Bytes, Bytes)| JsonRange {
            start: hex::encode(start),
            end: hex::encode(end),
        };
        Json {
            begin: note.begin.get(),
            end: note.end.map(Ts::get),
            ranges: note.ranges.iter().map(range).collect(),
            restore: note.restore.clone(),
        }
    }

    pub(crate) fn into_note(self) -> Result<Ingested, IngestedError> {
        let key = |text: &str| {
            let key = hex::decode(text).map(Bytes::from);
            key.map_err(|e| IngestedError(format!("range bound {text:?}: {e}")))
        };
        let range = |range: &JsonRange| Ok((key(&range.start)?, key(&range.end)?));
        let ranges = self.ranges.iter().map(range);
        Ok(Ingested {
            begin: Ts::new(self.begin),
            end: self.end.map(Ts::new),
            ranges: ranges.collect::<Result<_, IngestedError>>()?,
            restore: self.restore,
        })
    }
}

/// Name and content of a migration that changes nothing, behind those that are there.
pub fn migration<'a>(there: impl Iterator<Item = &'a str>, begin: Ts) -> (String, Bytes) {
    let number = |path: &str| {
        path.strip_prefix(MIGRATION_DIR)?
            .get(..8)?
            .parse::<u64>()
            .ok()
    };
    let next = there.filter_map(number).max().unwrap_or(0) + 1;
    let path = format!(
        "{MIGRATION_DIR}{next:08}_{OURS}{:08X}.mgrt",
        begin.get() as u32
    );
    let migration = Migration {
        creator: "tikv-pitr: keys of a restore are missing from this log".to_owned(),
        ..Migration::default()
    };
    (path, migration.encode_to_vec().into())
}

/// Whether a migration is one of ours, which versions that know [`Ingested`] can pass over.
pub fn is_our_migration(path: &str) -> bool {
    let name = path.strip_prefix(MIGRATION_DIR).unwrap_or_default();
    let hash = name
        .strip_suffix(".mgrt")
        .and_then(|name| name.split_once('_'));
    hash.is_some_and(|(_, hash)| hash.len() == 16 && hash.starts_with(OURS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_read_back_and_its_migration_is_known_again() {
        let note = Ingested {
            begin: Ts::new(7),
            end: None,
            ranges: vec![(Bytes::from("b\u{fd}"), Bytes::new())],
            restore: "r".to_owned(),
        };
        assert_eq!(note.path(), "tikv-pitr/ingested/7.json");
        assert_eq!(Ingested::decode(&note.encode()), Ok(note.clone()));
        let ended = Ingested {
            end: Some(Ts::MAX),
            ..note
        };
        assert_eq!(Ingested::decode(&ended.encode()), Ok(ended));
        assert!(Ingested::decode(b"{}").is_err());

        let there = [
            "v1/migrations/BASE",
            "v1/migrations/00000041_000000000000000A.mgrt",
        ];
        let (path, _) = migration(there.into_iter(), Ts::new(0xAB));
        assert_eq!(path, "v1/migrations/00000042_50495452000000AB.mgrt");
        assert!(is_our_migration(&path));
        assert!(!there.into_iter().any(is_our_migration));
    }
}
