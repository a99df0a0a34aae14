//! Parses points in time, durations, time zones and schedules as people write them, and shows timestamps.

mod abbreviations;
mod characters;
mod display;
mod duration;
mod languages;
mod point;
mod rounding;
mod schedule;
mod wall_clock;
mod words;
mod zone;

pub use display::{line, show};
pub use duration::{DurationError, DurationScale, duration_warning, parse_duration};
pub use point::{Point, TimeError};
pub use rounding::{argument, possibly_rounded};
pub use schedule::{Schedule, ScheduleError};
pub use zone::{UnknownZone, local_clock, local_zone, shown_zone};
