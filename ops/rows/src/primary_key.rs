//! From a primary key as text to the key of its row. Source: `pkg/util/codec`, `pkg/util/collate`.

use pitr_format::key::append_encoded;

use crate::cast::{Excess, cast, without_padding};
use crate::catalog::{Column, Table};
use crate::keys::{int_handle, row_key};
use crate::kind::Kind;
use crate::row::{Decoder, MIN_COMMON_HANDLE, integer_handle};
use crate::value::Value;
use crate::{Error, Result, datum};

/// A primary key that a user has typed.
#[derive(Debug, Clone)]
pub struct PrimaryKey {
    lookup: Lookup,
    /// Set if the table has no primary key.
    row_id: Option<i64>,
    parts: Vec<Part>,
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

#[derive(Debug, Clone)]
struct Part {
    /// The position of the column in a decoded row.
    position: usize,
    column: Column,
    kind: Kind,
    value: Value<'static>,
}

impl PrimaryKey {
    /// Parses one text for each column of the primary key, written as `SELECT` shows it, or the `_tidb_rowid` if the table has no
    /// primary key. A binary string or a `BIT` may be written as `0x` and hexadecimal digits, and a `BIT` as a number. A `TIMESTAMP` is
    /// in UTC.
    pub fn parse(table: &Table, texts: &[impl AsRef<str>]) -> Result<Self> {
        let decoder = Decoder::new(table)?;
        let keys = |handle: &[u8]| {
            let ids = table.writable_ids().into_iter();
            Lookup::Keys(ids.map(|id| row_key(id, handle)).collect())
        };
        let positions = decoder.primary_key();
        if positions.is_empty() {
            let row_id = match texts {
                [text] => text.as_ref().trim().parse().ok(),
                _ => None,
            };
            let advice =
                "the table has no primary key: give one integer, the _tidb_rowid of the row";
            let row_id = row_id.ok_or_else(|| Error::InvalidInput(advice.into()))?;
            return Ok(Self {
                lookup: keys(&int_handle(row_id)),
                row_id: Some(row_id),
                parts: Vec::new(),
            });
        }
        if texts.len() != positions.len() {
            let names: Vec<_> = positions
                .iter()
                .map(|at| decoder.columns()[*at].name.as_str())
                .collect();
            return Err(Error::InvalidInput(format!(
                "give one value for each column of the primary key: {names:?}"
            )));
        }
        let parts = positions.iter().zip(texts);
        let parts =
            parts.map(|(at, text)| Part::parse(*at, &decoder.columns()[*at], text.as_ref()));
        let parts = parts.collect::<Result<Vec<_>>>()?;
        let lookup = match handle(table, &parts) {
            Ok(handle) => keys(&handle),
            Err(reason) => Lookup::Scan { reason },
        };
        Ok(Self {
            lookup,
            row_id: None,
            parts,
        })
    }

    /// How to find the row.
    pub fn lookup(&self) -> &Lookup {
        &self.lookup
    }

    /// Returns whether a row, as the [`Decoder`] of the same definition returned it, has this primary key.
    ///
    /// Of the rules of a collation, only those for trailing spaces and for the case of ASCII letters apply. Other characters must be
    /// as they are stored.
    pub fn matches(&self, key: &[u8], row: &[Value<'_>]) -> bool {
        if self.row_id.is_some() {
            return integer_handle(key) == self.row_id;
        }
        let matches = |part: &Part| {
            row.get(part.position)
                .is_some_and(|value| part.matches(value))
        };
        self.parts.iter().all(matches)
    }
}

/// Returns the handle, or why it cannot be computed.
fn handle(table: &Table, parts: &[Part]) -> Result<Vec<u8>, String> {
    if !table.is_clustered() {
        return Err("the primary key is not clustered".into());
    }
    if table.pk_is_handle {
        return match parts.first().map(|part| &part.value) {
            Some(Value::Int(value)) => Ok(int_handle(*value).to_vec()),
            Some(Value::Uint(value)) => Ok(int_handle(*value as i64).to_vec()),
            _ => Err("the primary key is not an integer".into()),
        };
    }
    let mut indexed = table
        .primary_index()
        .into_iter()
        .flat_map(|index| &index.columns);
    if let Some(part) = indexed.find(|part| part.length != -1) {
        return Err(format!(
            "the primary key has only a prefix of column {:?}",
            part.name.as_str()
        ));
    }
    let mut handle = Vec::new();
    for part in parts {
        part.encode(&mut handle)?;
    }
    handle.resize(handle.len().max(MIN_COMMON_HANDLE), 0);
    Ok(handle)
}

impl Part {
    fn parse(position: usize, column: &Column, text: &str) -> Result<Self> {
        let kind = Kind::of(column)?;
        let bytes = match (kind, text.strip_prefix("0x")) {
            (Kind::Binary | Kind::Bit(_), Some(digits)) => hex::decode(digits).ok(),
            (Kind::Bit(_), None) => text
                .parse::<u64>()
                .ok()
                .map(|bits| bits.to_be_bytes().to_vec()),
            _ => Some(text.as_bytes().to_vec()),
        };
        let value = bytes
            .and_then(|bytes| cast(column, kind, &bytes, Excess::Refuse))
            .ok_or_else(|| {
                let name = column.name.as_str();
                let advice = match kind {
                    Kind::Binary | Kind::Bit(_) => "as 0x and two hexadecimal digits for each byte",
                    _ => "as SELECT shows it",
                };
                Error::InvalidInput(format!(
                    "{text:?} is not a value of column {name:?}: write it {advice}"
                ))
            })?;
        Ok(Self {
            position,
            column: column.clone(),
            kind,
            value,
        })
    }

    fn collation(&self) -> &str {
        &self.column.field_type.collate
    }

    fn matches(&self, value: &Value<'_>) -> bool {
        match (&self.value, value) {
            (Value::Text(typed), Value::Text(stored)) => {
                let (typed, stored) = if self.collation().contains("_0900_") {
                    (&typed[..], &stored[..])
                } else {
                    (without_padding(typed), without_padding(stored))
                };
                typed == stored
                    || self.collation().ends_with("_ci") && typed.eq_ignore_ascii_case(stored)
            }
            // `SELECT` does not show all digits.
            (Value::Float(_), Value::Float(_)) => self.value.text() == value.text(),
            (typed, stored) => typed == stored,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), String> {
        let name = self.column.name.as_str();
        let unknown = || format!("the key of column {name:?} cannot be computed from its text");
        let grouped = |bytes: &[u8]| {
            let mut groups = Vec::new();
            append_encoded(bytes, &mut groups);
            (datum::GROUPED_BYTES, groups)
        };
        let (flag, body) = match (&self.value, self.kind) {
            (Value::Int(value), _) => (datum::INT, int_handle(*value).to_vec()),
            (Value::Year(year), _) => (datum::INT, int_handle(i64::from(*year)).to_vec()),
            (
                Value::Uint(bits)
                | Value::Enum(bits, _)
                | Value::Set(bits, _)
                | Value::Bit(bits, _),
                _,
            ) => (datum::UINT, bits.to_be_bytes().to_vec()),
            (Value::DateTime(time), _) => (datum::UINT, time.pack().to_be_bytes().to_vec()),
            (Value::Time(time), _) => (datum::TIME, int_handle(time.nanos).to_vec()),
            (Value::Double(value), _) => (datum::FLOAT, datum::encode_float(*value).to_vec()),
            (Value::Decimal(value), Kind::Decimal { precision, scale }) => (
                datum::DECIMAL,
                value.encode(precision, scale).ok_or_else(unknown)?,
            ),
            (Value::Binary(bytes), _) => grouped(bytes),
            (Value::Text(text), _) => match self.collation() {
                "utf8mb4_0900_bin" => grouped(text),
                // Whether the key has trailing spaces depends on a setting of the cluster.
                "utf8mb4_bin" | "utf8_bin" | "ascii_bin" | "latin1_bin" if text.ends_with(b" ") => {
                    return Err(format!("the value of column {name:?} ends with a space"));
                }
                "utf8mb4_bin" | "utf8_bin" | "ascii_bin" | "latin1_bin" => grouped(text),
                other => return Err(format!("column {name:?} has the collation {other:?}")),
            },
            _ => return Err(unknown()),
        };
        out.push(flag);
        out.extend(body);
        Ok(())
    }
}
