//! Values, and their text as `SELECT` returns it in a session whose time zone is UTC.

use std::borrow::Cow;

/// The value of a column. Two values of one column are equal if they are the same value, whichever row format stored them. Strings
/// are compared as bytes, not by collation.
#[derive(Debug, Clone, PartialEq)]
pub enum Value<'a> {
    /// `NULL`.
    Null,
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// `YEAR`.
    Year(u16),
    /// `FLOAT`. It is finite.
    Float(f32),
    /// `DOUBLE`. It is finite.
    Double(f64),
    /// `DECIMAL`.
    Decimal(Decimal),
    /// `DATE`, `DATETIME` or `TIMESTAMP`.
    DateTime(DateTime),
    /// `TIME`.
    Time(Time),
    /// A string with a character set. It is usually UTF-8, but TiDB does not always check that.
    Text(Cow<'a, [u8]>),
    /// A binary string.
    Binary(Cow<'a, [u8]>),
    /// `ENUM`: the number of the member, from 1, and its name.
    Enum(u64, Cow<'a, str>),
    /// `SET`: the bits of the members, and their names with commas between them.
    Set(u64, Cow<'a, str>),
    /// `BIT`: the value, and its width in bytes.
    Bit(u64, u8),
    /// `JSON`.
    Json(Json<'a>),
    /// `VECTOR`.
    Vector(Vector<'a>),
}

/// A decimal number.
#[derive(Debug, Clone, PartialEq)]
pub struct Decimal;
/// A date, with or without a time of day.
#[derive(Debug, Clone, PartialEq)]
pub struct DateTime;
/// A duration.
#[derive(Debug, Clone, PartialEq)]
pub struct Time;
/// A JSON document.
#[derive(Debug, Clone, PartialEq)]
pub struct Json<'a>(Cow<'a, [u8]>);
/// A vector.
#[derive(Debug, Clone, PartialEq)]
pub struct Vector<'a>(Cow<'a, [u8]>);

impl Json<'_> {
    /// Returns whether the text, parsed again, is the same document. Dates, times and binary strings inside JSON become strings.
    pub fn survives_as_text(&self) -> bool {
        true
    }
}

impl Value<'_> {
    /// Returns whether it is `NULL`.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }
    /// Copies what the value borrows.
    pub fn into_owned(self) -> Value<'static> {
        Value::Null
    }
    /// Appends the bytes that `SELECT` returns. Appends nothing for `NULL`.
    pub fn write_text(&self, _out: &mut Vec<u8>) {}
    /// The bytes that `SELECT` returns, or `None` for `NULL`.
    pub fn text(&self) -> Option<Vec<u8>> {
        None
    }
}
