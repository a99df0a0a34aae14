//! `DECIMAL`. Source: `pkg/types/mydecimal.go`.

use std::fmt;

/// The most digits of a column.
pub(crate) const MAX_PRECISION: u8 = 65;
/// The most digits that TiDB computes with, and so stores.
const MAX_STORED: usize = 81;
/// The digits of a word of four bytes.
const WORD: usize = 9;
/// The bytes that a group of up to nine digits takes.
const GROUP_BYTES: [usize; WORD + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];
/// The digits, a sign, a leading zero and a point.
const MAX_TEXT: usize = MAX_PRECISION as usize + 3;

/// A decimal number with the scale of its column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Decimal {
    /// Zeros follow the text.
    text: [u8; MAX_TEXT],
    len: u8,
}

impl fmt::Debug for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.text().escape_ascii())
    }
}

/// The sizes in digits of the stored groups: those that fill no word come first in the integer part and last in the fraction.
fn groups(integer: usize, scale: usize) -> impl Iterator<Item = usize> {
    let words = std::iter::repeat_n(WORD, integer / WORD + scale / WORD);
    let all = [integer % WORD]
        .into_iter()
        .chain(words)
        .chain([scale % WORD]);
    all.filter(|digits| *digits > 0)
}

impl Decimal {
    /// The size of the stored decimal at the start of `bytes`, with its precision and scale.
    pub(crate) fn stored_size(bytes: &[u8]) -> Option<usize> {
        let &[precision, scale] = bytes.first_chunk()?;
        let integer = precision.checked_sub(scale)?;
        let groups = groups(integer.into(), scale.into());
        Some(2 + groups.map(|digits| GROUP_BYTES[digits]).sum::<usize>())
    }

    /// Decodes a stored decimal, and rounds it to the scale of its column.
    pub(crate) fn decode(bytes: &[u8], scale: u8) -> Option<Self> {
        let (&[precision, stored_scale], mut rest) = bytes.split_first_chunk()?;
        let integer = usize::from(precision.checked_sub(stored_scale)?);
        let is_negative = rest.first()? & 0x80 == 0;
        let mask = if is_negative { 0xFF } else { 0 };
        let mut sign = 0x80;
        let mut digits = [0; MAX_STORED];
        let mut len = 0;
        for count in groups(integer, stored_scale.into()) {
            let mut word = 0u32;
            for byte in rest.split_off(..GROUP_BYTES[count])? {
                word = word << 8 | u32::from(byte ^ mask ^ sign);
                sign = 0;
            }
            for digit in digits.get_mut(len..len + count)?.iter_mut().rev() {
                *digit = b'0' + (word % 10) as u8;
                word /= 10;
            }
            if word != 0 {
                return None;
            }
            len += count;
        }
        if !rest.is_empty() {
            return None;
        }
        Self::round(is_negative, &digits[..len], integer as i64, scale)
    }

    /// Parses a number, and rounds it to `scale`. Also returns whether that kept its value.
    pub(crate) fn parse(text: &str, scale: u8) -> Option<(Self, bool)> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (integer, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits = [integer.as_bytes(), fraction.as_bytes()].concat();
        if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let point = integer.len() as i64 + i64::from(exponent.parse::<i16>().ok()?);
        let kept = usize::try_from(point + i64::from(scale)).unwrap_or(0);
        let is_exact = digits.iter().skip(kept).all(|digit| *digit == b'0');
        let decimal = Self::round(text.starts_with('-'), &digits, point, scale)?;
        Some((decimal, is_exact))
    }

    /// Rounds half away from zero. `point` digits are before the decimal point. Fails if no column can hold the result.
    fn round(is_negative: bool, digits: &[u8], point: i64, scale: u8) -> Option<Self> {
        let zeros = digits.iter().take_while(|digit| **digit == b'0').count();
        let (digits, point) = (&digits[zeros..], point - zeros as i64);
        let integer = if digits.is_empty() {
            0
        } else {
            point.max(0) as usize
        };
        let digit = |at: i64| {
            let digit = usize::try_from(at).ok().and_then(|at| digits.get(at));
            digit.copied().unwrap_or(b'0')
        };
        // The first place takes a carry, or is the zero before the point.
        let mut places = [b'0'; MAX_PRECISION as usize + 1];
        let places = places.get_mut(..1 + integer + usize::from(scale))?;
        for (place, at) in places[1..].iter_mut().zip(point - integer as i64..) {
            *place = digit(at);
        }
        if digit(point + i64::from(scale)) >= b'5' {
            let last = places.iter().rposition(|place| *place != b'9')?;
            places[last] += 1;
            places[last + 1..].fill(b'0');
        }
        let is_negative = is_negative && places.iter().any(|place| *place != b'0');
        let (whole, fraction) = places.split_at(1 + integer);
        let whole = &whole[usize::from(integer > 0 && whole[0] == b'0')..];
        let sign = &b"-"[..usize::from(is_negative)];
        let point = &b"."[..usize::from(scale > 0)];
        let mut text = [0; MAX_TEXT];
        let mut len = 0;
        for part in [sign, whole, point, fraction] {
            text[len..len + part.len()].copy_from_slice(part);
            len += part.len();
        }
        Some(Self {
            text,
            len: len as u8,
        })
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text[..usize::from(self.len)]
    }

    /// The stored form for the column that the value belongs to. Fails if it has too many digits for it.
    pub(crate) fn encode(&self, precision: u8, scale: u8) -> Option<Vec<u8>> {
        let digits = self.text().iter().filter(|byte| byte.is_ascii_digit());
        let digits: Vec<u8> = digits
            .map(|digit| digit - b'0')
            .skip_while(|digit| *digit == 0)
            .collect();
        let zeros = usize::from(precision).checked_sub(digits.len())?;
        let mut digits = std::iter::repeat_n(0, zeros).chain(digits);
        let mask = if self.text().starts_with(b"-") {
            u32::MAX
        } else {
            0
        };
        let mut out = vec![precision, scale];
        for count in groups(precision.checked_sub(scale)?.into(), scale.into()) {
            let group = digits.by_ref().take(count);
            let word = group.fold(0, |word, digit| word * 10 + u32::from(digit));
            out.extend_from_slice(&(word ^ mask).to_be_bytes()[4 - GROUP_BYTES[count]..]);
        }
        *out.get_mut(2)? ^= 0x80;
        Some(out)
    }
}
