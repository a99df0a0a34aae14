//! What a process has learned about a log, and no object of the log shows: a loss, or that a detector was blind.
//!
//! ```json
//! {"kind":"difference","from":470630700887572481,"to":470630730887572481,"start":"61","end":"62","detail":"10 keys differ"}
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::TsNumber;
use crate::key::prefix_end;
use crate::slice::public_prefix;
use crate::{EncodedRange, Ts};

/// An entry of the [catalog](crate::catalog).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// What was found.
    pub kind: FindingKind,
    /// The last time that is not affected.
    #[serde(with = "TsNumber")]
    pub from: Ts,
    /// The end of the interval; [`Ts::MAX`] if it has not ended.
    #[serde(with = "TsNumber")]
    pub to: Ts,
    /// The first user key that is affected.
    #[serde(default, with = "hex_key")]
    pub start: Bytes,
    /// The first user key after those; empty if there is no bound.
    #[serde(default, with = "hex_key")]
    pub end: Bytes,
    /// A description for people.
    #[serde(default)]
    pub detail: String,
}

/// See [`Finding`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
#[non_exhaustive]
pub enum FindingKind {
    /// GC removed the changes of the interval before they were logged.
    HistoryLost,
    /// The log differs from the cluster, by a change in the interval.
    Difference,
    /// Range deletes and ingested files could not be detected in the interval.
    Unmonitored,
    /// A snapshot ends the interval, and could not be compared with its log.
    Uncompared,
    /// A kind of a later version. It leaves the interval unproven; one that demands more is also a required feature of the catalog.
    Other(String),
}

impl Finding {
    /// A finding about all keys.
    pub fn new(kind: FindingKind, (from, to): (Ts, Ts), detail: impl Into<String>) -> Self {
        Finding {
            kind,
            from,
            to,
            start: Bytes::new(),
            end: Bytes::new(),
            detail: detail.into(),
        }
    }

    /// Restricts it to a range of user keys.
    #[must_use]
    pub fn of_keys(self, (start, end): (Bytes, Bytes)) -> Self {
        Finding { start, end, ..self }
    }

    /// Widens its keys to their [`public_prefix`], for the catalog of an encrypted archive.
    #[doc(hidden)]
    #[must_use]
    pub fn concealed(self) -> Self {
        let start = Bytes::copy_from_slice(public_prefix(&self.start));
        let end = prefix_end(public_prefix(&self.end)).unwrap_or_default();
        self.of_keys((start, end.into()))
    }

    /// Returns the encoded keys that are affected.
    pub fn keys(&self) -> EncodedRange {
        let range = (self.start.clone(), self.end.clone());
        let encoded = EncodedRange::of_user_keys(&[range]).pop();
        encoded.unwrap_or(EncodedRange::ALL)
    }

    /// Returns whether its interval has not ended.
    pub fn is_open(&self) -> bool {
        self.to == Ts::MAX
    }
}

impl From<String> for FindingKind {
    fn from(name: String) -> Self {
        match name.as_str() {
            "history_lost" => FindingKind::HistoryLost,
            "difference" => FindingKind::Difference,
            "unmonitored" => FindingKind::Unmonitored,
            "uncompared" => FindingKind::Uncompared,
            _ => FindingKind::Other(name),
        }
    }
}

impl From<FindingKind> for String {
    fn from(kind: FindingKind) -> Self {
        match kind {
            FindingKind::HistoryLost => "history_lost".to_owned(),
            FindingKind::Difference => "difference".to_owned(),
            FindingKind::Unmonitored => "unmonitored".to_owned(),
            FindingKind::Uncompared => "uncompared".to_owned(),
            FindingKind::Other(name) => name,
        }
    }
}

mod hex_key {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(key: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex::encode(key))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let key = hex::decode(String::deserialize(from)?);
        key.map(Bytes::from).map_err(de::Error::custom)
    }
}
