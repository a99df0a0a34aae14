//! The types of columns, and the value that a stored form has in each. Source: `pkg/util/rowcodec/decoder.go`, `pkg/tablecodec`.

use std::borrow::Cow;

use pitr_format::key::decode_prefix;

use crate::catalog::Column;
use crate::datum::{Datum, Fault, decode_float};
use crate::decimal::MAX_PRECISION;
use crate::time::MAX_DIGITS;
use crate::value::{DateTime, Decimal, Json, Time, Value, Vector};
use crate::{Error, Result};

/// MySQL's codes of types.
pub(crate) mod code {
    pub const TINYINT: u8 = 1;
    pub const SMALLINT: u8 = 2;
    pub const INT: u8 = 3;
    pub const FLOAT: u8 = 4;
    pub const DOUBLE: u8 = 5;
    pub const TIMESTAMP: u8 = 7;
    pub const BIGINT: u8 = 8;
    pub const MEDIUMINT: u8 = 9;
    pub const DATE: u8 = 10;
    pub const TIME: u8 = 11;
    pub const DATETIME: u8 = 12;
    pub const YEAR: u8 = 13;
    pub const VARCHAR: u8 = 15;
    pub const BIT: u8 = 16;
    pub const VECTOR: u8 = 225;
    pub const JSON: u8 = 245;
    pub const DECIMAL: u8 = 246;
    pub const ENUM: u8 = 247;
    pub const SET: u8 = 248;
    pub const TINYTEXT: u8 = 249;
    pub const MEDIUMTEXT: u8 = 250;
    pub const LONGTEXT: u8 = 251;
    pub const TEXT: u8 = 252;
    pub const VAR_STRING: u8 = 253;
    pub const CHAR: u8 = 254;
    pub const GEOMETRY: u8 = 255;
}

const MAX_COLUMN_VERSION: u64 = 2;

/// A type that is known, with parameters that are in range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Int,
    Uint,
    Year,
    Float,
    Double,
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// With the fractional digits, or `None` for `DATE`.
    DateTime(Option<u8>),
    /// With the fractional digits.
    Time(u8),
    Text,
    Binary,
    Enum,
    Set,
    /// With the width in bytes.
    Bit(u8),
    Json,
    Vector,
}

/// The default collation of a character set. All of these are stored as UTF-8, or as the bytes that the client sent.
pub(crate) fn default_collation(charset: &str) -> Option<&'static str> {
    Some(match charset.to_ascii_lowercase().as_str() {
        "utf8mb4" => "utf8mb4_bin",
        "utf8" => "utf8_bin",
        "ascii" => "ascii_bin",
        "latin1" => "latin1_bin",
        "binary" => "binary",
        "gbk" => "gbk_chinese_ci",
        "gb18030" => "gb18030_chinese_ci",
        _ => return None,
    })
}

impl Kind {
    pub(crate) fn of(column: &Column) -> Result<Self> {
        use code::*;
        let field = &column.field_type;
        let refuse = |what: String| {
            Error::Unsupported(format!("{what} of column {:?}", column.name.as_str()))
        };
        let within =
            |name: &str, value: i64, default: u8, min: u8, max: u8| match u8::try_from(value) {
                _ if value == -1 => Ok(default),
                Ok(value) if (min..=max).contains(&value) => Ok(value),
                _ => Err(refuse(format!("{name} {value}"))),
            };
        let digits = || within("precision", field.decimals, 0, 0, MAX_DIGITS);
        if column.version > MAX_COLUMN_VERSION {
            return Err(refuse(format!("version {}", column.version)));
        }
        if field.is_array {
            return Err(refuse("the array type".into()));
        }
        Ok(match field.code {
            TINYINT | SMALLINT | MEDIUMINT | INT | BIGINT if column.is_unsigned() => Self::Uint,
            TINYINT | SMALLINT | MEDIUMINT | INT | BIGINT => Self::Int,
            YEAR => Self::Year,
            FLOAT => Self::Float,
            DOUBLE => Self::Double,
            DECIMAL => {
                let precision = within("precision", field.length, 10, 1, MAX_PRECISION)?;
                let scale = within("scale", field.decimals, 0, 0, precision)?;
                Self::Decimal { precision, scale }
            }
            DATE => Self::DateTime(None),
            DATETIME | TIMESTAMP => Self::DateTime(Some(digits()?)),
            TIME => Self::Time(digits()?),
            VARCHAR | VAR_STRING | CHAR | TINYTEXT | TEXT | MEDIUMTEXT | LONGTEXT => {
                match default_collation(&field.charset) {
                    Some("binary") => Self::Binary,
                    None if !field.charset.is_empty() => {
                        return Err(refuse(format!("character set {:?}", field.charset)));
                    }
                    _ => Self::Text,
                }
            }
            ENUM => Self::Enum,
            SET if field.members.len() > 64 => return Err(refuse("the number of members".into())),
            SET => Self::Set,
            BIT => Self::Bit(within("length", field.length, 1, 1, 64)?.div_ceil(8)),
            JSON => Self::Json,
            VECTOR => Self::Vector,
            GEOMETRY => return Err(refuse("type GEOMETRY".into())),
            other => return Err(refuse(format!("type {other}"))),
        })
    }

    /// The value of a field of a row of format 2.
    #[inline]
    pub(crate) fn of_field<'a>(
        self,
        column: &'a Column,
        bytes: &'a [u8],
    ) -> Result<Value<'a>, Fault> {
        let datum = match self {
            Self::Int | Self::Year | Self::Time(_) => {
                let bits = little_endian(bytes)?;
                let unused = 64 - 8 * bytes.len();
                Datum::Integer(((bits << unused) as i64 >> unused) as u64)
            }
            Self::Uint | Self::DateTime(_) | Self::Enum | Self::Set | Self::Bit(_) => {
                Datum::Integer(little_endian(bytes)?)
            }
            Self::Float | Self::Double => Datum::Float(decode_float(
                bytes.try_into().map_err(|_| Fault::Malformed)?,
            )),
            Self::Decimal { .. } => Datum::Decimal(bytes),
            Self::Text | Self::Binary => Datum::Bytes(bytes),
            Self::Json => Datum::Json(bytes),
            Self::Vector => Datum::Vector(bytes),
        };
        self.of_datum(column, datum)
    }

    /// The value of a datum.
    #[inline]
    pub(crate) fn of_datum<'a>(
        self,
        column: &'a Column,
        datum: Datum<'a>,
    ) -> Result<Value<'a>, Fault> {
        let value = match (self, datum) {
            (_, Datum::Null) => Some(Value::Null),
            (_, Datum::Integer(bits)) => self.of_integer(column, bits),
            (Self::Float, Datum::Float(value)) => (value as f32)
                .is_finite()
                .then_some(Value::Float(value as f32)),
            (Self::Double, Datum::Float(value)) => {
                value.is_finite().then_some(Value::Double(value))
            }
            (Self::Decimal { scale, .. }, Datum::Decimal(bytes)) => {
                Decimal::decode(bytes, scale).map(Value::Decimal)
            }
            (Self::Text, Datum::Bytes(bytes)) => Some(Value::Text(bytes.into())),
            (Self::Binary, Datum::Bytes(bytes)) => Some(Value::Binary(bytes.into())),
            (Self::Text, Datum::GroupedBytes(groups)) => ungroup(groups).map(Value::Text),
            (Self::Binary, Datum::GroupedBytes(groups)) => ungroup(groups).map(Value::Binary),
            (Self::Json, Datum::Json(bytes)) => whole(Json::split(bytes)?).map(Value::Json),
            (Self::Vector, Datum::Vector(bytes)) => {
                Vector::split(bytes).and_then(whole).map(Value::Vector)
            }
            _ => None,
        };
        value.ok_or(Fault::Malformed)
    }

    /// The value of a type that is stored as an integer.
    #[inline]
    pub(crate) fn of_integer(self, column: &Column, bits: u64) -> Option<Value<'_>> {
        let members = &column.field_type.members;
        match self {
            Self::Int => Some(Value::Int(bits as i64)),
            Self::Uint => Some(Value::Uint(bits)),
            Self::Year => u16::try_from(bits).ok().map(Value::Year),
            Self::DateTime(digits) => DateTime::unpack(bits, digits).map(Value::DateTime),
            Self::Time(digits) => Some(Value::Time(Time {
                nanos: bits as i64,
                digits,
            })),
            Self::Enum => {
                let at = usize::try_from(bits)
                    .ok()
                    .and_then(|number| number.checked_sub(1));
                Some(match at.and_then(|at| members.get(at)) {
                    Some(name) => Value::Enum(bits, name.into()),
                    None => Value::Enum(0, "".into()),
                })
            }
            Self::Set => set_names(members, bits).map(|names| Value::Set(bits, names)),
            Self::Bit(width) => (bits.leading_zeros() >= 64 - 8 * u32::from(width))
                .then_some(Value::Bit(bits, width)),
            _ => None,
        }
    }
}

fn whole<T>((value, rest): (T, &[u8])) -> Option<T> {
    rest.is_empty().then_some(value)
}

#[inline]
fn little_endian(bytes: &[u8]) -> Result<u64, Fault> {
    Ok(match *bytes {
        [a] => a.into(),
        [a, b] => u16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => u32::from_le_bytes([a, b, c, d]).into(),
        _ => u64::from_le_bytes(bytes.try_into().map_err(|_| Fault::Malformed)?),
    })
}

fn ungroup(groups: &[u8]) -> Option<Cow<'_, [u8]>> {
    match groups {
        // The marker of the only group counts its padding down from 255.
        [data @ .., marker] if data.len() == 8 => data
            .get(..usize::from(marker.checked_sub(247)?))
            .map(Cow::Borrowed),
        _ => decode_prefix(groups).ok().map(|(bytes, _)| bytes.into()),
    }
}

fn set_names(members: &[String], mut bits: u64) -> Option<Cow<'_, str>> {
    let mut names: Option<Cow<'_, str>> = None;
    while bits != 0 {
        let name = members.get(bits.trailing_zeros() as usize)?;
        bits &= bits - 1;
        match &mut names {
            None => names = Some(name.into()),
            Some(names) => names.to_mut().extend([",", name]),
        }
    }
    Some(names.unwrap_or_default())
}
