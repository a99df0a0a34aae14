//! Values, and their text as `SELECT` returns it in a session whose time zone is UTC.

use std::borrow::Cow;

pub use crate::decimal::Decimal;
use crate::float;
pub use crate::json::Json;
pub use crate::time::{DateTime, Time};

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

/// A vector of finite 32-bit floats.
#[derive(Debug, Clone, PartialEq)]
pub struct Vector<'a>(Cow<'a, [u8]>);

impl<'a> Vector<'a> {
    pub(crate) const EMPTY: Self = Self(Cow::Borrowed(&[]));

    /// Splits a vector off the start of `bytes`.
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (count, rest) = bytes.split_first_chunk()?;
        let size = usize::try_from(u32::from_le_bytes(*count))
            .ok()?
            .checked_mul(4)?;
        let (elements, rest) = rest.split_at_checked(size)?;
        let vector = Self(Cow::Borrowed(elements));
        let is_finite = vector.elements().all(f32::is_finite);
        is_finite.then_some((vector, rest))
    }

    fn elements(&self) -> impl Iterator<Item = f32> {
        self.0.as_chunks().0.iter().copied().map(f32::from_le_bytes)
    }

    fn write(&self, write_element: fn(f32, &mut Vec<u8>), out: &mut Vec<u8>) {
        out.push(b'[');
        for (at, element) in self.elements().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            write_element(element, out);
        }
        out.push(b']');
    }
}

impl Value<'_> {
    /// Returns whether it is `NULL`.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Copies what the value borrows.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Self::Null => Value::Null,
            Self::Int(value) => Value::Int(value),
            Self::Uint(value) => Value::Uint(value),
            Self::Year(value) => Value::Year(value),
            Self::Float(value) => Value::Float(value),
            Self::Double(value) => Value::Double(value),
            Self::Decimal(value) => Value::Decimal(value),
            Self::DateTime(value) => Value::DateTime(value),
            Self::Time(value) => Value::Time(value),
            Self::Text(bytes) => Value::Text(bytes.into_owned().into()),
            Self::Binary(bytes) => Value::Binary(bytes.into_owned().into()),
            Self::Enum(number, name) => Value::Enum(number, name.into_owned().into()),
            Self::Set(bits, names) => Value::Set(bits, names.into_owned().into()),
            Self::Bit(bits, width) => Value::Bit(bits, width),
            Self::Json(json) => Value::Json(json.into_owned()),
            Self::Vector(vector) => Value::Vector(Vector(vector.0.into_owned().into())),
        }
    }

    /// The same value, without a copy of its strings.
    pub(crate) fn borrowed(&self) -> Value<'_> {
        match self {
            Self::Text(bytes) => Value::Text(Cow::Borrowed(bytes)),
            Self::Binary(bytes) => Value::Binary(Cow::Borrowed(bytes)),
            Self::Enum(number, name) => Value::Enum(*number, Cow::Borrowed(name)),
            Self::Set(bits, names) => Value::Set(*bits, Cow::Borrowed(names)),
            other => other.clone(),
        }
    }

    /// Appends the bytes that `SELECT` returns. Appends nothing for `NULL`.
    pub fn write_text(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => {}
            Self::Int(value) => write_signed(*value, out),
            Self::Uint(value) => write_number(*value, 1, out),
            Self::Year(value) => write_number(u64::from(*value), 4, out),
            Self::Float(value) => float::write_float(*value, out),
            Self::Double(value) => float::write_double(*value, out),
            Self::Decimal(value) => out.extend_from_slice(value.text()),
            Self::DateTime(value) => value.write_text(out),
            Self::Time(value) => value.write_text(out),
            Self::Text(bytes) | Self::Binary(bytes) => out.extend_from_slice(bytes),
            Self::Enum(_, text) | Self::Set(_, text) => out.extend_from_slice(text.as_bytes()),
            Self::Bit(bits, width) => {
                let unused = 8usize.saturating_sub(usize::from(*width));
                out.extend_from_slice(&bits.to_be_bytes()[unused..]);
            }
            Self::Json(json) => json.write_text(out),
            Self::Vector(vector) => vector.write(float::write_element, out),
        }
    }

    /// The bytes that `SELECT` returns, or `None` for `NULL`.
    pub fn text(&self) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        self.write_text(&mut text);
        (!self.is_null()).then_some(text)
    }

    /// Appends the value in the way that SQL and CSV share, or returns the string that needs their escapes.
    pub(crate) fn write_plain(&self, quote: u8, out: &mut Vec<u8>) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Float(value) => float::write_exact_float(*value, out),
            Self::Null | Self::Int(_) | Self::Uint(_) | Self::Double(_) | Self::Decimal(_) => {
                self.write_text(out)
            }
            Self::Vector(vector) => {
                out.push(quote);
                vector.write(float::write_exact_element, out);
                out.push(quote);
            }
            Self::Year(_) | Self::DateTime(_) | Self::Time(_) => {
                out.push(quote);
                self.write_text(out);
                out.push(quote);
            }
            Self::Text(bytes) | Self::Binary(bytes) => return Some(Cow::Borrowed(bytes)),
            Self::Enum(_, text) | Self::Set(_, text) => return Some(text.as_bytes().into()),
            Self::Bit(..) | Self::Json(_) => return self.text().map(Cow::Owned),
        }
        None
    }
}

/// Appends a number with leading zeros to at least `width` digits, of at most 20.
pub(crate) fn write_number(mut value: u64, width: usize, out: &mut Vec<u8>) {
    let mut digits = [b'0'; 20];
    let mut start = digits.len();
    while value > 0 {
        start -= 1;
        digits[start] = b'0' + (value % 10) as u8;
        value /= 10;
    }
    out.extend_from_slice(&digits[start.min(digits.len() - width)..]);
}

pub(crate) fn write_signed(value: i64, out: &mut Vec<u8>) {
    if value < 0 {
        out.push(b'-');
    }
    write_number(value.unsigned_abs(), 1, out);
}

/// Appends two hexadecimal digits for each byte.
pub(crate) fn write_hex(bytes: &[u8], out: &mut Vec<u8>) {
    let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
    out.extend(
        bytes
            .iter()
            .flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]),
    );
}

/// Appends `bytes` in quotes, with a backslash and the result of `escape` in place of each byte for which there is one. Only
/// control characters, quotes and the backslash can have one.
pub(crate) fn write_quoted(
    bytes: &[u8],
    quote: u8,
    escape: impl Fn(u8) -> Option<u8>,
    out: &mut Vec<u8>,
) {
    out.push(quote);
    // Most strings have nothing to escape, and a loop without an early exit is vectorized.
    for chunk in bytes.chunks(64) {
        let is_special =
            |byte: u8| (byte < b' ') | (byte == b'\\') | (byte == b'"') | (byte == b'\'');
        if !chunk
            .iter()
            .fold(false, |found, byte| found | is_special(*byte))
        {
            out.extend_from_slice(chunk);
            continue;
        }
        for &byte in chunk {
            match escape(byte) {
                Some(letter) => out.extend_from_slice(&[b'\\', letter]),
                None => out.push(byte),
            }
        }
    }
    out.push(quote);
}
