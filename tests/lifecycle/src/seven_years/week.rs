//! The ISO weeks of the zone of [`Month`], by the model's own arithmetic.

use pitr_format::Ts;

use crate::calendar::{HOUR_MS, Month};
use crate::world::DAY_MS;

/// A week, identified by its Sunday.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Week {
    pub month: Month,
    /// The first day of the month is 1.
    pub sunday: u64,
}

impl Week {
    pub fn next(self) -> Self {
        // A month in which summer time begins is an hour shorter.
        let length_ms = self.month.end().physical_ms() - self.month.start().physical_ms();
        let (days, sunday) = ((length_ms + HOUR_MS) / DAY_MS, self.sunday + 7);
        if sunday <= days {
            return Week { sunday, ..self };
        }
        Week {
            month: self.month.next(),
            sunday: sunday - days,
        }
    }

    /// Midnight of its Monday. Clocks change on the last Sunday of a month, so that Monday has the offset with which the month begins.
    pub fn start(self) -> Ts {
        let end_of_sunday = self.month.start().physical_ms() + self.sunday * DAY_MS;
        Ts::compose(end_of_sunday - 7 * DAY_MS, 0)
    }

    pub fn end(self) -> Ts {
        self.next().start()
    }

    /// A week belongs to the year of its Thursday.
    pub fn name(self) -> String {
        let thursday_noon = self.start().physical_ms() + 3 * DAY_MS + 12 * HOUR_MS;
        let january = |year: u16| Month::new(year, 1).start().physical_ms();
        let year = self.month.year - u16::from(thursday_noon < january(self.month.year));
        let number = (thursday_noon - january(year)) / (7 * DAY_MS) + 1;
        format!("weekly-{year}-W{number:02}")
    }
}
