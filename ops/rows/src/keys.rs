//! The user keys of catalog records and of rows. Source: `pkg/meta/meta.go`, `pkg/structure/type.go`, `pkg/tablecodec`.

use bytes::Bytes;
use pitr_format::key::{append_encoded, decode_prefix, prefix_end};
use pitr_format::tidb_keys;

use crate::{Error, Result};

/// The flag of the fields of a hash.
const HASH_DATA: [u8; 8] = (b'h' as u64).to_be_bytes();
const DATABASES: &[u8] = b"DBs";
const JOB_HISTORY: &[u8] = b"DDLJobHistory";

/// A counter of a table. It holds the highest value that a server has reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Counter {
    /// `_tidb_rowid`, and `AUTO_INCREMENT` unless that has a counter of its own.
    RowId,
    /// `AUTO_INCREMENT` with `AUTO_ID_CACHE=1`.
    AutoIncrement,
    /// `AUTO_RANDOM`.
    AutoRandom,
    /// The value of a sequence.
    Sequence,
}

impl Counter {
    /// All counters.
    pub const ALL: [Self; 4] = [
        Self::RowId,
        Self::AutoIncrement,
        Self::AutoRandom,
        Self::Sequence,
    ];

    fn prefix(self) -> &'static str {
        match self {
            Self::RowId => "TID:",
            Self::AutoIncrement => "IID:",
            Self::AutoRandom => "TARID:",
            Self::Sequence => "SID:",
        }
    }

    /// Parses the stored value of a counter.
    pub fn parse_value(value: &[u8]) -> Result<i64> {
        number(value, "")
            .ok_or_else(|| Error::Malformed("a counter is not a decimal number".into()))
    }
}

/// The key of a catalog record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MetaKey {
    /// Holds a [`Database`](crate::catalog::Database).
    Database {
        /// The id of the database.
        id: i64,
    },
    /// Holds a [`Table`](crate::catalog::Table).
    Table {
        /// The id of its database.
        database: i64,
        /// The id of the table.
        id: i64,
    },
    /// Holds a number: see [`Counter::parse_value`].
    Counter {
        /// See [`Table::counter_key`](crate::catalog::Table::counter_key).
        database: i64,
        /// The id of the table.
        table: i64,
        /// Which counter it is.
        counter: Counter,
    },
    /// Holds a finished [`Job`](crate::job::Job).
    Job {
        /// The id of the job.
        id: i64,
    },
}

impl MetaKey {
    /// Parses a user key. Returns `None` for all other keys.
    pub fn parse(key: &[u8]) -> Option<Self> {
        let key = key.strip_prefix(b"m")?;
        let (hash, used) = decode_prefix(key).ok()?;
        let key = key.get(used..)?.strip_prefix(&HASH_DATA)?;
        let (field, used) = decode_prefix(key).ok()?;
        if used != key.len() {
            return None;
        }
        if hash == DATABASES {
            return number(&field, "DB:").map(|id| Self::Database { id });
        }
        if hash == JOB_HISTORY {
            let id = i64::from_be_bytes(field.try_into().ok()?);
            return Some(Self::Job { id });
        }
        let database = number(&hash, "DB:")?;
        if let Some(id) = number(&field, "Table:") {
            return Some(Self::Table { database, id });
        }
        Counter::ALL.into_iter().find_map(|counter| {
            let table = number(&field, counter.prefix())?;
            Some(Self::Counter {
                database,
                table,
                counter,
            })
        })
    }

    /// Returns the user key.
    pub fn encode(&self) -> Vec<u8> {
        let of = |database: i64| hash_prefix(format!("DB:{database}").as_bytes());
        let (mut key, field) = match *self {
            Self::Database { id } => (hash_prefix(DATABASES), format!("DB:{id}").into_bytes()),
            Self::Table { database, id } => (of(database), format!("Table:{id}").into_bytes()),
            Self::Counter {
                database,
                table,
                counter,
            } => (
                of(database),
                format!("{}{table}", counter.prefix()).into_bytes(),
            ),
            Self::Job { id } => (hash_prefix(JOB_HISTORY), id.to_be_bytes().to_vec()),
        };
        append_encoded(&field, &mut key);
        key
    }
}

fn number(text: &[u8], prefix: &str) -> Option<i64> {
    str::from_utf8(text)
        .ok()?
        .strip_prefix(prefix)?
        .parse()
        .ok()
}

fn hash_prefix(name: &[u8]) -> Vec<u8> {
    let mut key = b"m".to_vec();
    append_encoded(name, &mut key);
    key.extend(HASH_DATA);
    key
}

fn with_prefix(prefix: Vec<u8>) -> (Bytes, Bytes) {
    let end = prefix_end(&prefix).unwrap_or_default();
    (prefix.into(), end.into())
}

/// The range of all [`MetaKey::Job`]s. The other records are in [`tidb_keys::all_databases`].
pub fn job_history() -> (Bytes, Bytes) {
    with_prefix(hash_prefix(JOB_HISTORY))
}

/// The range of the rows of a table or a partition, without its indexes.
pub fn rows(physical_id: i64) -> (Bytes, Bytes) {
    with_prefix(row_key(physical_id, &[]))
}

/// Returns the key of the row with an encoded handle.
pub fn row_key(physical_id: i64, handle: &[u8]) -> Vec<u8> {
    [&tidb_keys::table(physical_id).0[..], b"_r", handle].concat()
}

/// Returns the physical id and the encoded handle of the key of a row, and `None` for other keys.
pub fn split_row_key(key: &[u8]) -> Option<(i64, &[u8])> {
    let (id, rest) = key.strip_prefix(b"t")?.split_first_chunk()?;
    let handle = rest.strip_prefix(b"_r")?;
    (handle.len() >= 8).then_some((i64::from_be_bytes(*id) ^ i64::MIN, handle))
}

/// Encodes an integer primary key or a `_tidb_rowid` as a handle.
pub fn int_handle(value: i64) -> [u8; 8] {
    (value ^ i64::MIN).to_be_bytes()
}
