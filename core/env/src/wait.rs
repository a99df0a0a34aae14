//! Waits with a reason to end: a limit of time, and the pause between two attempts.

use std::time::Duration;

use futures::future::{Either, select};

use crate::Clock;

/// Longest wait that another side can ask for.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Waits between attempts: doubling from 100 ms to at most 2 s.
pub async fn back_off(clock: &dyn Clock, attempt: u32) {
    back_off_as_asked(clock, attempt, None).await;
}

/// The same, but not shorter than the other side `asked` for (up to a minute).
pub async fn back_off_as_asked(clock: &dyn Clock, attempt: u32, asked: Option<Duration>) {
    let ms = 100u64.saturating_mul(1 << attempt.min(5)).min(2_000);
    let asked = asked.unwrap_or_default().min(LONGEST_WAIT);
    clock.sleep(Duration::from_millis(ms).max(asked)).await;
}

/// What `work` gives within `time`, else `None`.
pub async fn within<T>(
    clock: &dyn Clock,
    time: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    match select(std::pin::pin!(work), clock.sleep(time)).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SystemClock;

    #[tokio::test]
    async fn what_takes_too_long_is_given_up_and_what_is_there_counts_even_without_time() {
        let clock = SystemClock::new();
        let never = std::future::pending::<()>();
        assert_eq!(within(&clock, Duration::from_millis(5), never).await, None);
        let there = std::future::ready(7);
        assert_eq!(within(&clock, Duration::ZERO, there).await, Some(7));
    }
}
