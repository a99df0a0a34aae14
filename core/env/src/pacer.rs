//! Limits a flow of bytes to a rate.

use std::ops::Range;
use std::time::Duration;

/// Returns how long `amount` takes at `per_second`. A rate of zero is no limit.
pub fn time_at_rate(amount: u64, per_second: u64) -> Duration {
    match per_second {
        0 => Duration::ZERO,
        rate => Duration::from_secs_f64(amount as f64 / rate as f64),
    }
}

/// Gives transfers consecutive periods of a clock. Idle time is not saved up, so there are no bursts.
#[derive(Debug, Default)]
pub struct Pacer {
    free_at: Duration,
}

impl Pacer {
    /// Reserves the next period for `bytes`. The rate may differ from call to call.
    pub fn reserve(&mut self, now: Duration, bytes: u64, per_second: u64) -> Range<Duration> {
        let start = self.free_at.max(now);
        self.free_at = start + time_at_rate(bytes, per_second);
        start..self.free_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_follow_each_other_and_idle_time_is_lost() {
        let seconds = Duration::from_secs;
        let mut pacer = Pacer::default();
        assert_eq!(pacer.reserve(seconds(1), 200, 100), seconds(1)..seconds(3));
        assert_eq!(pacer.reserve(seconds(2), 50, 50), seconds(3)..seconds(4));
        assert_eq!(
            pacer.reserve(seconds(60), 100, 100),
            seconds(60)..seconds(61)
        );
        assert_eq!(
            pacer.reserve(seconds(70), u64::MAX, 0),
            seconds(70)..seconds(70)
        );
    }
}
