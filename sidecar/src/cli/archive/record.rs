//! One record of the log as `cat` and `find` show it.

use std::fmt;

use pitr_archive::inspect::{self, Op};
use pitr_format::Ts;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_notation::time;
use schemars::JsonSchema;
use serde::Serialize;

use super::key;

/// Bytes of a value that the text form shows.
const SHOWN_BYTES: usize = 32;

/// One record of the log.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Record {
    /// The log file.
    object: String,
    /// Where the record's slice begins in it.
    slice_offset: u64,
    /// Where the record begins in the plaintext of the slice.
    offset: u64,
    /// Column family: `write` or `default`.
    cf: &'static str,
    /// Operation on the key of the column family.
    op: Op,
    /// The user key, hex.
    key: String,
    /// What people see instead.
    #[serde(skip)]
    readable_key: String,
    /// Commit ts in `write`, start ts in `default`.
    ts: time::Shown,
    /// The write record; null for deletes and in `default`.
    write: Option<Write>,
    /// The value in `default`, hex; null in `write`.
    value: Option<String>,
}

/// The change that a transaction made to a key.
#[derive(Debug, Serialize, JsonSchema)]
struct Write {
    /// Kind.
    kind: WriteKind,
    /// Start ts of the transaction.
    start_ts: u64,
    /// Where the value is.
    value_in: ValueIn,
    /// The value if it is short, hex.
    short_value: Option<String>,
    /// The commit ts is also the start ts of a transaction that was rolled back.
    overlapped_rollback: bool,
    /// GC fence of such a rollback.
    gc_fence: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum WriteKind {
    Put,
    Delete,
    Lock,
    Rollback,
}

/// Where the value of a write record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ValueIn {
    /// In the write record.
    Short,
    /// In `default`, under the start ts.
    Long,
    /// There is none.
    None,
}

impl From<&inspect::Record<'_>> for Record {
    fn from(record: &inspect::Record<'_>) -> Self {
        let slice = record.slice;
        Record {
            object: slice.object.clone(),
            slice_offset: slice.info.range_offset,
            offset: record.offset,
            cf: slice.cf.as_str(),
            op: record.op,
            key: hex::encode(&record.key),
            readable_key: key::printed(&record.key),
            ts: time::show(record.ts),
            write: record.write.map(Write::from),
            value: record.value.map(hex::encode),
        }
    }
}

impl From<WriteView<'_>> for Write {
    fn from(view: WriteView<'_>) -> Self {
        let value_in = match (view.short_value, view.kind) {
            (Some(_), _) => ValueIn::Short,
            (None, WriteType::Put) => ValueIn::Long,
            (None, _) => ValueIn::None,
        };
        Write {
            kind: match view.kind {
                WriteType::Put => WriteKind::Put,
                WriteType::Delete => WriteKind::Delete,
                WriteType::Lock => WriteKind::Lock,
                WriteType::Rollback => WriteKind::Rollback,
            },
            start_ts: view.start_ts.get(),
            value_in,
            short_value: view.short_value.map(hex::encode),
            overlapped_rollback: view.overlapped_rollback,
            gc_fence: view.gc_fence.map(Ts::get),
        }
    }
}

impl WriteKind {
    fn as_str(self) -> &'static str {
        match self {
            WriteKind::Put => "put",
            WriteKind::Delete => "delete",
            WriteKind::Lock => "lock",
            WriteKind::Rollback => "rollback",
        }
    }
}

/// Hex of a value, cut if it is long.
fn cut(hex: &str) -> String {
    match hex.get(..SHOWN_BYTES * 2) {
        Some(head) if hex.len() > head.len() => format!("{head}… ({} bytes)", hex.len() / 2),
        _ => hex.to_owned(),
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.readable_key;
        let (op, ts) = (self.op.as_str(), &self.ts);
        write!(f, "{:<7} {op:<6} {key}  {} {}", self.cf, ts.tso, ts.local)?;
        if let Some(write) = &self.write {
            write!(f, "  {} start {}", write.kind.as_str(), write.start_ts)?;
            match (&write.short_value, write.value_in) {
                (Some(short), _) => write!(f, " short {}", cut(short))?,
                (None, ValueIn::Long) => f.write_str(" long")?,
                (None, _) => {}
            }
            if write.overlapped_rollback {
                f.write_str(" overlapped-rollback")?;
            }
        }
        if let Some(value) = &self.value {
            write!(f, "  {}", cut(value))?;
        }
        write!(
            f,
            "  @ {}+{}:{}",
            self.object, self.slice_offset, self.offset
        )
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_archive::plan::Slice;
    use pitr_format::write_cf::WriteRecord;
    use pitr_format::{Cf, EncodedKey};
    use pitr_proto::backup::{DataFileInfo, FileType};

    use super::*;

    fn slice(cf: Cf, op: FileType) -> Slice {
        Slice {
            object: "v1/a.log".to_owned(),
            cf,
            info: DataFileInfo {
                range_offset: 100,
                r#type: op as i32,
                ..DataFileInfo::default()
            },
        }
    }

    fn record(cf: Cf, op: FileType, value: &[u8]) -> Record {
        let key = EncodedKey::encode(b"k1").at(Ts::new(9));
        let slice = slice(cf, op);
        let record = inspect::Record::read(&slice, 8, key.as_bytes(), value);
        Record::from(&record.unwrap())
    }

    #[test]
    fn a_write_says_where_its_value_is() {
        let write = |record: WriteRecord| {
            let record = self::record(Cf::Write, FileType::Put, &record.to_bytes());
            let write = record.write.unwrap();
            (write.kind, write.value_in, write.short_value)
        };
        let short = WriteRecord::put(Ts::new(5), Some(Bytes::from_static(b"v")));
        let expected = (WriteKind::Put, ValueIn::Short, Some("76".to_owned()));
        assert_eq!(write(short), expected);
        let long = WriteRecord::put(Ts::new(5), None);
        assert_eq!(write(long), (WriteKind::Put, ValueIn::Long, None));
        let delete = WriteRecord::delete(Ts::new(5));
        assert_eq!(write(delete), (WriteKind::Delete, ValueIn::None, None));
    }

    #[test]
    fn the_text_has_key_time_kind_and_place() {
        let write = WriteRecord::put(Ts::new(5), Some(Bytes::from_static(b"v")));
        let text = record(Cf::Write, FileType::Put, &write.to_bytes()).to_string();
        assert!(text.starts_with("write   put    k1  9 "), "{text}");
        assert!(
            text.ends_with("put start 5 short 76  @ v1/a.log+100:8"),
            "{text}"
        );
    }

    #[test]
    fn a_long_value_is_cut_in_text_and_whole_in_json() {
        let record = record(Cf::Default, FileType::Put, &[0xAB; 1000]);
        assert!(record.to_string().contains("… (1000 bytes)"), "{record}");
        assert_eq!(record.value.as_ref().unwrap().len(), 2000);
        assert!(
            self::record(Cf::Default, FileType::Delete, b"")
                .value
                .is_none()
        );
    }
}
