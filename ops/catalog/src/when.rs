//! A point in time as a user has given it.

use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_restore_worker::open::Time;

/// A point in time as it was given. The default is the latest one that can be restored.
#[derive(Clone, Debug, Default)]
pub struct When {
    /// The latest one if `None`.
    pub point: Option<Point>,
    /// For times such as `-10m`.
    pub now: Ts,
}

impl When {
    /// Exactly this one.
    pub fn at(ts: Ts) -> Self {
        When::given(Some(Point::Tso(ts)))
    }

    /// Returns the time, unless it depends on where the archive ends.
    pub fn fixed(&self) -> Option<Ts> {
        self.point.as_ref()?.resolve(self.now, None).ok()
    }

    /// Returns it as the library takes it.
    pub fn time(&self) -> Time {
        match &self.point {
            Some(Point::Instant(physical)) => Time::Millisecond(*physical),
            _ => self.fixed().map_or(Time::Latest, Time::At),
        }
    }

    /// A relative one counts back from the clock of this machine.
    pub fn given(point: Option<Point>) -> Self {
        When {
            point,
            now: time::local_now(),
        }
    }
}
