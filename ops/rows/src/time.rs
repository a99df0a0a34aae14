//! Dates and times. Zero and invalid dates occur, so no calendar library is involved. Source: `pkg/types/{time,core_time}.go`.

use crate::value::write_number;

/// The most fractional digits of a second.
pub(crate) const MAX_DIGITS: u8 = 6;
const MICROS: u64 = 1_000_000;

/// A date, with or without a time of day. A `TIMESTAMP` is in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DateTime {
    /// Year, month, day, hour, minute and second.
    parts: [u16; 6],
    micros: u32,
    /// The fractional digits, or `None` for a `DATE`.
    digits: Option<u8>,
}

impl DateTime {
    fn new(mut parts: [u64; 6], mut micros: u64, digits: Option<u8>) -> Option<Self> {
        const LIMITS: [u64; 6] = [9999, 12, 31, 23, 59, 59];
        if micros >= MICROS || parts.iter().zip(LIMITS).any(|(part, limit)| *part > limit) {
            return None;
        }
        if digits.is_none() {
            parts[3..].fill(0);
            micros = 0;
        }
        Some(Self {
            parts: parts.map(|part| part as u16),
            micros: micros as u32,
            digits,
        })
    }

    /// Decodes the form in rows and keys.
    pub(crate) fn unpack(packed: u64, digits: Option<u8>) -> Option<Self> {
        let months = packed >> 46;
        let parts = [
            months / 13,
            months % 13,
            packed >> 41 & 31,
            packed >> 36 & 31,
            packed >> 30 & 63,
            packed >> 24 & 63,
        ];
        Self::new(parts, packed & 0xFF_FFFF, digits)
    }

    /// Decodes the form in JSON.
    pub(crate) fn of_json(bits: u64, digits: Option<u8>) -> Option<Self> {
        let parts = [
            bits >> 50,
            bits >> 46 & 15,
            bits >> 41 & 31,
            bits >> 36 & 31,
            bits >> 30 & 63,
            bits >> 24 & 63,
        ];
        Self::new(parts, bits >> 4 & 0xF_FFFF, digits)
    }

    pub(crate) fn pack(&self) -> u64 {
        let [year, month, day, hour, minute, second] = self.parts.map(u64::from);
        (year * 13 + month) << 46
            | day << 41
            | hour << 36
            | minute << 30
            | second << 24
            | u64::from(self.micros)
    }

    /// Parses what `SELECT` shows; the time may be missing. Fails if the column cannot hold the value exactly.
    pub(crate) fn parse(text: &str, digits: Option<u8>) -> Option<Self> {
        let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00:00"));
        // TiDB would add a century to a short year.
        if date.find('-') != Some(4) {
            return None;
        }
        let [year, month, day] = three_numbers(date, '-')?;
        let ([hour, minute, second], micros) = parse_clock(time, digits.unwrap_or(0))?;
        if digits.is_none() && [hour, minute, second] != [0; 3] {
            return None;
        }
        Self::new([year, month, day, hour, minute, second], micros, digits)
    }

    /// Returns whether it has a date such as `2023-02-31` or `2024-00-00`. The zero date does not count.
    pub fn has_invalid_date(&self) -> bool {
        let [year, month, day, ..] = self.parts;
        let is_leap_year = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let days = match month {
            0 => return (year, day) != (0, 0),
            2 => 28 + u16::from(is_leap_year),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        !(1..=days).contains(&day)
    }

    pub(crate) fn write_text(&self, out: &mut Vec<u8>) {
        let [year, month, day, hour, minute, second] = self.parts.map(u64::from);
        write_number(year, 4, out);
        out.push(b'-');
        write_number(month, 2, out);
        out.push(b'-');
        write_number(day, 2, out);
        if let Some(digits) = self.digits {
            out.push(b' ');
            write_clock([hour, minute, second], self.micros.into(), digits, out);
        }
    }
}

/// A value of `TIME`, which is a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time {
    pub(crate) nanos: i64,
    pub(crate) digits: u8,
}

impl Time {
    /// Parses what `SELECT` shows. Fails if the column cannot hold the value exactly.
    pub(crate) fn parse(text: &str, digits: u8) -> Option<Self> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let ([hours, minutes, seconds], micros) = parse_clock(unsigned, digits)?;
        if hours > 838 || minutes > 59 || seconds > 59 {
            return None;
        }
        let nanos = ((((hours * 60 + minutes) * 60 + seconds) * MICROS + micros) * 1000) as i64;
        let nanos = if text.starts_with('-') { -nanos } else { nanos };
        Some(Self { nanos, digits })
    }

    pub(crate) fn write_text(&self, out: &mut Vec<u8>) {
        if self.nanos < 0 {
            out.push(b'-');
        }
        let micros = self.nanos.unsigned_abs() / 1000;
        let seconds = micros / MICROS;
        write_clock(
            [seconds / 3600, seconds / 60 % 60, seconds % 60],
            micros % MICROS,
            self.digits,
            out,
        );
    }
}

fn write_clock([hour, minute, second]: [u64; 3], micros: u64, digits: u8, out: &mut Vec<u8>) {
    write_number(hour, 2, out);
    out.push(b':');
    write_number(minute, 2, out);
    out.push(b':');
    write_number(second, 2, out);
    if digits > 0 {
        out.push(b'.');
        write_number(micros, MAX_DIGITS.into(), out);
        out.truncate(out.len() - usize::from(MAX_DIGITS - digits));
    }
}

fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn three_numbers(text: &str, separator: char) -> Option<[u64; 3]> {
    let mut parts = text.splitn(3, separator).map(number);
    Some([parts.next()??, parts.next()??, parts.next()??])
}

fn parse_clock(text: &str, digits: u8) -> Option<([u64; 3], u64)> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > usize::from(digits) {
        return None;
    }
    Some((
        three_numbers(clock, ':')?,
        number(&format!("{fraction:0<6}"))?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_invalid_unless_the_calendar_has_it_or_it_is_zero() {
        let is_invalid = |text| DateTime::parse(text, None).unwrap().has_invalid_date();
        for valid in ["0000-00-00", "2024-02-29", "2000-02-29", "2023-12-31"] {
            assert!(!is_invalid(valid), "{valid}");
        }
        for invalid in [
            "2023-02-29",
            "1900-02-29",
            "2024-04-31",
            "2024-00-00",
            "2024-01-00",
            "0000-00-01",
        ] {
            assert!(is_invalid(invalid), "{invalid}");
        }
    }
}
