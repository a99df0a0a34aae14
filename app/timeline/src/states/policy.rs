//! The calendar of long-term states, and how many of them are retained. No I/O.

use std::fmt;

use jiff::Span;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ts_number;

/// The largest count of a rule. It bounds the size of the index.
pub const MAX_COUNT: u32 = 9999;

/// The length of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// An ISO week, from Monday to Sunday.
    Week,
    /// A calendar month.
    Month,
    /// A calendar year.
    Year,
}

impl Unit {
    /// Shortest first.
    pub const ALL: [Unit; 3] = [Unit::Week, Unit::Month, Unit::Year];

    /// The word in `--keep-weekly`, and in the names of periods.
    pub fn rule(self) -> &'static str {
        match self {
            Unit::Week => "weekly",
            Unit::Month => "monthly",
            Unit::Year => "yearly",
        }
    }

    /// The name of the oldest state while only this rule's unused count retains it, such as `yearly-oldest`.
    pub fn oldest_name(self) -> String {
        format!("{}-oldest", self.rule())
    }
}

/// A week, month or year in a time zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// Its length.
    pub unit: Unit,
    /// `2026-W05`, `2026-01` or `2026`. Those of one unit sort by time, and identify a period even if the time zone changes.
    pub label: String,
    /// Its first point in time.
    #[serde(with = "ts_number")]
    pub start: Ts,
    /// The start of the next period.
    #[serde(with = "ts_number")]
    pub end: Ts,
}

impl Period {
    /// Returns the period that contains a time; `None` at the limits of the calendar.
    pub fn containing(unit: Unit, at: Ts, zone: &TimeZone) -> Option<Self> {
        let day = time::timestamp(at).to_zoned(zone.clone()).date();
        let (first, length, label) = match unit {
            Unit::Week => {
                let since_monday = i64::from(day.weekday().to_monday_zero_offset());
                let monday = day.checked_sub(Span::new().days(since_monday)).ok()?;
                let week = day.iso_week_date();
                let label = format!("{:04}-W{:02}", week.year(), week.week());
                (monday, Span::new().days(7), label)
            }
            Unit::Month => {
                let label = format!("{:04}-{:02}", day.year(), day.month());
                (day.first_of_month(), Span::new().months(1), label)
            }
            Unit::Year => {
                let label = format!("{:04}", day.year());
                (day.first_of_year(), Span::new().years(1), label)
            }
        };

        let start_of = |date: Date| {
            let start = date.to_zoned(zone.clone()).ok()?.timestamp();
            let ms = u64::try_from(start.as_millisecond()).unwrap_or(0);
            (ms <= Ts::MAX.physical_ms()).then(|| Ts::compose(ms, 0))
        };
        Some(Period {
            unit,
            label,
            start: start_of(first)?,
            end: start_of(first.checked_add(length).ok()?)?,
        })
    }

    /// Returns the period after this one.
    pub fn next(&self, zone: &TimeZone) -> Option<Self> {
        Period::containing(self.unit, self.end, zone)
    }

    /// The time that represents it: what `23:59:59` of its last day resolves to.
    pub fn last_second(&self) -> Ts {
        Ts::compose(self.end.physical_ms().saturating_sub(1000), 0)
    }

    /// Orders the candidates for this period: the nearest to its last second first, and the earlier of two.
    pub fn distance(&self, at: Ts) -> (u64, Ts) {
        (at.get().abs_diff(self.last_second().get()), at)
    }

    /// The name that `--at` accepts, such as `monthly-2026-01`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.unit.rule(), self.label)
    }
}

/// How many states of each kind an archive retains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeepPolicy {
    /// The number of weeks.
    pub weekly: u32,
    /// The number of months.
    pub monthly: u32,
    /// The number of years.
    pub yearly: u32,
    /// The IANA name of the time zone in which periods end.
    pub timezone: String,
}

impl Default for KeepPolicy {
    fn default() -> Self {
        KeepPolicy {
            weekly: 0,
            monthly: 0,
            yearly: 0,
            timezone: "UTC".to_owned(),
        }
    }
}

impl KeepPolicy {
    /// Returns how many periods of a unit are retained.
    pub fn count(&self, unit: Unit) -> u32 {
        match unit {
            Unit::Week => self.weekly,
            Unit::Month => self.monthly,
            Unit::Year => self.yearly,
        }
    }

    /// Whether it retains no period.
    pub fn is_empty(&self) -> bool {
        Unit::ALL.iter().all(|unit| self.count(*unit) == 0)
    }

    /// Looks up its time zone.
    pub fn zone(&self) -> Result<TimeZone, Failure> {
        parse_zone(&self.timezone)
    }
}

impl fmt::Display for KeepPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} weekly, {} monthly, {} yearly ({})",
            self.weekly, self.monthly, self.yearly, self.timezone
        )
    }
}

/// Looks up an IANA time zone.
pub fn parse_zone(name: &str) -> Result<TimeZone, Failure> {
    TimeZone::get(name).map_err(|_| {
        Failure::new(Code::BadTime, format!("the time zone `{name}` is unknown"))
            .action("specify an IANA name such as `UTC` or `Europe/Berlin`")
    })
}

/// The flags of a command or of `serve`. What they omit stays as the archive has stored it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyChange {
    /// `--keep-weekly`
    pub weekly: Option<u32>,
    /// `--keep-monthly`
    pub monthly: Option<u32>,
    /// `--keep-yearly`
    pub yearly: Option<u32>,
    /// `--keep-timezone`
    pub timezone: Option<String>,
    /// `--shorten-policy`: the user has confirmed that a count may decrease.
    pub may_shorten: bool,
}

impl PolicyChange {
    /// A change that lowers no count. The counts are in the order of [`Unit::ALL`].
    pub fn raising([weekly, monthly, yearly]: [Option<u32>; 3], timezone: Option<&str>) -> Self {
        PolicyChange {
            weekly,
            monthly,
            yearly,
            timezone: timezone.map(str::to_owned),
            may_shorten: false,
        }
    }

    /// Returns the policy that applies afterwards. Without a confirmation, no count decreases.
    pub fn apply(&self, stored: &KeepPolicy) -> KeepPolicy {
        let count = |given: Option<u32>, stored: u32| match given {
            Some(given) if self.may_shorten => given,
            Some(given) => given.max(stored),
            None => stored,
        };
        KeepPolicy {
            weekly: count(self.weekly, stored.weekly),
            monthly: count(self.monthly, stored.monthly),
            yearly: count(self.yearly, stored.yearly),
            timezone: self.timezone.as_ref().unwrap_or(&stored.timezone).clone(),
        }
    }

    /// Whether it asks for a lower count that [`PolicyChange::apply`] ignores.
    pub fn needs_confirmation(&self, stored: &KeepPolicy) -> bool {
        let confirmed = PolicyChange {
            may_shorten: true,
            ..self.clone()
        };
        confirmed.apply(stored) != self.apply(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ts(text: &str) -> Ts {
        let at: jiff::Timestamp = text.parse().unwrap();
        Ts::compose(at.as_millisecond().try_into().unwrap(), 0)
    }

    #[test]
    fn a_period_ends_at_midnight_of_its_zone_across_a_clock_change() {
        let zone = parse_zone("Europe/Berlin").unwrap();
        let march = Period::containing(Unit::Month, ts("2026-02-28T23:30:00Z"), &zone).unwrap();
        assert_eq!(march.name(), "monthly-2026-03");
        assert_eq!(march.start, ts("2026-02-28T23:00:00Z"));
        assert_eq!(march.last_second(), ts("2026-03-31T21:59:59Z"));
        assert_eq!(march.next(&zone).unwrap().label, "2026-04");
    }

    #[test]
    fn a_week_belongs_to_its_iso_year() {
        let week = Period::containing(Unit::Week, ts("2027-01-01T12:00:00Z"), &TimeZone::UTC);
        let week = week.unwrap();
        assert_eq!(week.label, "2026-W53");
        assert_eq!(week.last_second(), ts("2027-01-03T23:59:59Z"));
    }

    #[test]
    fn a_count_decreases_only_with_a_confirmation() {
        let stored = KeepPolicy {
            monthly: 12,
            yearly: 7,
            ..KeepPolicy::default()
        };
        assert_eq!(PolicyChange::default().apply(&stored), stored);

        let mut change = PolicyChange {
            monthly: Some(3),
            ..PolicyChange::default()
        };
        assert_eq!(change.apply(&stored), stored);
        assert!(change.needs_confirmation(&stored));

        change.may_shorten = true;
        let shortened = change.apply(&stored);
        assert_eq!((shortened.monthly, shortened.yearly), (3, 7));
    }
}
