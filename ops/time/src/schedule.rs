//! Times of regular work, as cron writes them, with a time zone: `0 3 * * * Europe/Berlin`.

use std::fmt;
use std::str::FromStr;

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::zone::by_name;

/// Minute, hour, day of the month, month and day of the week.
const FIELDS: usize = 5;
/// Occurrences that are enough to include one whole hour of any schedule.
const SAMPLED_OCCURRENCES: usize = 120;

/// Minute, hour, day of the month, month and day of the week as in cron, then a zone of the IANA time zone database; without one: UTC.
///
/// A time that a change of the clock skips is moved to the first minute after the change. One that happens twice counts once, unless every
/// hour was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(extend("pattern" = r"^\s*((\S+\s+)?@\S+|(\S+\s+){4}\S+)(\s+\S+)?\s*$"))]
pub struct Schedule {
    text: String,
    cron: Cron,
    zone: TimeZone,
}

/// A schedule that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid schedule: {why}. Example: `0 3 * * * Europe/Berlin`")]
pub struct ScheduleError {
    text: String,
    why: String,
}

impl Schedule {
    /// The last of its times up to `now`; `None` if there was none in recent years.
    pub fn last(&self, now: Timestamp) -> Option<Timestamp> {
        let now = now.to_zoned_datetime(self.zone.clone());
        let found = self.cron.find_previous_occurrence(&now, true);
        found.ok().map(|at| at.timestamp())
    }

    /// The first of its times after `now`.
    pub fn next(&self, now: Timestamp) -> Option<Timestamp> {
        let now = now.to_zoned_datetime(self.zone.clone());
        let found = self.cron.find_next_occurrence(&now, false);
        found.ok().map(|at| at.timestamp())
    }

    /// Returns a warning if the schedule fires more than once in an hour, which is usually a mistake in its first field.
    pub fn warning(&self) -> Option<String> {
        let seconds: Vec<i64> =
            std::iter::successors(self.next(Timestamp::now()), |last| self.next(*last))
                .take(SAMPLED_OCCURRENCES)
                .map(|at| at.as_second())
                .collect();
        let in_hour_from = |(index, first): (usize, &i64)| {
            seconds[index..].partition_point(|later| later - first < 3600)
        };
        let most = seconds.iter().enumerate().map(in_hour_from).max()?;
        (most > 1).then(|| {
            format!(
                "the schedule `{self}` fires {most} times in an hour; to fire once, set its first field (the minute) to a \
                 single number such as 0"
            )
        })
    }
}

/// Returns the pattern of cron and the time zone, which may be the last word or a `CRON_TZ=` prefix.
fn fields_and_zone(words: &[&str]) -> Result<(String, TimeZone), String> {
    let prefixed = words.split_first().and_then(|(first, rest)| {
        let name = first
            .strip_prefix("CRON_TZ=")
            .or_else(|| first.strip_prefix("TZ="))?;
        Some((Some(name), rest))
    });
    let (prefix, words) = prefixed.unwrap_or((None, words));
    let (fields, rest) = match words {
        [first, rest @ ..] if first.starts_with('@') => ((*first).to_owned(), rest),
        _ if words.len() < FIELDS => {
            let plural = if words.len() == 1 { "" } else { "s" };
            return Err(format!(
                "it has {} field{plural} instead of five and an optional time zone",
                words.len()
            ));
        }
        _ => (words[..FIELDS].join(" "), &words[FIELDS..]),
    };
    let name = match (prefix, rest) {
        (_, [extra, ..]) if is_field(extra) => {
            return Err("it has more than the five fields minute, hour, day of the month, month and day of the week; \
                        remove the field for seconds or years"
                .to_owned());
        }
        (None, []) => return Ok((fields, TimeZone::UTC)),
        (Some(name), []) => name,
        (None, [name]) => *name,
        _ => return Err("it has more than one time zone".to_owned()),
    };
    let zone = by_name(name).ok_or_else(|| format!("there is no time zone {name:?}"))?;
    Ok((fields, zone))
}

/// Whether a word is a field of cron rather than the name of a time zone.
fn is_field(word: &str) -> bool {
    let first = word.split(['-', ',', '#']).next().unwrap_or(word);
    let weekdays = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
    !word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == ':')
        || weekdays.iter().any(|day| day.eq_ignore_ascii_case(first))
}

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        let fail = |why: String| ScheduleError {
            text: text.to_owned(),
            why,
        };
        let words: Vec<_> = text.split_whitespace().collect();
        let (fields, zone) = fields_and_zone(&words).map_err(fail)?;
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .build();
        let parsed = parser.parse(&fields);
        let schedule = Schedule {
            text: words.join(" "),
            cron: parsed.map_err(|error| fail(error.to_string()))?,
            zone,
        };
        if schedule.next(Timestamp::now()).is_none() {
            return Err(fail("it never fires".to_owned()));
        }
        Ok(schedule)
    }
}

impl TryFrom<String> for Schedule {
    type Error = ScheduleError;

    fn try_from(text: String) -> Result<Self, ScheduleError> {
        text.parse()
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> Self {
        schedule.text
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// The next times after a moment.
    fn next(schedule: &str, after: &str, count: usize) -> Vec<String> {
        let schedule: Schedule = schedule.parse().unwrap();
        let times = std::iter::successors(schedule.next(at(after)), |last| schedule.next(*last));
        times.take(count).map(|time| time.to_string()).collect()
    }

    #[test]
    fn each_zone_has_its_own_night() {
        let after = "2026-01-10T00:00:00Z";
        assert_eq!(next("0 3 * * *", after, 1), ["2026-01-10T03:00:00Z"]);
        assert_eq!(
            next("0 3 * * * Asia/Shanghai", after, 1),
            ["2026-01-10T19:00:00Z"]
        );
        assert_eq!(
            next("30 3 * * 1 America/New_York", after, 1),
            ["2026-01-12T08:30:00Z"]
        );
    }

    #[test]
    fn every_day_has_its_time_also_when_the_clock_changes() {
        // From 2:00 to 3:00 on 29 March, and back from 3:00 to 2:00 on 25 October.
        let spring = next("30 2 * * * Europe/Berlin", "2026-03-28T00:00:00Z", 3);
        assert_eq!(
            spring,
            [
                "2026-03-28T01:30:00Z",
                "2026-03-29T01:00:00Z",
                "2026-03-30T00:30:00Z"
            ]
        );
        let autumn = next("30 2 * * * Europe/Berlin", "2026-10-24T12:00:00Z", 2);
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
        let hourly = next("0 * * * * Europe/Berlin", "2026-10-24T23:30:00Z", 3);
        assert_eq!(
            hourly,
            [
                "2026-10-25T00:00:00Z",
                "2026-10-25T01:00:00Z",
                "2026-10-25T02:00:00Z"
            ]
        );
    }

    #[test]
    fn the_last_time_is_known_however_long_nobody_looked() {
        let schedule: Schedule = "0 3 * * * Europe/Berlin".parse().unwrap();
        let last = |now| schedule.last(at(now)).unwrap().to_string();
        assert_eq!(last("2026-07-04T01:00:00Z"), "2026-07-04T01:00:00Z");
        assert_eq!(last("2026-07-04T00:59:59Z"), "2026-07-03T01:00:00Z");
        // The time that the change of the clock skipped is that of its end.
        let skipped: Schedule = "30 2 * * * Europe/Berlin".parse().unwrap();
        let last = skipped.last(at("2026-03-29T12:00:00Z")).unwrap();
        assert_eq!(last.to_string(), "2026-03-29T01:00:00Z");
    }

    #[test]
    fn a_mistake_is_explained() {
        let why = |text: &str| text.parse::<Schedule>().unwrap_err().to_string();
        assert!(why("0 3 * * * Europe/Berlim").contains("no time zone \"Europe/Berlim\""));
        assert!(why("61 3 * * *").contains("\"61 3 * * *\" is not a valid schedule"));
        assert!(why("0 3 * *").contains("it has 4 fields"));
        assert!(why("0 0 30 2 *").contains("never fires"));
        for text in [
            "0 0 3 * * *",
            "0 0 3 * * MON-FRI",
            "0 0 3 * * ? Europe/Berlin",
        ] {
            assert!(why(text).contains("remove the field for seconds"), "{text}");
        }
        assert!(why("@nightly").contains("Example: `0 3"));
        assert!(why("CRON_TZ=UTC 0 3 * * * Europe/Berlin").contains("more than one time zone"));
        assert!(why("").contains("it has 0 fields"));
    }

    #[test]
    fn shorthands_and_zone_prefixes_are_accepted() {
        for (schedule, first) in [
            ("@daily", "2026-01-11T00:00:00Z"),
            ("@daily Europe/Berlin", "2026-01-10T23:00:00Z"),
            ("TZ=Europe/Berlin @daily", "2026-01-10T23:00:00Z"),
            ("CRON_TZ=Europe/Berlin 0 3 * * *", "2026-01-10T02:00:00Z"),
        ] {
            assert_eq!(
                next(schedule, "2026-01-10T00:00:00Z", 1),
                [first],
                "{schedule}"
            );
        }
    }

    #[test]
    fn more_than_once_an_hour_is_a_warning() {
        let warning = |text: &str| text.parse::<Schedule>().unwrap().warning();
        assert!(warning("* 3 * * *").unwrap().contains("fires 60 times"));
        assert!(warning("0,30 3 * * *").unwrap().contains("fires 2 times"));
        assert_eq!(warning("@hourly"), None);
        assert_eq!(warning("0 3 * * * Europe/Berlin"), None);
    }
}
