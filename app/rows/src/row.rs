//! The decoder of rows.

use crate::Result;
use crate::catalog::{Column, Table};
use crate::value::Value;

/// Decodes the rows of one definition of a table. It is `Send` and `Sync`.
#[derive(Debug, Clone)]
pub struct Decoder {
    columns: Vec<Column>,
}

impl Decoder {
    /// Prepares for the rows of `table`. Refuses a type, version or feature that it does not know.
    pub fn new(_table: &Table) -> Result<Self> {
        Err(crate::Error::Unsupported("decoding".into()))
    }
    /// The columns of a decoded row: those of `SELECT *` without the virtual generated ones. Stored generated columns are included,
    /// and must be left out of an `INSERT`.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }
    /// The positions in [`Self::columns`] of the primary key, clustered or not. Empty if there is none.
    pub fn primary_key(&self) -> &[usize] {
        &[]
    }
    /// The `_tidb_rowid` in the key of a row. `None` if the table is clustered.
    pub fn row_id(&self, _key: &[u8]) -> Result<Option<i64>> {
        Ok(None)
    }
    /// Decodes a row: one value for each of [`Self::columns`].
    pub fn decode<'a>(&'a self, _key: &'a [u8], _value: &'a [u8]) -> Result<Vec<Value<'a>>> {
        Ok(Vec::new())
    }
    /// Like [`Self::decode`], without a list: calls `visit` with each position and value, in order. After an error, the caller must
    /// discard what it was given.
    pub fn for_each<'a>(
        &'a self,
        _key: &'a [u8],
        _value: &'a [u8],
        _visit: impl FnMut(usize, Value<'a>),
    ) -> Result<()> {
        Ok(())
    }
}
