//! The months of one time zone, by the model's own arithmetic.

use pitr_format::Ts;

use crate::world::DAY_MS;

/// The zone whose rules [`Month`] follows. They have not changed since 1996.
pub(crate) const ZONE: &str = "Europe/Berlin";
pub(crate) const HOUR_MS: u64 = DAY_MS / 24;

/// A month in [`ZONE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Month {
    pub year: u16,
    /// January is 1.
    pub number: u16,
}

impl Month {
    pub const fn new(year: u16, number: u16) -> Self {
        Month { year, number }
    }

    pub fn next(self) -> Self {
        Month::new(self.year + self.number / 12, self.number % 12 + 1)
    }

    /// Midnight of its first day. Summer time lasts from the last Sunday of March to that of October.
    pub fn start(self) -> Ts {
        let earlier = std::iter::successors(Some(Month::new(1970, 1)), |month| Some(month.next()));
        let days: u64 = earlier
            .take_while(|month| *month < self)
            .map(Month::days)
            .sum();
        let is_summer = (4..=10).contains(&self.number);
        Ts::compose(days * DAY_MS - (1 + u64::from(is_summer)) * HOUR_MS, 0)
    }

    pub fn end(self) -> Ts {
        self.next().start()
    }

    pub fn last_second(self) -> Ts {
        self.end().earlier(1000)
    }

    fn days(self) -> u64 {
        let divides = |divisor: u16| self.year.is_multiple_of(divisor);
        match self.number {
            2 => 28 + u64::from(divides(4) && (!divides(100) || divides(400))),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        }
    }
}
