//! One record of the log, decoded.

use std::fmt;

use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::write_cf::WriteView;
use pitr_format::{Cf, Ts};
use pitr_proto::backup::FileType;

use crate::slices::Slice;

/// What is done to the key of a column family. A *user* key is deleted by the put of a write record
/// of the kind `delete`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "json", derive(serde::Serialize, schemars::JsonSchema))]
#[cfg_attr(feature = "json", serde(rename_all = "lowercase"))]
pub enum Op {
    /// Set.
    Put,
    /// Removed.
    Delete,
}

impl Op {
    /// Whether the slice holds puts or deletes of its column family.
    pub fn of(slice: &Slice) -> Op {
        match slice.info.r#type == FileType::Delete as i32 {
            true => Op::Delete,
            false => Op::Put,
        }
    }

    /// The word in listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Op::Put => "put",
            Op::Delete => "delete",
        }
    }
}

/// One record of the log.
#[derive(Clone, Debug)]
pub struct Record<'a> {
    /// The slice that it is in.
    pub slice: &'a Slice,
    /// Where it begins in the plaintext of the slice.
    pub offset: u64,
    /// What is done to the key of the column family.
    pub op: Op,
    /// The user key.
    pub key: Vec<u8>,
    /// Commit ts in `write`, start ts in `default`.
    pub ts: Ts,
    /// The write record; `None` for deletes and in `default`.
    pub write: Option<WriteView<'a>>,
    /// The value in `default`; `None` for deletes and in `write`.
    pub value: Option<&'a [u8]>,
}

impl<'a> Record<'a> {
    /// Decodes a record of a slice; the error says what is wrong with it.
    pub fn read(
        slice: &'a Slice,
        offset: usize,
        key: &[u8],
        value: &'a [u8],
    ) -> Result<Self, String> {
        let at = |what: &dyn fmt::Display| format!("record at {offset} of the plaintext: {what}");
        let (encoded, ts) = split_versioned(key).map_err(|e| at(&e))?;
        let (user_key, _) = decode_prefix(encoded).map_err(|e| at(&e))?;
        let op = Op::of(slice);
        let write = match (slice.cf, op) {
            (Cf::Write, Op::Put) => Some(WriteView::parse(value).map_err(|e| at(&e))?),
            _ => None,
        };
        let is_value = slice.cf == Cf::Default && op == Op::Put;
        Ok(Record {
            slice,
            offset: offset as u64,
            op,
            key: user_key,
            ts,
            write,
            value: is_value.then_some(value),
        })
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::EncodedKey;
    use pitr_proto::backup::DataFileInfo;

    use super::*;

    #[test]
    fn a_record_that_cannot_be_understood_is_told_with_its_place() {
        let key = EncodedKey::encode(b"k1").at(Ts::new(9));
        let write = Slice {
            object: "v1/a.log".to_owned(),
            cf: Cf::Write,
            info: DataFileInfo {
                r#type: FileType::Put.into(),
                ..DataFileInfo::default()
            },
        };
        let error = Record::read(&write, 8, key.as_bytes(), b"?").unwrap_err();
        assert!(error.contains("record at 8"), "{error}");
        assert!(Record::read(&write, 8, b"short", b"").is_err());
    }
}
