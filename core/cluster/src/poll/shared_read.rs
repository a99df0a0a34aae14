//! A timestamp that all polls of a store need from PD, read once for many of them.

use std::time::Duration;

use pitr_format::Ts;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// Failures are shared too, so that polls do not wait for an unreachable PD one after another.
type Answer = Result<Ts, String>;

/// Begins at most one read per `spacing`.
#[derive(Default)]
pub(super) struct SharedRead {
    /// When the last read began, and its answer.
    last: Mutex<Option<(Instant, Answer)>>,
}

impl SharedRead {
    /// Returns the answer of a read that began less than `spacing` ago, or later.
    pub async fn recent(&self, spacing: Duration, read: impl Future<Output = Answer>) -> Answer {
        self.get(spacing, spacing, read).await
    }

    /// Returns the answer of a read that begins after this call, which may take `spacing`.
    pub async fn next(&self, spacing: Duration, read: impl Future<Output = Answer>) -> Answer {
        self.get(Duration::ZERO, spacing, read).await
    }

    async fn get(
        &self,
        max_age: Duration,
        spacing: Duration,
        read: impl Future<Output = Answer>,
    ) -> Answer {
        let called = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((began, answer)) = last.clone() {
            if began + max_age > called {
                return answer;
            }
            sleep_until(began + spacing).await;
        }

        let began = Instant::now();
        let answer = read.await;
        *last = Some((began, answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const SPACING: Duration = Duration::from_secs(2);

    /// Answers with the number of the read.
    async fn read(reads: &AtomicU64) -> Answer {
        let number = reads.fetch_add(1, Ordering::Relaxed) + 1;
        sleep(Duration::from_millis(10)).await;
        Ok(Ts::new(number))
    }

    #[tokio::test(start_paused = true)]
    async fn a_recent_answer_serves_all_callers_until_it_expires() {
        let (shared, reads) = (SharedRead::default(), AtomicU64::new(0));
        for number in 1..=2 {
            let calls = (0..300).map(|_| shared.recent(SPACING, read(&reads)));
            assert_eq!(join_all(calls).await, vec![Ok(Ts::new(number)); 300]);
            sleep(SPACING).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_arrive_during_a_read_share_the_next_one() {
        let (shared, reads) = (SharedRead::default(), AtomicU64::new(0));
        let started = Instant::now();
        let calls = (0..300).map(|_| shared.next(SPACING, read(&reads)));
        let answers = join_all(calls).await;

        let count = |number| {
            let expected = Ok(Ts::new(number));
            answers.iter().filter(|answer| **answer == expected).count()
        };
        assert_eq!((count(1), count(2)), (1, 299));
        assert!(started.elapsed() >= SPACING);
    }
}
