//! Parses points in time, durations, time zones and schedules, and shows timestamps.

mod display;
mod duration;
mod point;
mod rounding;
mod schedule;
mod wall_clock;
mod zone;

pub use display::{line, show};
pub use duration::{DurationError, DurationScale, duration_warning, parse_duration};
pub use point::{Point, TimeError};
pub use rounding::{argument, possibly_rounded};
pub use schedule::{Schedule, ScheduleError};
pub use zone::{UnknownZone, local_clock, local_zone, shown_zone};
