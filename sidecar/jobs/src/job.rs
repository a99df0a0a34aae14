//! The interface between a job and its scheduler.

use std::time::Duration;

use pitr_failure::Failure;

/// Each failure in a row doubles the pause, up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(6 * 3600);

/// Work that is repeated for a task. It may be cancelled at any await point, and another process may continue it.
pub trait Job<H>: Send {
    /// The warning that is logged if it fails.
    const FAILURE: &'static str;
    /// Whether it makes sure by itself that the archive belongs to this cluster.
    const CHECKS_OWNER: bool = false;

    /// The pause before the next run. There is one before the first, so that a new log has its archive.
    fn pause(&self) -> Duration;

    /// The pause after `failures` failed runs in a row.
    fn pause_after_failures(&self, failures: u32) -> Duration {
        backoff(self.pause(), failures)
    }

    /// Does what is due.
    fn run(&mut self, host: &H) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Doubles `pause` for each failure, up to a limit.
pub fn backoff(pause: Duration, failures: u32) -> Duration {
    let doubled = pause.saturating_mul(2_u32.saturating_pow(failures));
    doubled.min(MAX_RETRY_PAUSE.max(pause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_double_the_pause_up_to_a_limit_and_never_shorten_it() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        assert_eq!(backoff(minutes(10), 1), minutes(20));
        assert_eq!(backoff(minutes(10), 3), minutes(80));
        assert_eq!(backoff(minutes(10), u32::MAX), MAX_RETRY_PAUSE);
        assert_eq!(backoff(minutes(1440), 2), minutes(1440));
    }
}
