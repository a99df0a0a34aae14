//! Points in time: how people write them, and how we show them.

use std::time::Duration;

use jiff::Timestamp;
pub use pitr_capture::time::{Shown, lag, local_now};
use pitr_format::Ts;

pub use pitr_time::{
    DurationScale, Point, Schedule, ScheduleError, TimeError, UnknownZone, argument,
    duration_warning, line, local_clock, local_zone, parse_duration, possibly_rounded, show,
    shown_zone,
};

/// Formats a period as its flag takes it.
pub fn period(seconds: u64) -> String {
    let (size, unit) = [(24 * 3600, "d"), (3600, "h")]
        .into_iter()
        .find(|(size, _)| seconds.is_multiple_of(*size))
        .unwrap_or((1, "s"));
    format!("{}{unit}", seconds / size)
}

/// The physical part of a ts; the end of the calendar if it lies beyond that.
pub fn timestamp(ts: Ts) -> Timestamp {
    let ms = i64::try_from(ts.physical_ms()).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

/// Seconds since 1970 as UTC (RFC 3339).
pub fn utc_second(seconds: i64) -> String {
    match Timestamp::from_second(seconds) {
        Ok(at) => at.to_string(),
        Err(_) => "out of range".to_owned(),
    }
}

/// MB a second of `n` bytes in `elapsed`.
pub fn mb_per_second(n: u64, elapsed: Duration) -> f64 {
    n as f64 / 1e6 / elapsed.as_secs_f64().max(1e-3)
}

/// Counts back from the earlier of two clocks, so that neither a log that stands still nor one wrong clock deletes recent history.
pub fn start_of_period(checkpoint: Ts, local_now: Ts, period: Duration) -> Ts {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    checkpoint.min(local_now).earlier(period_ms)
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;
    use pitr_capture::time::show_in;

    use super::*;

    #[test]
    fn a_ts_is_shown_as_tso_local_and_utc() {
        let zone = TimeZone::fixed(jiff::tz::offset(8));
        let shown = show_in(Ts::new(470_629_699_633_807_361), zone);
        assert_eq!(shown.tso, 470_629_699_633_807_361);
        assert_eq!(shown.local, "2026-11-22 09:10:28.315+08:00");
        assert_eq!(shown.utc, "2026-11-22T01:10:28.315Z");
        assert_eq!(show(Ts::MAX).tso, u64::MAX);
    }

    #[test]
    fn lag_is_the_distance_of_the_physical_parts() {
        assert_eq!(
            lag(Ts::compose(5_000, 0), Ts::compose(2_000, 9)),
            Duration::from_secs(3)
        );
        assert_eq!(lag(Ts::compose(1, 0), Ts::compose(2, 0)), Duration::ZERO);
    }

    #[test]
    fn speed_survives_a_zero_duration() {
        assert!(mb_per_second(1_000_000, Duration::ZERO).is_finite());
    }
}
