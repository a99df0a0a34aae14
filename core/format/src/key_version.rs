//! One committed version of a key, and the records in which a store keeps it.

use bytes::Bytes;

use crate::write_cf::{SHORT_VALUE_MAX_LEN, WriteRecord};
use crate::{Cf, EncodedKey, Ts};

/// What one transaction has done to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The user key.
    pub key: Bytes,
    /// `None` for a deletion.
    pub value: Option<Bytes>,
    /// The start of the transaction.
    pub start_ts: Ts,
    /// Its commit.
    pub commit_ts: Ts,
}

impl KeyVersion {
    /// Its versioned key and value in a column family. Only a long value has a record in `default`.
    pub fn record(&self, cf: Cf) -> Option<(Bytes, Bytes)> {
        let at = |ts| EncodedKey::encode(&self.key).at(ts).into_bytes();
        let is_short = |value: &Bytes| value.len() <= SHORT_VALUE_MAX_LEN;
        if cf == Cf::Default {
            return self
                .value
                .clone()
                .filter(|value| !is_short(value))
                .map(|value| (at(self.start_ts), value));
        }
        let write = match &self.value {
            Some(value) => WriteRecord::put(self.start_ts, Some(value.clone()).filter(is_short)),
            None => WriteRecord::delete(self.start_ts),
        };
        Some((at(self.commit_ts), write.to_bytes()))
    }
}
