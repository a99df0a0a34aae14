//! Parses points in time, time zones and schedules as people write them.

mod abbreviations;
mod point;
mod schedule;
mod wall_clock;
mod zone;

pub use point::{Point, TimeError};
pub use schedule::{Schedule, ScheduleError};
pub use zone::{UnknownZone, local_clock, local_zone, shown_zone};
