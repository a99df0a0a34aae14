//! From a primary key as text to the key of its row.

use crate::Result;
use crate::catalog::Table;
use crate::value::Value;

/// A primary key that a user has typed.
#[derive(Debug, Clone)]
pub struct PrimaryKey {
    lookup: Lookup,
}

/// How to find the row of a [`PrimaryKey`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// The row has one of these keys. There is one for each partition. A row that is found need not match: check it with
    /// [`PrimaryKey::matches`].
    Keys(Vec<Vec<u8>>),
    /// All rows must be decoded and checked with [`PrimaryKey::matches`].
    Scan {
        /// Why, as a clause: "the primary key is not clustered".
        reason: String,
    },
}

impl PrimaryKey {
    /// Parses one text for each column of the primary key, written as `SELECT` shows it, or the `_tidb_rowid` if the table has no
    /// primary key. A binary string or a `BIT` may be written as `0x` and hexadecimal digits. A `TIMESTAMP` is in UTC.
    pub fn parse(_table: &Table, _texts: &[impl AsRef<str>]) -> Result<Self> {
        Err(crate::Error::Unsupported("parsing".into()))
    }
    /// How to find the row.
    pub fn lookup(&self) -> &Lookup {
        &self.lookup
    }
    /// Returns whether a row, as the [`Decoder`](crate::row::Decoder) of the same definition returned it, has this primary key.
    pub fn matches(&self, _key: &[u8], _row: &[Value<'_>]) -> bool {
        false
    }
}
