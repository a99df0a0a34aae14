//! Points in time as flags take them.
//!
//! A TSO, Unix time, `-10m` (before now), `latest`, or a [calendar time](super::wall_clock). "Now" and "latest" of the cluster are given
//! by the caller.

use std::time::Duration;

use pitr_format::Ts;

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
    /// `10:00 CST`, `11:08 pm`
    #[error(
        "`{text}`: `{word}` is not the full name of a time zone. Write a 24-hour time with a zone or a UTC offset, like \
         `20:48 Asia/Tokyo` or `20:48+09:00`"
    )]
    NotAZone {
        /// What was given.
        text: String,
        /// The word behind the time.
        word: String,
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
    /// `10:00+01:00 Asia/Tokyo`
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
    /// The [warning](duration_warning) for the duration of a relative time.
    pub fn warning(text: &str, scale: DurationScale) -> Option<String> {
        duration_warning(text.trim().strip_prefix('-')?, scale)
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
    let mut text = given.trim().to_owned();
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
    let text = given.trim();
    if text == "latest" {
        return Ok((Point::Latest, false));
    }
    if let Some(span) = text.strip_prefix('-') {
        // `-10M` is ten months, and often meant as minutes.
        let is_open = span.contains('M');
        let span = parse_duration(span).map_err(|_| unknown(given))?;
        return Ok((Point::Ago(span), is_open));
    }
    if let Some(number) = read_number(text, given) {
        return number;
    }
    let (at, is_open) = wall_clock::read(given, here)?;
    let ms = u64::try_from(at.as_millisecond()).map_err(|_| unknown(given))?;
    // A later time would overflow its TSO, and so stand for an earlier one.
    if ms > Ts::MAX.physical_ms() {
        return Err(unknown(given));
    }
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

pub(super) fn unknown(text: &str) -> TimeError {
    TimeError::Unknown(text.to_owned())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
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
            ("2026-12-17 8:05", "2026-12-17T07:05:00Z"),
            ("2026-12-17 20:48 Asia/Shanghai", "2026-12-17T12:48:00Z"),
            ("2026-12-17T20:48[America/Toronto]", "2026-12-18T01:48:00Z"),
            ("2026-12-17 20:48 UTC", "2026-12-17T20:48:00Z"),
            // The last time that the clock showed it.
            ("17:30", "2026-12-18T16:30:00Z"),
            ("17:30:01", "2026-12-17T16:30:01Z"),
            ("20:48", "2026-12-17T19:48:00Z"),
            ("8:05", "2026-12-18T07:05:00Z"),
            ("17:00 UTC", "2026-12-17T17:00:00Z"),
            ("17:00Z", "2026-12-17T17:00:00Z"),
            // It is 00:30 of the next day there.
            ("00:15+08:00", "2026-12-18T16:15:00Z"),
            ("00:15 Asia/Shanghai", "2026-12-18T16:15:00Z"),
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
    fn a_part_that_cannot_be_applied_is_reported() {
        for (text, reason) in [
            ("10:00+0100 UTC", "different offsets"),
            ("2026-12-06T10:00:00Z Asia/Tokyo", "different offsets"),
            ("2026-12-06T10:00:00+01:00[Asia/Tokyo]", "different offsets"),
            ("2026-07-17 20:48 EST", "`EST` is not"),
            ("2026-07-17 20:48 CET", "`CET` is not"),
            ("2026-07-17T20:48[MST]", "`MST` is not"),
            ("10:00 UTC+8", "`UTC+8` is not"),
            ("11:08 pm", "`pm` is not"),
            ("20:48 Europe/Berlim", "`Europe/Berlim` is not"),
            (
                "470629699633807361 (2020-01-01T00:00:00Z)",
                "different points",
            ),
            ("470629699633807361 470629699633807362", "different points"),
        ] {
            let error = in_berlin(text).unwrap_err().to_string();
            assert!(error.contains(text) && error.contains(reason), "{error}");
        }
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
                format!("{utc})"),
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
        // The offset tells them apart.
        assert_eq!(read("2026-10-25T05:00:00+01:00", "02:30+02:00"), first);
        // Clocks that are put forward skip it.
        let yesterday = shown("2026-03-28T01:30:00Z");
        assert_eq!(read("2026-03-29T01:45:00+01:00", "02:30"), yesterday);
        assert!(read("2026-03-29T03:10:00+02:00", "02:30").is_err());
    }

    /// Texts for the same time, of which some are not accepted.
    const FORMS: [&str; 9] = [
        "%F %T",
        "%FT%T%:z",
        "%F %T %z",
        "%F %T %Q",
        "%F %T %Z",
        "%F %T %z %Z",
        "%F %I:%M:%S %p",
        "%F %T (UTC%:z)",
        "%d/%m/%Y %T",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn a_time_is_read_as_the_moment_that_was_meant_or_refused(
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
                Err(TimeError::ClockChange { earlier, later, .. }) => {
                    let paste = meant.strftime("%F %T%:z").to_string();
                    prop_assert!([earlier, later].contains(&paste), "{}", text);
                }
                Err(_) => prop_assert!(FORMS[4..].contains(&form), "{}", text),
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
        for text in ["2026-12-17 20:48", "20:48"] {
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
            // Shown twice, and never.
            (
                "2026-10-25 02:30",
                ["2026-10-25 02:30:00+02:00", "2026-10-25 02:30:00+01:00"],
            ),
            (
                "2026-03-29 02:30",
                ["2026-03-29 01:30:00+01:00", "2026-03-29 03:30:00+02:00"],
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
            "20.48",
            ":30",
            "5 minutes ago",
            "yesterday 10:00",
            // They are valid names of pins.
            "2026-12-17",
            "2026-12-17T10",
            "20261217T101500Z",
            // Periods.
            "10:00 11:00",
            "20:48-21:00",
            "10-11:00",
            "10:00-11:00",
            "2026-12-17 09:00-09:30",
            // Each has a part that must not be ignored.
            "11:08pm",
            "10:00 +1:2",
            "10:00 +01:00 +02:00",
            "10:00 UTC CET",
            "10:00 (UTC+8)",
            "10:00 (-01:00)",
            "10:00 tz=utc",
            "10:00[+08:00]",
            "10:00 北京时间",
            "下午2:05",
            "12/11/2026 10:00",
            "Fri Dec 11 23:46:52 CET 2026",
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

    #[test]
    fn a_time_beyond_the_last_tso_is_refused() {
        assert!(Point::parse("4199-01-01T00:00:00Z").is_ok());
        assert!(Point::parse("4256-11-22T00:00:00Z").is_err());
    }
}
