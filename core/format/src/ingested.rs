//! An entry of the [catalog](crate::catalog): a restore put records of some keys into a cluster while its log ran. No change stream
//! tells of ingested files, so from then on the log lacks these keys, until a snapshot has them.
//!
//! ```json
//! {"begin":470630700887572481,"end":470630730887572481,"ranges":[{"start":"62fd","end":"62fe"}],"restore":"tikv-pitr-…"}
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::object_name::MIGRATION_DIR;
use crate::{Class, Ts};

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

/// Whether a migration is one of the empty ones that format 1 stored with each note.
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
    fn a_note_is_read_and_its_migration_is_recognized() {
        let text = br#"{"begin":7,"end":null,"ranges":[{"start":"62fd","end":""}],"restore":"r"}"#;
        let note = Ingested {
            begin: Ts::new(7),
            end: None,
            ranges: vec![(Bytes::from_static(b"b\xfd"), Bytes::new())],
            restore: "r".to_owned(),
        };
        assert_eq!(Ingested::decode(text), Ok(note));
        assert!(Ingested::decode(b"{}").is_err());

        assert!(is_our_migration(
            "v1/migrations/00000042_50495452000000AB.mgrt"
        ));
        assert!(!is_our_migration(
            "v1/migrations/00000041_000000000000000A.mgrt"
        ));
        assert!(!is_our_migration("v1/migrations/BASE"));
    }
}
