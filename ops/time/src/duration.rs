//! Durations such as `90s`, `7d` and `1y6mo`. Units ignore case, except that `m` is minutes and `M` is months.

use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// Longer than a month, and no longer than a year.
const ALMOST_A_YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const UNITS: &str = "`m` is minutes, and `M` is months; write `min` or `mo` to be explicit";

/// Why a text is not a duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DurationError(String);

/// The usual length of a setting, which decides whether `6m` or `6M` alone is suspicious.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationScale {
    /// Rarely months, like an interval or a timeout.
    Short,
    /// Rarely minutes, like a retention period.
    Long,
    /// Either.
    Any,
}

/// Parses a duration. Callers show its [warning](duration_warning).
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let normalized: String = tokens(text).iter().map(|token| normalize(token)).collect();
    let duration =
        humantime::parse_duration(&normalized).map_err(|error| DurationError(error.to_string()))?;
    if has_doubtful_months(&units(text)) {
        return Err(DurationError(format!("it is ambiguous: {UNITS}")));
    }
    Ok(duration)
}

/// A warning if a valid duration seems to confuse minutes and months.
pub fn duration_warning(text: &str, scale: DurationScale) -> Option<String> {
    parse_duration(text).ok()?;
    let units = units(text);
    let is_only = |name| matches!(&units[..], [(unit, _)] if unit == name);
    let meaning = if has_doubtful_minutes(&units) || (scale == DurationScale::Long && is_only("m"))
    {
        "minutes, not months"
    } else if scale == DurationScale::Short && is_only("M") {
        "months, not minutes"
    } else {
        return None;
    };
    Some(format!("`{text}` counts {meaning}: {UNITS}"))
}

/// Whether `m` stands where months belong: after years, or before days or longer units.
fn has_doubtful_minutes(units: &[(String, Duration)]) -> bool {
    units.iter().zip(units.iter().skip(1)).any(
        |((first, first_length), (second, second_length))| {
            (second == "m" && *first_length >= ALMOST_A_YEAR)
                || (first == "m" && *second_length >= DAY)
        },
    )
}

/// Whether `M` stands where minutes belong: after weeks or shorter units, or before seconds.
fn has_doubtful_months(units: &[(String, Duration)]) -> bool {
    units.iter().zip(units.iter().skip(1)).any(
        |((first, first_length), (second, second_length))| {
            (second == "M" && *first_length <= WEEK) || (first == "M" && *second_length < HOUR)
        },
    )
}

/// The units as they were written, and their lengths.
fn units(text: &str) -> Vec<(String, Duration)> {
    let with_length = |token: String| {
        let length = humantime::parse_duration(&format!("1{}", normalize(&token))).ok()?;
        Some((token, length))
    };
    tokens(text).into_iter().filter_map(with_length).collect()
}

/// Splits a text into runs of letters and runs of other characters.
fn tokens(text: &str) -> Vec<String> {
    let characters: Vec<char> = text.chars().collect();
    characters
        .chunk_by(|a, b| a.is_alphabetic() == b.is_alphabetic())
        .map(String::from_iter)
        .collect()
}

/// `humantime` lacks `mo`, and the upper-case units that Kubernetes objects may have.
fn normalize(token: &str) -> String {
    let lower = token.to_ascii_lowercase();
    if token == "M" || lower == "mo" {
        "months".to_owned()
    } else {
        lower
    }
}

#[cfg(test)]
mod tests {
    use super::DurationScale::{Any, Long, Short};
    use super::*;

    const MONTH: u64 = 2_630_016;
    const YEAR: u64 = 31_557_600;

    #[test]
    fn unambiguous_units_ignore_case() {
        for (text, seconds) in [
            ("7D", 604_800),
            ("1W", 604_800),
            ("24H", 86_400),
            ("2 Days", 172_800),
            ("1H30MIN", 5400),
            ("1mo", MONTH),
            ("1Y6M", YEAR + 6 * MONTH),
            ("1y6m", YEAR + 360),
            ("0", 0),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_secs(seconds)),
                "{text}"
            );
        }
        for text in ["1H30M", "1h30M", "5M30s", "7", "", "D", "-1D", "7X"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_likely_confusion_of_minutes_and_months_gets_a_warning() {
        for (text, scale) in [
            ("1y6m", Any),
            ("1 Year 6m", Short),
            ("3m15d", Any),
            ("10M", Short),
            ("84m", Long),
        ] {
            assert!(
                duration_warning(text, scale).is_some_and(|warning| warning.contains("`M`")),
                "{text}"
            );
        }
        for (text, scale) in [
            ("1y6M", Short),
            ("1y6min", Long),
            ("1h30m", Long),
            ("1d30m", Any),
            ("3m", Short),
            ("6M", Long),
            ("1mo", Short),
        ] {
            assert_eq!(duration_warning(text, scale), None, "{text}");
        }
    }
}
