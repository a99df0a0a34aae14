//! From text to the value of a column: for defaults, and for keys that a user has typed. Source: `pkg/table/column.go`, `pkg/types/datum.go`.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value as Record;

use crate::catalog::Column;
use crate::kind::{Kind, code};
use crate::value::{DateTime, Decimal, Json, Time, Value, Vector};
use crate::{Error, Result};

/// The longest `BINARY`.
const MAX_BINARY: usize = 255;

/// What happens to digits that the column does not have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Excess {
    Round,
    Refuse,
}

/// Converts text as TiDB does, for the spellings that it writes itself. Returns `None` for all others.
pub(crate) fn cast(
    column: &Column,
    kind: Kind,
    bytes: &[u8],
    excess: Excess,
) -> Option<Value<'static>> {
    let field = &column.field_type;
    let text = || str::from_utf8(bytes).ok();
    let decimal = |scale| {
        let (decimal, is_exact) = Decimal::parse(text()?.trim(), scale)?;
        (is_exact || excess == Excess::Round).then_some(decimal)
    };
    let integer = || {
        str::from_utf8(decimal(0)?.text())
            .ok()?
            .parse::<i128>()
            .ok()
    };
    let float = || {
        let mut value: f64 = text()?.trim().parse().ok()?;
        if excess == Excess::Round && field.length != -1 && (0..=30).contains(&field.decimals) {
            let shift: f64 = format!("1e{}", field.decimals).parse().ok()?;
            value = (value * shift).round_ties_even() / shift;
        }
        // A stored zero has no sign.
        Some(value + 0.0)
    };
    let member = |name: &str| field.members.iter().position(|member| member == name);
    let fits = |len: usize| {
        !matches!(field.code, code::CHAR | code::VARCHAR)
            || !(0..len as i64).contains(&field.length)
    };
    let of_integer = |bits| kind.of_integer(column, bits).map(Value::into_owned);
    match kind {
        Kind::Int => integer()?.try_into().ok().map(Value::Int),
        Kind::Uint => integer()?.try_into().ok().map(Value::Uint),
        Kind::Year => Some(Value::Year(match integer()? {
            0 if bytes.len() == 4 => 0,
            year @ 0..70 => 2000 + year as u16,
            year @ 70..100 => 1900 + year as u16,
            year @ 1901..=2155 => year as u16,
            _ => return None,
        })),
        Kind::Float => Some(float()? as f32)
            .filter(|value| value.is_finite())
            .map(Value::Float),
        Kind::Double => float().filter(|value| value.is_finite()).map(Value::Double),
        Kind::Decimal { precision, scale } => decimal(scale)
            .filter(|value| value.encode(precision, scale).is_some())
            .map(Value::Decimal),
        Kind::DateTime(digits) => DateTime::parse(text()?, digits).map(Value::DateTime),
        Kind::Time(digits) => Time::parse(text()?, digits).map(Value::Time),
        Kind::Text => {
            let bytes = if field.code == code::CHAR {
                without_padding(bytes)
            } else {
                bytes
            };
            let len = text().map_or(bytes.len(), |text| text[..bytes.len()].chars().count());
            fits(len).then(|| Value::Text(bytes.to_vec().into()))
        }
        Kind::Binary if !fits(bytes.len()) => None,
        Kind::Binary => {
            let mut bytes = bytes.to_vec();
            if field.code == code::CHAR {
                let len = usize::try_from(field.length).ok();
                bytes.resize(len.filter(|len| *len <= MAX_BINARY)?, 0);
            }
            Some(Value::Binary(bytes.into()))
        }
        Kind::Enum => of_integer(member(text()?)? as u64 + 1),
        Kind::Set if bytes.is_empty() => of_integer(0),
        Kind::Set => {
            let mut names = text()?.split(',');
            of_integer(names.try_fold(0, |bits, name| Some(bits | 1 << member(name)?))?)
        }
        Kind::Bit(_) => {
            let append = |bits: u64, byte: &u8| Some(bits.checked_mul(256)? | u64::from(*byte));
            of_integer(bytes.iter().try_fold(0, append)?)
        }
        // These types have no literal defaults. `ADD COLUMN … NOT NULL` stores their zero.
        Kind::Json => (bytes == b"null").then_some(Value::Json(Json::NULL)),
        Kind::Vector => (bytes == b"[]").then_some(Value::Vector(Vector::EMPTY)),
    }
}

pub(crate) fn without_padding(text: &[u8]) -> &[u8] {
    let spaces = text.iter().rev().take_while(|byte| **byte == b' ').count();
    &text[..text.len() - spaces]
}

/// The text of a default in the record of a column. `bits` replaces it for `BIT`, because JSON cannot hold every byte.
pub(crate) fn default_text(
    column: &Column,
    default: &Record,
    bits: Option<&str>,
) -> Result<Option<Vec<u8>>> {
    let malformed = || {
        Error::Malformed(format!(
            "the default of column {:?} is malformed",
            column.name.as_str()
        ))
    };
    let code = column.field_type.code;
    if let (code::BIT, Some(bits)) = (code, bits) {
        return BASE64_STANDARD
            .decode(bits)
            .map(Some)
            .map_err(|_| malformed());
    }
    let text = match default {
        Record::Null => return Ok(None),
        Record::String(text) => text.clone(),
        // Old releases stored numbers. Only the text "0" means the year 2000.
        Record::Number(number) if code == code::YEAR && number.as_u64() == Some(0) => "0000".into(),
        Record::Number(number) if code == code::BIT => {
            return Ok(Some(
                number
                    .as_u64()
                    .ok_or_else(malformed)?
                    .to_be_bytes()
                    .to_vec(),
            ));
        }
        Record::Number(number) => number.to_string(),
        _ => return Err(malformed()),
    };
    Ok(Some(text.into_bytes()))
}

/// The part of a default that TiDB uses, if replacement characters have made it longer than its column.
pub(crate) fn truncated_default<'a>(column: &Column, text: &'a [u8]) -> Option<&'a [u8]> {
    let field = &column.field_type;
    let len = usize::try_from(field.length).ok()?;
    let is_limited = matches!(field.code, code::CHAR | code::VARCHAR);
    (is_limited && len < text.len() && column.has_lossy_default()).then(|| &text[..len])
}

/// The value of a default that is not an expression.
pub(crate) fn default_value(column: &Column, kind: Kind, text: &[u8]) -> Result<Value<'static>> {
    let refuse = |why: &str| {
        let (text, name) = (String::from_utf8_lossy(text), column.name.as_str());
        Error::Unsupported(format!("the default {text:?} of column {name:?}{why}"))
    };
    let text = truncated_default(column, text).unwrap_or(text);
    let value = cast(column, kind, text, Excess::Round).ok_or_else(|| refuse(""))?;
    let is_zero = matches!(&value, Value::DateTime(time) if time.pack() == 0);
    if column.field_type.code == code::TIMESTAMP && column.version == 0 && !is_zero {
        return Err(refuse(", whose time zone was not recorded,"));
    }
    Ok(value)
}

/// The value of a column in a row that does not store it.
pub(crate) fn value_if_absent(column: &Column, kind: Kind) -> Result<Value<'static>> {
    let bits = column.origin_default_bit.as_deref();
    if let Some(text) = default_text(column, &column.origin_default, bits)? {
        return default_value(column, kind, &text);
    }
    if !column.is_not_null() {
        return Ok(Value::Null);
    }
    let zero = match kind {
        Kind::Int | Kind::Uint | Kind::Float | Kind::Double | Kind::Decimal { .. } => "0",
        Kind::Year => "0000",
        Kind::DateTime(_) => "0000-00-00",
        Kind::Time(_) => "00:00:00",
        Kind::Text | Kind::Binary | Kind::Set | Kind::Bit(_) => "",
        Kind::Enum => column.field_type.members.first().map_or("", String::as_str),
        Kind::Json => "null",
        Kind::Vector => "[]",
    };
    default_value(column, kind, zero.as_bytes())
}
