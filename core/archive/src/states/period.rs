//! The weeks, months and years that long-term states represent.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use pitr_format::Ts;
use pitr_format::catalog::TsNumber;
use serde::{Deserialize, Serialize};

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
    #[serde(with = "TsNumber")]
    pub start: Ts,
    /// The start of the next period.
    #[serde(with = "TsNumber")]
    pub end: Ts,
}

impl Period {
    /// Returns the period that contains a time; `None` at the limits of the calendar.
    pub fn containing(unit: Unit, at: Ts, zone: &TimeZone) -> Option<Self> {
        let instant = Timestamp::from_millisecond(at.physical_ms().try_into().ok()?).ok()?;
        let day = instant.to_zoned_datetime(zone.clone()).date();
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
            let start = date.to_zoned_datetime(zone.clone()).ok()?.timestamp();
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
