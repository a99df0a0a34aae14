//! The text of floating-point numbers. Source: `AppendFormatFloat` in `pkg/server/internal/util`, `pkg/types/json_binary.go`.

use std::io::{Cursor, Write};
use std::iter::repeat_n;

use serde_json::ser::{CompactFormatter, Formatter};

use crate::value::write_signed;

/// The digits of a number without leading and trailing zeros.
struct Digits {
    is_negative: bool,
    digits: [u8; 32],
    len: usize,
    /// The number of digits before the decimal point.
    point: i64,
}

impl Digits {
    /// The shortest digits are those of `serde_json`, because it breaks a tie to the even digit as Go does. `Display` rounds it up.
    fn of_double(value: f64) -> Self {
        Self::read(|text| CompactFormatter.write_f64(text, value))
    }

    fn of_float(value: f32) -> Self {
        Self::read(|text| CompactFormatter.write_f32(text, value))
    }

    fn read(write: impl FnOnce(&mut Cursor<[u8; 32]>) -> std::io::Result<()>) -> Self {
        let mut cursor = Cursor::new([0; 32]);
        // No float has a longer text.
        let _ = write(&mut cursor);
        let text = &cursor.get_ref()[..cursor.position() as usize];
        let mut parts = text.split(|byte| *byte == b'e');
        let mantissa = parts.next().unwrap_or_default();
        let exponent = parts
            .next()
            .and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        let mut this = Self {
            is_negative: mantissa.starts_with(b"-"),
            digits: [0; 32],
            len: 0,
            point: exponent.unwrap_or(0),
        };
        let mut is_fraction = false;
        for &byte in mantissa {
            match byte {
                b'.' => is_fraction = true,
                b'0' if this.len == 0 => this.point -= i64::from(is_fraction),
                b'0'..=b'9' => {
                    this.digits[this.len] = byte;
                    this.len += 1;
                    this.point += i64::from(!is_fraction);
                }
                _ => {}
            }
        }
        while this.digits[..this.len].ends_with(b"0") {
            this.len -= 1;
        }
        this
    }

    fn write_fixed(&self, out: &mut Vec<u8>) {
        let digits = &self.digits[..self.len];
        let places = self.point.unsigned_abs() as usize;
        if self.is_negative {
            out.push(b'-');
        }
        if digits.is_empty() {
            out.push(b'0');
        } else if self.point <= 0 {
            out.extend_from_slice(b"0.");
            out.extend(repeat_n(b'0', places));
            out.extend_from_slice(digits);
        } else if places >= digits.len() {
            out.extend_from_slice(digits);
            out.extend(repeat_n(b'0', places - digits.len()));
        } else {
            out.extend_from_slice(&digits[..places]);
            out.push(b'.');
            out.extend_from_slice(&digits[places..]);
        }
    }

    fn write_scientific(self, out: &mut Vec<u8>) {
        let exponent = self.point - 1;
        Self { point: 1, ..self }.write_fixed(out);
        out.push(b'e');
        write_signed(exponent, out);
    }
}

fn is_fixed_double(value: f64) -> bool {
    value == 0.0 || (1e-15..1e15).contains(&value.abs())
}

fn is_fixed_float(value: f32) -> bool {
    value == 0.0 || (1e-15..1e15).contains(&value.abs())
}

pub(crate) fn write_double(value: f64, out: &mut Vec<u8>) {
    if is_fixed_double(value) {
        Digits::of_double(value).write_fixed(out);
    } else {
        Digits::of_double(value).write_scientific(out);
    }
}

/// With an exponent, `SELECT` shows only six digits of a `FLOAT`.
pub(crate) fn write_float(value: f32, out: &mut Vec<u8>) {
    if is_fixed_float(value) {
        Digits::of_float(value).write_fixed(out);
    } else {
        Digits::read(|text| write!(text, "{value:.5e}")).write_scientific(out);
    }
}

/// Like [`write_float`], but with more digits where an import of those six would change the value.
pub(crate) fn write_exact_float(value: f32, out: &mut Vec<u8>) {
    let start = out.len();
    write_float(value, out);
    if is_fixed_float(value) {
        return;
    }
    // TiDB reads a double and narrows it.
    let text = str::from_utf8(&out[start..]).unwrap_or_default();
    if !text.parse::<f64>().is_ok_and(|read| read as f32 == value) {
        out.truncate(start);
        Digits::of_double(f64::from(value)).write_scientific(out);
    }
}

/// An element of a vector never has an exponent.
pub(crate) fn write_element(value: f32, out: &mut Vec<u8>) {
    Digits::of_float(value).write_fixed(out);
}

/// Like [`write_element`], but with more digits where TiDB would refuse those or read another value: it reads a double, checks its range,
/// and narrows it.
pub(crate) fn write_exact_element(value: f32, out: &mut Vec<u8>) {
    let start = out.len();
    write_element(value, out);
    let text = str::from_utf8(&out[start..]).unwrap_or_default();
    let is_same = |read: f64| read.abs() <= f64::from(f32::MAX) && read as f32 == value;
    if !text.parse::<f64>().is_ok_and(is_same) {
        out.truncate(start);
        Digits::of_double(f64::from(value)).write_scientific(out);
    }
}

/// A double in JSON never looks like an integer.
pub(crate) fn write_json(value: f64, out: &mut Vec<u8>) {
    write_double(value, out);
    if is_fixed_double(value) && value.fract() == 0.0 {
        out.extend_from_slice(b".0");
    }
}
