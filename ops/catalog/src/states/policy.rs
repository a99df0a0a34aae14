//! How many long-term states are retained. No I/O.

use std::fmt;

use jiff::tz::TimeZone;
use pitr_archive::states::Unit;
use pitr_failure::{Code, Failure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The largest count of a rule. It bounds the size of the index.
pub const MAX_COUNT: u32 = 9999;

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

    /// Returns the counts, in the order of [`Unit::ALL`].
    pub fn counts(&self) -> [u32; 3] {
        Unit::ALL.map(|unit| self.count(unit))
    }

    /// Raises each count to that of another policy, and adopts its time zone unless it retains nothing.
    pub fn raise(&mut self, counts: [u32; 3], timezone: &str) {
        let timezone = (counts != [0; 3]).then_some(timezone);
        *self = PolicyChange::raising(counts.map(Some), timezone).apply(self);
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

    /// Takes what it omits from the settings of a file, as far as those retain more than the `stored` policy.
    #[must_use]
    pub fn or_raising(self, file: &PolicyChange, stored: &KeepPolicy) -> Self {
        let higher = |count: Option<u32>, stored: u32| count.filter(|count| *count > stored);
        PolicyChange {
            weekly: self.weekly.or(higher(file.weekly, stored.weekly)),
            monthly: self.monthly.or(higher(file.monthly, stored.monthly)),
            yearly: self.yearly.or(higher(file.yearly, stored.yearly)),
            timezone: self.timezone.or(file.timezone.clone()),
            ..self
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
    use pitr_archive::states::Period;
    use pitr_format::Ts;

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
