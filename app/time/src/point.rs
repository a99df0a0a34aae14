//! Points in time as flags take them.
//!
//! A TSO, Unix time, RFC 3339 with offset, BR's `2006-01-02 15:04:05+0800`, `-10m` (before now) or `latest`; and what a
//! clock on the wall shows, see [`wall_clock`](super::wall_clock). "Now" and "latest" of the cluster are given by the
//! caller.

use std::time::Duration;

use jiff::{Timestamp, ZonedDateTime};
use pitr_format::Ts;

use crate::characters::normalized;
use crate::duration::{DurationScale, duration_warning, parse_duration};
use crate::wall_clock::{self, Here};
use crate::zone::{UnknownZone, local_clock};

/// A point as it was written; [`Point::resolve`] makes a ts of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Point {
    /// A timestamp of the oracle, taken as it is.
    Tso(Ts),
    /// A wall clock instant, unix milliseconds: everything committed up to that millisecond's begin.
    Instant(u64),
    /// That long before now.
    Ago(Duration),
    /// The newest point that the archive can restore.
    Latest,
}

/// Why a text is not a point in time, or cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// None of the forms.
    #[error(
        "`{0}` is not a point in time: write it like `{now}` (now), `20:48` or `-10m`, or give a TSO or `latest`",
        now = local_clock().strftime("%F %T%:z")
    )]
    Unknown(String),
    /// Digits, but too many or too few.
    #[error(
        "`{0}` is neither a TSO, which has 18 digits, nor Unix time, which has 10 digits in seconds, 13 in milliseconds, \
         16 in microseconds and 19 in nanoseconds"
    )]
    UnknownNumber(String),
    /// `4.70630700887572E+17`
    #[error(
        "`{0}` is a TSO without its last digits: spreadsheets, JavaScript and jq round such large numbers. Take it from \
         a field that ends with `_str`, as text"
    )]
    RoundedNumber(String),
    /// A day is no moment.
    #[error("`{text}` has no time of day: use `{paste}`, or change it to the intended time")]
    NoTime {
        /// What was given.
        text: String,
        /// Its begin.
        paste: String,
    },
    /// `12/11/2026` is a day of November for some and of December for others.
    #[error("`{text}` is ambiguous: use `{day_first}` or `{month_first}`")]
    TwoDays {
        /// What was given.
        text: String,
        /// If the day stands before the month.
        day_first: String,
        /// If the month stands before the day.
        month_first: String,
    },
    /// A local time on a machine whose time zone is unknown.
    #[error(
        "`{text}` is a local time, but the time zone of this machine is unknown: {reason}. Correct that, or add the \
         UTC offset to the time, for example `+08:00`"
    )]
    NoLocalZone {
        /// What was given.
        text: String,
        /// Which name is wrong.
        reason: UnknownZone,
    },
    /// An unknown abbreviation or remark, which may name a time zone.
    #[error(
        "`{text}`: the time zone `{zone}` is unknown. Replace it with the UTC offset; if the time is local to this \
         machine, use `{paste}`"
    )]
    ForeignZone {
        /// What was given.
        text: String,
        /// The word behind the time.
        zone: String,
        /// The same time in the zone of this machine.
        paste: String,
    },
    /// The abbreviation of a time zone that is not the zone of this machine.
    #[error(
        "`{text}`: `{zone}` is not the time zone of this machine at that time. Use a UTC offset instead: {choices}"
    )]
    AmbiguousZone {
        /// What was given.
        text: String,
        /// The abbreviation.
        zone: String,
        /// The time in each zone that has this abbreviation.
        choices: String,
    },
    /// Clocks that were put back show a time twice, and none of what they skip when they are put forward.
    #[error(
        "`{text}` is ambiguous or does not exist because of a clock change: use `{earlier}` or `{later}`"
    )]
    ClockChange {
        /// What was given.
        text: String,
        /// By the clock before the change.
        earlier: String,
        /// By the clock after it.
        later: String,
    },
    /// `10:00 UTC (UTC+8)`
    #[error("`{0}` has time zones with different offsets: remove the wrong one")]
    ConflictingZones(String),
    /// A printed point of which only one form was edited.
    #[error("`{0}` contains different points in time: specify only one of them")]
    ConflictingTimes(String),
    /// `latest` without any checkpoint.
    #[error("`latest` means the newest checkpoint of the archive, and it has none")]
    NoLatest,
}

impl Point {
    /// The [warning](duration_warning) for the duration of a relative time, or what was ignored or assumed in another time.
    pub fn warning(text: &str, scale: DurationScale) -> Option<String> {
        if let Some(span) = relative_part(&normalized(text)) {
            return duration_warning(span, scale);
        }
        let here = Here::now();
        let warnings = wall_clock::read(text, &here).ok()?.warnings;
        (!warnings.is_empty() && read_repeated(text, &here).is_none()).then(|| warnings.join("; "))
    }

    /// Reads any of the forms.
    pub fn parse(text: &str) -> Result<Self, TimeError> {
        Ok(Self::read(text)?.0)
    }

    /// [`Point::parse`]; also whether the text left something open, such as the day or the offset from UTC, so that the
    /// caller should show what was understood.
    pub fn read(text: &str) -> Result<(Self, bool), TimeError> {
        read_at(text, &Here::now())
    }

    /// [`Point::read`] of a point that lies ahead: `20:48` is the next time that the clock shows it.
    pub fn read_ahead(text: &str) -> Result<(Self, bool), TimeError> {
        read_ahead_at(text, &Here::now())
    }

    /// The ts it means, given the present and the archive's largest checkpoint.
    pub fn resolve(&self, now: Ts, latest: Option<Ts>) -> Result<Ts, TimeError> {
        Ok(match self {
            Point::Tso(ts) => *ts,
            Point::Instant(ms) => Ts::compose(*ms, 0),
            Point::Ago(span) => {
                let back = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
                Ts::compose(now.physical_ms().saturating_sub(back), 0)
            }
            Point::Latest => latest.ok_or(TimeError::NoLatest)?,
        })
    }
}

/// The duration in `-1h` or `1h ago`.
fn relative_part(text: &str) -> Option<&str> {
    text.strip_prefix('-').or_else(|| text.strip_suffix(" ago"))
}

fn read_ahead_at(text: &str, here: &Here) -> Result<(Point, bool), TimeError> {
    // The last time until then is the next one from now on.
    let in_a_day = here.in_a_day().ok_or_else(|| unknown(text))?;
    read_at(text, &in_a_day)
}

fn read_at(text: &str, here: &Here) -> Result<(Point, bool), TimeError> {
    read_repeated(text, here).unwrap_or_else(|| read_single(text, here))
}

/// Reads one point in several forms, as commands print it: `TSO (LOCAL; UTC)`, `TSO LOCAL`, or a part of these.
fn read_repeated(given: &str, here: &Here) -> Option<Result<(Point, bool), TimeError>> {
    let mut text = normalized(given);
    if let Some((first, rest)) = text.split_once(' ')
        && matches!(read_number(first, given), Some(Ok((Point::Tso(_), _))))
    {
        text = format!("{first};{rest}");
    }
    text.find(['(', ')', ';'])?;

    let mut forms = Vec::new();
    for form in text
        .split(['(', ')', ';'])
        .filter(|form| !form.trim().is_empty())
    {
        let (point, is_open) = read_single(form, here).ok()?;
        let ms = match point {
            Point::Tso(ts) => ts.physical_ms(),
            Point::Instant(ms) => ms,
            Point::Ago(_) | Point::Latest => return None,
        };
        forms.push((point, is_open, ms));
    }
    // A TSO is the most precise form.
    let (best, is_open, ms) = forms
        .iter()
        .min_by_key(|(point, ..)| matches!(point, Point::Instant(_)))?;
    let agree = forms
        .iter()
        .all(|(point, ..)| point == best || *point == Point::Instant(*ms));
    let point = agree.then(|| (best.clone(), *is_open));
    Some(point.ok_or_else(|| TimeError::ConflictingTimes(given.to_owned())))
}

fn read_single(given: &str, here: &Here) -> Result<(Point, bool), TimeError> {
    let text = &normalized(given)[..];
    if text == "latest" {
        return Ok((Point::Latest, false));
    }
    if let Some(span) = relative_part(text) {
        // `-10M` is ten months, and often meant as minutes.
        let is_open = span.contains('M');
        let span = parse_duration(span).map_err(|_| unknown(given))?;
        return Ok((Point::Ago(span), is_open));
    }
    // `date -d` and systemd write Unix time with an `@`.
    if let Some(number) = read_number(text.strip_prefix('@').unwrap_or(text), given) {
        return number;
    }
    let (at, is_open) = match parse_instant(text) {
        Some(at) => (at, false),
        None => (wall_clock::read(given, here)?.at.timestamp(), true),
    };
    let ms = u64::try_from(at.as_millisecond()).map_err(|_| unknown(given))?;
    Ok((Point::Instant(ms), is_open))
}

/// Numbers are told apart by their digits: a TSO has 18 from 1982 to 2090, and Unix time in each of its units has another
/// count from 2001 to 2286. `None` if the text is no number. Errors quote `given`.
fn read_number(text: &str, given: &str) -> Option<Result<(Point, bool), TimeError>> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if !is_digits(whole) || !is_digits(fraction) {
        let number = text.replace(',', ".").parse::<f64>();
        let is_rounded = number.is_ok_and(|number| number.is_finite() && number >= 1e17);
        return is_rounded.then(|| Err(TimeError::RoundedNumber(given.to_owned())));
    }
    let is_whole = whole == text;
    let number = whole.parse::<u64>().ok();
    let unix = |ms: u64| Ok((Point::Instant(ms), true));
    Some(match (whole.len(), number) {
        // As a TSO and as Unix time it is the same: the begin of everything. The other one is BR's "no end".
        (1, Some(ts @ 0)) | (18, Some(ts)) | (20, Some(ts @ u64::MAX)) if is_whole => {
            Ok((Point::Tso(Ts::new(ts)), false))
        }
        (19, Some(ts)) if is_whole && whole.starts_with('0') => {
            Ok((Point::Tso(Ts::new(ts)), false))
        }
        // `date +%s.%N`
        (10, Some(seconds)) => {
            let digits = fraction.bytes().chain(*b"000").take(3);
            let ms = digits.fold(0, |ms, digit| ms * 10 + u64::from(digit - b'0'));
            unix(seconds * 1000 + ms)
        }
        (13, Some(ms)) => unix(ms),
        (16, Some(micros)) if is_whole => unix(micros / 1000),
        (19, Some(nanos)) if is_whole => unix(nanos / 1_000_000),
        _ if is_whole => Err(TimeError::UnknownNumber(given.to_owned())),
        _ if whole.len() >= 18 => Err(TimeError::RoundedNumber(given.to_owned())),
        // `20.48`
        _ => Err(unknown(given)),
    })
}

/// RFC 3339, or BR's form with a blank and an offset without colon; seconds may be left out. A blank may stand before the
/// offset, as `br log status` prints it.
fn parse_instant(text: &str) -> Option<Timestamp> {
    // A `Timestamp` would ignore a zone in brackets that contradicts the offset.
    if text.contains('[') && text.parse::<ZonedDateTime>().is_err() {
        return None;
    }
    if let Ok(at) = text.parse::<Timestamp>() {
        return Some(at);
    }
    let formats = [
        "%Y-%m-%d %H:%M:%S%.f %z",
        "%Y-%m-%dT%H:%M:%S%.f %z",
        "%Y-%m-%d %H:%M %z",
        "%Y-%m-%dT%H:%M %z",
        "%Y-%m-%d %H:%M:%S%.f %:z",
    ];
    let parse = |format: &&str| Timestamp::strptime(format, text).ok();
    formats.iter().find_map(parse)
}

pub(super) fn unknown(text: &str) -> TimeError {
    TimeError::Unknown(text.to_owned())
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;
    use proptest::prelude::*;

    use super::*;

    const NOW: Ts = Ts::compose(1_795_313_719_643, 7);

    fn resolved(text: &str) -> Ts {
        Point::parse(text)
            .unwrap()
            .resolve(NOW, Some(Ts::new(42)))
            .unwrap()
    }

    #[test]
    fn all_wall_clock_forms_mean_the_same_instant() {
        let expected = Ts::compose(1_795_309_828_000, 0);
        for text in [
            "2026-11-22T01:10:28Z",
            "2026-11-22T09:10:28+08:00",
            "2026-11-22 09:10:28+0800",
            "2026-11-22 01:10:28+0000",
            "2026-11-22T09:10:28+0800",
            "2026-11-22 09:10:28.000+0800",
            "2026-11-22 01:10:28.000 +0000",
            "2026-11-22 09:10:28 +0800",
            "2026-11-22 09:10:28 +08:00",
        ] {
            assert_eq!(resolved(text), expected, "{text}");
        }
        assert_eq!(
            resolved("2026-11-22 09:10:28.315+0800").physical_ms(),
            1_795_309_828_315
        );
    }

    #[test]
    fn a_minus_counts_back_from_now() {
        let ten_minutes = resolved("-10m");
        assert_eq!(
            NOW.physical_ms() - ten_minutes.physical_ms(),
            10 * 60 * 1000
        );
        assert_eq!(ten_minutes.logical(), 0);
        assert_eq!(
            NOW.physical_ms() - resolved("-1h 30s").physical_ms(),
            3_630_000
        );
    }

    #[test]
    fn latest_is_the_archives_bound_and_fails_without_one() {
        assert_eq!(resolved("latest"), Ts::new(42));
        assert_eq!(Point::Latest.resolve(NOW, None), Err(TimeError::NoLatest));
    }

    #[test]
    fn a_number_is_a_tso_or_unix_time_by_its_digits() {
        let tso = 470_629_699_633_807_361;
        for (text, ts) in [
            ("470629699633807361", tso),
            ("0", 0),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(Point::read(text), Ok((Point::Tso(Ts::new(ts)), false)));
        }
        for (text, ms) in [
            ("1797829740", 1_797_829_740_000),
            ("1797829740.25", 1_797_829_740_250),
            ("1797829740.123456789", 1_797_829_740_123),
            ("1797829740123", 1_797_829_740_123),
            ("1797829740123456", 1_797_829_740_123),
            ("1797829740123456789", 1_797_829_740_123),
        ] {
            // Said on stderr, since a rule chose the meaning.
            assert_eq!(Point::read(text), Ok((Point::Instant(ms), true)), "{text}");
        }
        for text in [
            "5",
            "20261220",
            "20261220234652",
            "47062969963380736",
            "99999999999999999999",
        ] {
            let refused = Point::parse(text).unwrap_err();
            assert_eq!(refused, TimeError::UnknownNumber(text.to_owned()));
        }
        // Of spreadsheets, of Python.
        for text in [
            "4.70629699633807E+17",
            "4,70629699633807E+17",
            "470629699633807360.0",
        ] {
            let refused = Point::parse(text).unwrap_err();
            assert_eq!(refused, TimeError::RoundedNumber(text.to_owned()));
        }
    }

    type Read = fn(&str, &Here) -> Result<(Point, bool), TimeError>;

    fn here(zoned: &str) -> Here {
        let now: jiff::ZonedDateTime = zoned.parse().unwrap();
        Here {
            now: now.timestamp(),
            zone: Ok(now.time_zone().clone()),
        }
    }

    fn read_by(read: Read, here: &Here, text: &str) -> Result<(String, bool), TimeError> {
        let (point, is_open) = read(text, here)?;
        let Point::Instant(ms) = point else {
            panic!("{text}: {point:?}")
        };
        let at = Timestamp::from_millisecond(ms as i64).unwrap();
        Ok((at.to_string(), is_open))
    }

    /// Read on a machine in Berlin at half past five in the afternoon.
    fn in_berlin(text: &str) -> Result<(String, bool), TimeError> {
        read_by(read_at, &here("2026-12-18T17:30:00[Europe/Berlin]"), text)
    }

    #[test]
    fn a_clock_on_the_wall_is_read_in_the_zone_of_this_machine() {
        for (text, utc) in [
            ("2026-12-17 20:48", "2026-12-17T19:48:00Z"),
            ("2026-12-17T20:48:05", "2026-12-17T19:48:05Z"),
            ("2026-12-17 20:48:00.250", "2026-12-17T19:48:00.25Z"),
            ("2026-07-17 20:48", "2026-07-17T18:48:00Z"),
            ("2026-12-17 20:48 CET", "2026-12-17T19:48:00Z"),
            ("2026-12-17 20:48 UTC", "2026-12-17T20:48:00Z"),
            // The last time that the clock showed it.
            ("17:30", "2026-12-18T16:30:00Z"),
            ("17:30:01", "2026-12-17T16:30:01Z"),
            ("20:48", "2026-12-17T19:48:00Z"),
            ("8:05", "2026-12-18T07:05:00Z"),
            ("17:00 UTC", "2026-12-17T17:00:00Z"),
        ] {
            assert_eq!(in_berlin(text), Ok((utc.to_owned(), true)), "{text}");
        }
        let exact = ("2026-12-17T19:48:00Z".to_owned(), false);
        for text in [
            "2026-12-17 20:48+0100",
            "2026-12-17 20:48:00+01:00",
            "2026-12-17 19:48Z",
        ] {
            assert_eq!(in_berlin(text), Ok(exact.clone()), "{text}");
        }
    }

    #[test]
    fn times_mean_the_same_however_they_were_copied() {
        for text in [
            "2026-12-11 23:46:52",
            "2026/12/11 23:46:52",
            "2026.12.11 23:46:52",
            "2026-12-11 11:46:52 PM",
            "2026-12-11 11:46:52pm",
            "2026-12-11, 11:46:52 p.m.",
            // Log files of TiKV and of Python.
            "[2026/12/11 23:46:52.000 +01:00]",
            "2026-12-11 23:46:52,000",
            // `date`, mails, browsers.
            "Fri Dec 11 23:46:52 CET 2026",
            "Fri Dec 11 11:46:52 PM CET 2026",
            "Fri, 11 Dec 2026 23:46:52 +0100",
            "Fri Dec 11 2026 23:46:52 GMT+0100 (Central European Standard Time)",
            "December 11, 2026 at 11:46:52\u{202F}PM",
            "2026-12-11 22:46:52 GMT",
            "2026-12-11 17:46:52 America/New_York",
            // Other blanks, dashes and digits, and marks that nobody sees.
            "\u{200E}2026\u{2011}12\u{2011}11\u{A0}\u{2003}23:46:52\u{FEFF}\n",
            "２０２６－１２－１１　２３：４６：５２",
        ] {
            let (at, _) = in_berlin(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(at, "2026-12-11T22:46:52Z", "{text}");
        }
        for (text, utc) in [
            ("05:08 AM", "2026-12-18T04:08:00Z"),
            ("11:08 pm", "2026-12-17T22:08:00Z"),
            ("12:00 AM", "2026-12-17T23:00:00Z"),
            ("12:30 PM", "2026-12-18T11:30:00Z"),
            // Only one order of day and month makes a date.
            ("20.12.2026 23:46", "2026-12-20T22:46:00Z"),
            ("12/20/2026, 11:46:00 PM", "2026-12-20T22:46:00Z"),
            ("11/11/2026 10:00", "2026-11-11T09:00:00Z"),
        ] {
            assert_eq!(in_berlin(text), Ok((utc.to_owned(), true)), "{text}");
        }
        let dash = Point::parse("\u{2013}10m").unwrap();
        assert_eq!(dash, Point::Ago(Duration::from_secs(600)));
    }

    #[test]
    fn times_are_accepted_as_other_programs_print_them() {
        for (text, utc) in [
            // Go
            (
                "2026-12-16 03:21:33.123456789 +0000 UTC",
                "2026-12-16T03:21:33.123Z",
            ),
            (
                "2026-12-16 11:21:33 +0800 CST m=+0.01",
                "2026-12-16T03:21:33Z",
            ),
            ("2026-12-16 06:21:33 +0300 +03", "2026-12-16T03:21:33Z"),
            // systemd
            ("Wed 2026-12-16 03:21:33 UTC", "2026-12-16T03:21:33Z"),
            // syslog has no year.
            ("Dec 16 04:21:33", "2026-12-16T03:21:33Z"),
            ("Dec 26 04:21:33", "2025-12-26T03:21:33Z"),
            // Access logs
            ("[16/Dec/2026:03:21:33 +0000]", "2026-12-16T03:21:33Z"),
            ("16/Oct/2026:03:21:33 +0000", "2026-10-16T03:21:33Z"),
            ("2026年12月16日 04:21:33", "2026-12-16T03:21:33Z"),
            ("@1798255293", "2026-12-26T03:21:33Z"),
        ] {
            let read = in_berlin(text).map(|(at, _)| at);
            assert_eq!(read, Ok(utc.to_owned()), "{text}");
        }
        assert_eq!(resolved("5 minutes ago"), resolved("-5m"));
        assert_eq!(resolved("1 hour ago"), resolved("-1h"));
    }

    #[test]
    fn a_zone_in_parentheses_is_applied() {
        for time in [
            "10:00:00 (UTC+8)",
            "10:00(GMT +08:00)",
            "１０：００（ＵＴＣ＋８）",
            "10:00（北京时间）",
            "10:00（北京时间，UTC+8）",
            "10:00【东八区】",
            "北京时间10点",
            "10:00 CST (China Standard Time)",
            "10:00 (Asia/Shanghai",
            "10:00 (Hong Kong time)",
            "11:00 (JST)",
            "11:00 日本時間",
            "07:30 (UTC+5:30)",
            "01:00 (-01:00)",
            "02:00 (utc)",
            "03:00 (local time)",
            "(Sun) 3:00 (UTC+13) PM",
        ] {
            let text = format!("2026-12-06 {time}");
            assert_eq!(
                in_berlin(&text),
                Ok(("2026-12-06T02:00:00Z".to_owned(), true)),
                "{text}"
            );
            assert_eq!(Point::warning(&text, DurationScale::Any), None, "{text}");
        }
    }

    #[test]
    fn a_part_that_cannot_be_applied_is_reported() {
        for (text, reason) in [
            ("10:00 UTC CET", "different offsets"),
            ("10:00 +0100 UTC", "different offsets"),
            ("2026-12-06T10:00:00Z（北京时间）", "different offsets"),
            ("2026-12-06T10:00:00+01:00[Asia/Tokyo]", "different offsets"),
            ("10:00（莫斯科时间）", "`莫斯科时间` is unknown"),
            ("10:00 (UTC+25)", "`UTC+25` is unknown"),
            ("10:00 (CST)", "10:00:00+08:00"),
            ("12/11/2026 10:00 JST", "`2026-11-12 10:00:00 (JST)`"),
            (
                "470629699633807361 (2020-01-01T00:00:00Z)",
                "different points",
            ),
            ("470629699633807361 470629699633807362", "different points"),
        ] {
            let error = in_berlin(text).unwrap_err().to_string();
            assert!(error.contains(text) && error.contains(reason), "{error}");
        }
        let browser = "Sun Dec 06 2026 10:00:00 GMT+0300 (Москва, стандартное время)";
        assert_eq!(in_berlin(browser).unwrap().0, "2026-12-06T07:00:00Z");
        let warning = Point::warning(browser, DurationScale::Any).unwrap();
        assert!(warning.contains("Москва"), "{warning}");
    }

    #[test]
    fn times_are_read_in_other_languages() {
        let shanghai = here("2026-12-06T23:30:00[Asia/Shanghai]");
        let read = |text| read_by(read_at, &shanghai, text).map(|(at, _)| at);
        // The output of `date`, `date +%c` and `date +%r` with the locales of glibc.
        let chinese = "2026年 12月 06日 星期日 14:05:09 CST";
        for text in [
            chinese,
            "2026年12月06日 星期日 14时05分09秒",
            "西元2026年12月06日 (週日) 14時05分09秒 CST",
            "下午 02时05分09秒",
            "2026年 12月  6日 日曜日 14:05:09 CST",
            "午後02時05分09秒",
            "2026. 12. 06. (일) 14:05:09 CST",
            "2026년 12월 06일 (일) 오후 02시 05분 09초",
            "So 6. Dez 14:05:09 CST 2026",
            "dim. 06 déc. 2026 14:05:09 CST",
            "dom 06 dic 2026 14:05:09 CST",
            "Вс 06 дек 2026 14:05:09 CST",
            "Sunday 06 December 2026 02:05:09 PM CST",
        ] {
            assert_eq!(read(text), Ok("2026-12-06T06:05:09Z".to_owned()), "{text}");
        }
        for (text, utc) in [
            ("下午2:05", "12-06T06:05"),
            ("14时05分", "12-06T06:05"),
            ("2026/12/6 下午14:05", "12-06T06:05"),
            ("12月5号晚上8点半", "12-05T12:30"),
            ("2026 年 12 月 5 日 中午 11 点 5 分", "12-05T03:05"),
            ("凌晨12:30", "12-05T16:30"),
            ("mar 03 mar 2026 14:05", "03-03T06:05"),
        ] {
            assert_eq!(read(text), Ok(format!("2026-{utc}:00Z")), "{text}");
        }
        let abroad = wall_clock::read(chinese, &here("2026-12-18T17:30:00[UTC]")).unwrap();
        assert_eq!(abroad.at.timestamp().to_string(), "2026-12-06T06:05:09Z");
        assert!(abroad.warnings[0].contains("China Standard Time"));
    }

    #[test]
    fn a_printed_point_can_be_pasted_whole_or_in_part() {
        for zone in ["UTC", "Asia/Kathmandu", "America/St_Johns"] {
            let shown = pitr_capture::time::show_in(NOW, TimeZone::get(zone).unwrap());
            let (tso, local, utc) = (shown.tso, &shown.local, &shown.utc);
            for text in [
                shown.to_string(),
                format!("{tso} {local}"),
                format!("{local} ({tso})"),
            ] {
                assert_eq!(resolved(&text), NOW, "{text}");
            }
            for text in [
                format!("({local}; {utc})"),
                format!("{local};"),
                format!("`{utc}`"),
            ] {
                assert_eq!(resolved(&text), Ts::compose(NOW.physical_ms(), 0), "{text}");
            }
            assert_eq!(
                resolved(&shown.to_second()).physical_ms(),
                1_795_313_719_000
            );
        }
    }

    #[test]
    fn a_time_of_day_in_the_hour_of_a_clock_change_is_the_last_one_that_was_shown() {
        let read = |now: &str, text: &str| {
            let now = format!("{now}[Europe/Berlin]");
            read_by(read_at, &here(&now), text).map(|(at, _)| at)
        };
        let shown = |utc: &str| Ok(utc.to_owned());
        // Before the clocks are put back, between the two times, and after both.
        let yesterday = shown("2026-10-24T00:30:00Z");
        assert_eq!(read("2026-10-25T01:00:00+02:00", "02:30"), yesterday);
        let first = shown("2026-10-25T00:30:00Z");
        assert_eq!(read("2026-10-25T02:10:00+01:00", "02:30"), first);
        assert!(read("2026-10-25T05:00:00+01:00", "02:30").is_err());
        // The abbreviation tells them apart.
        let later = "2026-10-25T05:00:00+01:00";
        assert_eq!(read(later, "02:30 CEST"), first);
        assert_eq!(
            read(later, "2026-10-25 02:30 CET"),
            shown("2026-10-25T01:30:00Z")
        );
        // Clocks that are put forward skip it.
        let yesterday = shown("2026-03-28T01:30:00Z");
        assert_eq!(read("2026-03-29T01:45:00+01:00", "02:30"), yesterday);
        assert!(read("2026-03-29T03:10:00+02:00", "02:30").is_err());
    }

    /// Texts for the same time, of log files, spreadsheets, browsers, `date` and mails.
    const FORMS: [&str; 8] = [
        "%Y-%m-%d %H:%M:%S",
        "%Y/%m/%d %I:%M:%S %p",
        "%d.%m.%Y %H:%M:%S",
        "%m/%d/%Y, %-I:%M:%S %p",
        "%d/%m/%Y %H:%M:%S",
        "%a %b %e %H:%M:%S %Z %Y",
        "%a, %d %b %Y %H:%M:%S %z",
        "%a %b %d %Y %H:%M:%S GMT%z (%Z)",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn a_time_is_read_as_the_moment_that_was_meant_or_refused_with_it(
            // A third of them in the hours around changes of the clocks in New York and Berlin.
            second in prop_oneof![
                1_500_000_000..2_500_000_000_i64,
                1_792_880_000..1_792_900_000_i64,
                1_793_500_000..1_793_530_000_i64,
            ],
            zone in prop::sample::select(vec![
                "America/New_York", "Europe/Berlin", "Australia/Lord_Howe", "Asia/Kolkata", "America/Havana", "UTC",
            ]),
            form in prop::sample::select(&FORMS[..]),
        ) {
            let zone = TimeZone::get(zone).unwrap();
            let meant = Timestamp::from_second(second).unwrap().to_zoned_datetime(zone.clone());
            let text = meant.strftime(form).to_string();
            let here = Here { zone: Ok(zone), now: "2026-12-18T17:30:00Z".parse().unwrap() };
            match read_at(&text, &here) {
                Ok((read, _)) => prop_assert_eq!(read, Point::Instant(second as u64 * 1000), "{}", text),
                Err(refused) => {
                    let refused = refused.to_string();
                    let local = meant.strftime("`%Y-%m-%d %H:%M:%S").to_string();
                    prop_assert!(refused.contains(&local), "{}: {}", text, refused);
                }
            }
        }

        #[test]
        fn any_text_is_answered(text in "[-+0-9:/., TZAPMapmUCGt\\[(%\\PC]{0,30}|[-+0-9:(); 年月日时分秒周T]{0,20}") {
            let _ = Point::read(&text);
        }
    }

    #[test]
    fn without_a_known_time_zone_only_times_that_name_theirs_are_read() {
        let nowhere = Here {
            zone: Err(UnknownZone::Variable("America/New_Yrok".to_owned())),
            ..here("2026-12-18T17:30:00[UTC]")
        };
        for text in ["2026-12-17 20:48", "20:48", "20:48 CET", "2026-12-17"] {
            let refused = read_at(text, &nowhere).unwrap_err().to_string();
            assert!(refused.contains("`TZ` is `America/New_Yrok`"), "{refused}");
        }
        for text in [
            "2026-12-17 20:48 UTC",
            "20:48 UTC",
            "2026-12-17T21:48:00+01:00",
        ] {
            let read = read_by(read_at, &nowhere, text).map(|(at, _)| at);
            assert_eq!(read, Ok("2026-12-17T20:48:00Z".to_owned()), "{text}");
        }
    }

    #[test]
    fn a_time_of_day_that_lies_ahead_is_the_next_one() {
        for (text, utc) in [
            ("20:48", "2026-12-18T19:48:00Z"),
            ("17:00", "2026-12-19T16:00:00Z"),
            ("2026-12-17 20:48", "2026-12-17T19:48:00Z"),
        ] {
            let read = read_by(
                read_ahead_at,
                &here("2026-12-18T17:30:00[Europe/Berlin]"),
                text,
            );
            assert_eq!(read, Ok((utc.to_owned(), true)), "{text}");
        }
    }

    #[test]
    fn an_error_contains_a_time_that_is_accepted() {
        for (text, pastes) in [
            ("2026-12-17", &["2026-12-17 00:00:00+01:00"][..]),
            (
                "2026-07-17 20:48:00.25 EST",
                &["2026-07-17 20:48:00.25-05:00"],
            ),
            ("2026-12-17 20:48 CEST", &["2026-12-17 20:48:00+02:00"]),
            ("2026-12-17 20:48 XYZT", &["2026-12-17 20:48:00+01:00"]),
            (
                "Sat Dec 26 11:21:33 CST 2026",
                &["2026-12-26 11:21:33+08:00", "2026-12-26 11:21:33-06:00"],
            ),
            // It is 00:30 of the next day in China, and 10:30 in Chicago.
            (
                "00:15 CST",
                &["2026-12-19 00:15:00+08:00", "2026-12-18 00:15:00-06:00"],
            ),
            // November for some, December for others.
            (
                "12/11/2026",
                &["2026-11-12 00:00:00+01:00", "2026-12-11 00:00:00+01:00"],
            ),
            (
                "12.11.2026 23:46",
                &["2026-11-12 23:46:00+01:00", "2026-12-11 23:46:00+01:00"],
            ),
            // Shown twice, and never.
            (
                "2026-10-25 02:30",
                &["2026-10-25 02:30:00+02:00", "2026-10-25 02:30:00+01:00"],
            ),
            (
                "2026-03-29 02:30",
                &["2026-03-29 01:30:00+01:00", "2026-03-29 03:30:00+02:00"],
            ),
        ] {
            let refused = in_berlin(text).unwrap_err().to_string();
            for paste in pastes {
                assert!(refused.contains(&format!("`{paste}`")), "{refused}");
                assert!(!in_berlin(paste).unwrap().1);
            }
        }
        for text in [
            "",
            "yesterday",
            "-",
            "-10",
            "+10m",
            "12ab",
            "25:00",
            "2026-13-01 10:00",
            "13:08 PM",
            "5 pm",
            "20.48",
            "11/12/26 10:00",
            "Mon Dec 11 10:00 2026",
            "10:00 11:00",
            "10:00 AM PM",
            "10:00 +1:2",
            "10:00 (UTC) yesterday",
            "6 marras 2026 10:00",
            "２０２６年13月6日 14时05分",
            "2026年12月06日 星期一 14:05",
            "26年12月 14:05",
            "14时09秒",
            "晚上12点",
            "上午14:05",
            "－１０",
            "Feb 30 10:00",
            "10:00 +\u{20AC}1",
            "10:00 ++1",
            "2026-12-17 20:48 Europe/Berlim",
            "yesterday 10:00",
        ] {
            let refused = Point::parse(text).unwrap_err();
            assert_eq!(refused, TimeError::Unknown(text.to_owned()));
            let example = refused.to_string();
            let example = example.split('`').nth(3).unwrap();
            assert!(
                matches!(Point::read(example), Ok((Point::Instant(_), false))),
                "{example}"
            );
        }
    }
}
