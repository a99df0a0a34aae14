//! Sizes, durations and shares as people write them: `256MiB`, `3m`, `50%`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// A number of bytes, written with a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ByteSize(u64);

/// A length of time, written with units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Span(Duration);

/// A share, written in hundredths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Percent(u32);

impl JsonSchema for Percent {
    fn schema_name() -> Cow<'static, str> {
        "Percent".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": r"^[1-9][0-9]*\s*%$" })
    }
}

impl JsonSchema for ByteSize {
    fn schema_name() -> Cow<'static, str> {
        "ByteSize".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": r"^[0-9]+(\.[0-9]+)?\s*([KMGTkmgt][Ii]?[Bb]?|[Bb])\s*$" })
    }
}

impl JsonSchema for Span {
    fn schema_name() -> Cow<'static, str> {
        "Span".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": r"^\s*(0\s*|([0-9][0-9\s]*[A-Za-zµ]+\s*)+)$" })
    }
}

/// Largest unit first, so that printing picks the shortest exact form.
const UNITS: [(&str, u64); 5] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("B", 1),
];

impl ByteSize {
    /// So many KiB.
    pub const fn kib(n: u64) -> Self {
        ByteSize(n << 10)
    }

    /// So many MiB.
    pub const fn mib(n: u64) -> Self {
        ByteSize(n << 20)
    }

    /// Bytes.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("`{text}` is not a size: write for example `256MiB`");
        let is_number = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
        let end = text.bytes().take_while(is_number).count();
        let (number, unit) = text.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let unit = unit.trim();
        let (_, factor) = UNITS
            .iter()
            .find(|(name, _)| unit.eq_ignore_ascii_case(name) || short_unit(unit, name))
            .ok_or_else(wrong)?;
        let whole: u64 = whole.parse().map_err(|_| wrong())?;
        let bytes = whole.checked_mul(*factor).ok_or_else(wrong)?;
        let part = part_of(*factor, fraction).ok_or_else(wrong)?;
        // `512.` has no digits after its point.
        let is_complete = !number.ends_with('.');
        let sum = bytes.checked_add(part).filter(|_| is_complete);
        sum.map(ByteSize).ok_or_else(wrong)
    }
}

/// TiKV also accepts `MB` and means MiB; people write `M`, and `Mi` in Kubernetes.
fn short_unit(unit: &str, name: &str) -> bool {
    let forms = [
        &name.replace('i', "")[..],
        &name[..1],
        &name[..name.len() - 1],
    ];
    name.len() == 3 && forms.iter().any(|form| unit.eq_ignore_ascii_case(form))
}

/// The bytes of a decimal fraction of a unit, without a rest of less than a byte.
fn part_of(factor: u64, fraction: &str) -> Option<u64> {
    if fraction.is_empty() {
        return Some(0);
    }
    let digits = u32::try_from(fraction.len()).ok()?;
    let scale = 10_u128.checked_pow(digits)?;
    let part = fraction.parse::<u128>().ok()?.checked_mul(factor.into())?;
    u64::try_from(part / scale).ok()
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, factor) = UNITS
            .iter()
            .find(|(_, factor)| self.0 >= *factor && self.0.is_multiple_of(*factor))
            .unwrap_or(&("B", 1));
        write!(f, "{}{name}", self.0 / factor)
    }
}

impl TryFrom<String> for ByteSize {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ByteSize> for String {
    fn from(size: ByteSize) -> String {
        size.to_string()
    }
}

impl Span {
    /// So many seconds.
    pub const fn from_secs(secs: u64) -> Self {
        Span(Duration::from_secs(secs))
    }

    /// The length.
    pub const fn get(self) -> Duration {
        self.0
    }
}

impl Percent {
    /// So many hundredths, one at least.
    pub const fn new(hundredths: u32) -> Self {
        Percent(if hundredths == 0 { 1 } else { hundredths })
    }

    /// Hundredths, one at least.
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl FromStr for Percent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text
            .strip_suffix('%')
            .and_then(|n| n.trim_end().parse().ok());
        let share = number.filter(|number| *number > 0).map(Percent);
        share.ok_or_else(|| format!("`{text}` is not a share: write for example `50%`"))
    }
}

impl TryFrom<String> for Percent {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

impl From<Percent> for String {
    fn from(share: Percent) -> String {
        share.to_string()
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

impl TryFrom<String> for Span {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        pitr_notation::time::parse_duration(&text)
            .map(Span)
            .map_err(|error| {
                format!("`{text}` is not a duration ({error}): write for example `3m`")
            })
    }
}

impl From<Span> for String {
    fn from(span: Span) -> String {
        span.to_string()
    }
}

/// A length of time, or `auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Interval {
    /// The program chooses.
    Auto,
    /// This length.
    Fixed(Span),
}

impl JsonSchema for Interval {
    fn schema_name() -> Cow<'static, str> {
        "Interval".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": r"^\s*(auto|0\s*|([0-9][0-9\s]*[A-Za-zµ]+\s*)+)$" })
    }
}

impl TryFrom<String> for Interval {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("auto") {
            return Ok(Interval::Auto);
        }
        Span::try_from(text)
            .map(Interval::Fixed)
            .map_err(|error| format!("{error}, or `auto`"))
    }
}

impl From<Interval> for String {
    fn from(interval: Interval) -> String {
        match interval {
            Interval::Auto => "auto".to_owned(),
            Interval::Fixed(span) => span.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_with_binary_units_and_print_back() {
        for (text, bytes) in [("256MiB", 256 << 20), ("1GiB", 1 << 30), ("17B", 17)] {
            let size: ByteSize = text.parse().unwrap();
            assert_eq!(size.get(), bytes);
            assert_eq!(size.to_string(), text);
        }
        assert_eq!("5MB".parse::<ByteSize>(), Ok(ByteSize::mib(5)));
        assert_eq!("5 kib".parse::<ByteSize>(), Ok(ByteSize::kib(5)));
        for half_a_gib in ["512M", "512Mi", "0.5GiB", "0.5g"] {
            assert_eq!(half_a_gib.parse(), Ok(ByteSize::mib(512)), "{half_a_gib}");
        }
    }

    #[test]
    fn shares_have_a_percent_sign() {
        let share: Percent = "150 %".parse().unwrap();
        assert_eq!((share.get(), share.to_string()), (150, "150%".to_owned()));
        for text in ["50", "0%", "-1%", "0.5%", "%", ""] {
            assert!(text.parse::<Percent>().is_err(), "{text}");
        }
    }

    #[test]
    fn what_is_no_size_is_refused() {
        for text in [
            "",
            "MiB",
            "5",
            "5.",
            ".5GiB",
            "-5MiB",
            "99999999999TiB",
            "5 parsecs",
        ] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
    }

    #[test]
    fn spans_read_and_print_in_human_units() {
        let span = Span::try_from("1m 30s".to_owned()).unwrap();
        assert_eq!(span.get(), Duration::from_secs(90));
        assert_eq!(String::from(span), "1m 30s");
        assert!(Span::try_from("fast".to_owned()).is_err());
    }
}
