//! Datums: the values with a type flag in handles and in rows of format 1. Source: `pkg/util/codec`.

use pitr_format::key::check_prefix;

use crate::Error;
use crate::value::{Decimal, Json, Vector};

pub(crate) const NULL: u8 = 0;
pub(crate) const GROUPED_BYTES: u8 = 1;
const BYTES: u8 = 2;
pub(crate) const INT: u8 = 3;
pub(crate) const UINT: u8 = 4;
pub(crate) const FLOAT: u8 = 5;
pub(crate) const DECIMAL: u8 = 6;
pub(crate) const TIME: u8 = 7;
pub(crate) const VARINT: u8 = 8;
const UVARINT: u8 = 9;
const JSON: u8 = 10;
const VECTOR: u8 = 20;

/// An error without its place, so that the decoder builds no text until it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Malformed,
    /// What is unknown, and its code.
    Unknown(&'static str, u8),
    TooDeep,
}

impl Fault {
    #[cold]
    pub(crate) fn at(self, place: &str) -> Error {
        match self {
            Self::Malformed => Error::Malformed(format!(
                "{place} is malformed or does not match the definition of the table"
            )),
            Self::Unknown(what, code) => Error::Unsupported(format!("{what} {code} in {place}")),
            Self::TooDeep => Error::Unsupported(format!("the depth of the JSON in {place}")),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Datum<'a> {
    Null,
    /// The bits of a signed or an unsigned number. The column decides, as in TiDB.
    Integer(u64),
    Float(f64),
    Bytes(&'a [u8]),
    /// Bytes in the memcomparable encoding.
    GroupedBytes(&'a [u8]),
    Decimal(&'a [u8]),
    Json(&'a [u8]),
    Vector(&'a [u8]),
}

impl<'a> Datum<'a> {
    /// Reads a datum from the start of `rest`.
    pub(crate) fn read(rest: &mut &'a [u8]) -> Result<Self, Fault> {
        let [flag] = take(rest)?;
        let split = |rest: &mut &'a [u8], size: Option<usize>| {
            size.and_then(|size| rest.split_off(..size))
                .ok_or(Fault::Malformed)
        };
        Ok(match flag {
            NULL => Self::Null,
            GROUPED_BYTES => {
                let size = check_prefix(rest).ok();
                Self::GroupedBytes(split(rest, size)?)
            }
            BYTES => {
                let size = usize::try_from(varint(rest)?).ok();
                Self::Bytes(split(rest, size)?)
            }
            INT | TIME => Self::Integer(u64::from_be_bytes(take(rest)?) ^ 1 << 63),
            UINT => Self::Integer(u64::from_be_bytes(take(rest)?)),
            FLOAT => Self::Float(decode_float(take(rest)?)),
            DECIMAL => {
                let size = Decimal::stored_size(rest);
                Self::Decimal(split(rest, size)?)
            }
            VARINT => Self::Integer(varint(rest)? as u64),
            UVARINT => Self::Integer(uvarint(rest)?),
            JSON => {
                let size = rest.len() - Json::split(rest)?.1.len();
                Self::Json(split(rest, Some(size))?)
            }
            VECTOR => {
                let size = Vector::split(rest).map(|(_, after)| rest.len() - after.len());
                Self::Vector(split(rest, size)?)
            }
            _ => return Err(Fault::Unknown("datum flag", flag)),
        })
    }
}

pub(crate) fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Fault> {
    let (first, after) = rest.split_first_chunk().ok_or(Fault::Malformed)?;
    *rest = after;
    Ok(*first)
}

pub(crate) fn uvarint(rest: &mut &[u8]) -> Result<u64, Fault> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let [byte] = take(rest)?;
        if shift == 63 && byte > 1 {
            break;
        }
        value |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Fault::Malformed)
}

fn varint(rest: &mut &[u8]) -> Result<i64, Fault> {
    let zigzag = uvarint(rest)?;
    Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

pub(crate) fn decode_float(bytes: [u8; 8]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    f64::from_bits(if bits >> 63 == 1 {
        bits ^ 1 << 63
    } else {
        !bits
    })
}

pub(crate) fn encode_float(value: f64) -> [u8; 8] {
    let bits = value.to_bits();
    if value >= 0.0 { bits | 1 << 63 } else { !bits }.to_be_bytes()
}
