//! Versions of keys as `get`, `scan` and `history` print them.

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_queries::scan::Found;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use super::archive::key;

/// Bytes of a value that lists show.
const SHOWN_BYTES: usize = 64;

/// One version of a key.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Version {
    /// Commit time.
    pub committed: time::Shown,
    /// The value, hex; null if the key was deleted.
    #[serde(serialize_with = "as_hex")]
    #[schemars(with = "Option<String>")]
    pub value: Option<Vec<u8>>,
}

impl From<Found> for Version {
    fn from(found: Found) -> Self {
        Version::new(found.committed, found.value)
    }
}

impl Version {
    fn new(committed: Ts, value: Option<Vec<u8>>) -> Self {
        Version {
            committed: time::show(committed),
            value,
        }
    }

    /// The value in a list.
    pub fn readable(&self) -> String {
        self.value.as_deref().map_or("deleted".to_owned(), readable)
    }
}

/// A value in a list: text as it is, other bytes as `\xFD`, and cut if it is long.
pub(super) fn readable(value: &[u8]) -> String {
    match value.get(..SHOWN_BYTES) {
        Some(begin) if value.len() > SHOWN_BYTES => {
            format!("{}… ({} bytes)", key::readable(begin), value.len())
        }
        _ => key::readable(value),
    }
}

/// Values are encoded only when they are printed as JSON, because that takes longer than reading them.
fn as_hex<S: Serializer>(value: &Option<Vec<u8>>, serializer: S) -> Result<S::Ok, S::Error> {
    value.as_ref().map(const_hex::encode).serialize(serializer)
}

/// Reads a key as it is written in a command line; the result is the key as clients know it.
pub(super) fn parse_key(text: &str) -> Result<Vec<u8>, Failure> {
    let parsed =
        key::parse(text).map_err(|error| Failure::from_error(Code::BadArguments, &error))?;
    parsed
        .decode()
        .map_err(|error| Failure::from_error(Code::BadArguments, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_is_cut_in_lists() {
        let value = Version::new(Ts::new(7), Some([b'a'; 65].to_vec()));
        assert!(value.readable().ends_with("a… (65 bytes)"));
        let value = Version::new(Ts::new(7), Some(b"a\xFD".to_vec()));
        assert_eq!(value.readable(), "a\\xFD");
        assert_eq!(Version::new(Ts::new(7), None).readable(), "deleted");
        assert_eq!(parse_key("hex:6b31").unwrap(), b"k1");
    }
}
