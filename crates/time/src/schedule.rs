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

/// Minute, hour, day of the month, month and day of the week as in cron, then a zone of the IANA time zone database; without one: UTC.
///
/// A time that a change of the clock skips is moved to the first minute after the change. One that happens twice counts once, unless every
/// hour was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(extend("pattern" = r"^\s*(\S+\s+){4}\S+(\s+\S+)?\s*$"))]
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
        let now = now.to_zoned(self.zone.clone());
        let found = self.cron.find_previous_occurrence(&now, true);
        found.ok().map(|at| at.timestamp())
    }

    /// The first of its times after `now`.
    pub fn next(&self, now: Timestamp) -> Option<Timestamp> {
        let now = now.to_zoned(self.zone.clone());
        let found = self.cron.find_next_occurrence(&now, false);
        found.ok().map(|at| at.timestamp())
    }
}

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        let fail = |why: String| ScheduleError {
            text: text.to_owned(),
            why,
        };
        let words: Vec<_> = text.split_whitespace().collect();
        let (fields, zone) = match words.len() {
            FIELDS => (&words[..], TimeZone::UTC),
            n if n == FIELDS + 1 => {
                let name = words[FIELDS];
                let unknown = || fail(format!("there is no time zone {name:?}"));
                (&words[..FIELDS], by_name(name).ok_or_else(unknown)?)
            }
            n => {
                return Err(fail(format!(
                    "it has {n} fields instead of five and a time zone"
                )));
            }
        };
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .build();
        let parsed = parser.parse(&fields.join(" "));
        let schedule = Schedule {
            text: words.join(" "),
            cron: parsed.map_err(|error| fail(error.to_string()))?,
            zone,
        };
        if schedule.next(Timestamp::now()).is_none() {
            return Err(fail("this never happens".to_owned()));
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
        assert!(why("61 3 * * *").contains("\"61 3 * * *\" is no schedule"));
        assert!(why("0 3 * *").contains("it has 4 fields"));
        assert!(why("0 0 30 2 *").contains("never happens"));
        assert!(why("").contains("it has 0 fields"));
    }
}
