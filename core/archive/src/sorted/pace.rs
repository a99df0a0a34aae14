//! Limits for work in the background: after each step it waits as long as the step was too fast.

use std::sync::Arc;
use std::time::Duration;

use pitr_env::{Clock, time_at_rate};

/// What the work may take. Zero: as much as there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Percent of one processor.
    pub cpu_percent: u32,
    /// Bytes read from the storage and written to it.
    pub bytes_per_second: u64,
    /// Requests to the storage.
    pub requests_per_second: u32,
}

impl Limits {
    /// Whether there is one.
    pub fn is_any(&self) -> bool {
        *self != Limits::default()
    }

    /// How long a step has to take at least. The time that it took counts as time of a processor, although it waited for the storage
    /// too: so the work may be slower than allowed, and is never faster.
    fn least(&self, step: &Step) -> Duration {
        let cpu = match self.cpu_percent {
            0 | 100.. => Duration::ZERO,
            percent => step.took * 100 / percent,
        };
        let bytes = time_at_rate(step.bytes, self.bytes_per_second);
        let requests = time_at_rate(step.requests, self.requests_per_second.into());
        cpu.max(bytes).max(requests)
    }
}

/// What a step took.
#[derive(Clone, Copy, Debug, Default)]
pub struct Step {
    /// Time.
    pub took: Duration,
    /// See [`Limits::bytes_per_second`].
    pub bytes: u64,
    /// See [`Limits::requests_per_second`].
    pub requests: u64,
}

/// Slows work down to its limits.
#[derive(Clone)]
pub struct Pace {
    limits: Limits,
    clock: Arc<dyn Clock>,
}

impl Pace {
    /// Work within these limits.
    pub fn new(limits: Limits, clock: Arc<dyn Clock>) -> Self {
        Pace { limits, clock }
    }

    /// Whether steps may overlap: only where nothing is limited.
    pub fn is_free(&self) -> bool {
        !self.limits.is_any()
    }

    /// Does work that needs no storage, and waits until the next step may begin.
    pub async fn step<T>(&self, work: impl Future<Output = T>) -> T {
        let began = self.clock.now();
        let done = work.await;
        self.since(began, 0, 0).await;
        done
    }

    /// [`Pace::after`] for a step that has lasted from `began` until now.
    pub(super) async fn since(&self, began: Duration, bytes: u64, requests: u64) {
        let step = Step {
            took: self.clock.now().saturating_sub(began),
            bytes,
            requests,
        };
        self.after(step).await;
    }

    /// Waits until the next step may begin.
    pub async fn after(&self, step: Step) {
        let wait = self.limits.least(&step).saturating_sub(step.took);
        if !wait.is_zero() {
            self.clock.sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_limit_holds_and_without_any_nothing_waits() {
        let step = Step {
            took: Duration::from_millis(100),
            bytes: 3_000_000,
            requests: 1,
        };
        let least = |limits: Limits| limits.least(&step);
        assert_eq!(least(Limits::default()), Duration::ZERO);
        let limits = Limits {
            cpu_percent: 25,
            bytes_per_second: 10_000_000,
            requests_per_second: 4,
        };
        assert_eq!(least(limits), Duration::from_millis(400));
        let slow = Limits {
            bytes_per_second: 1_000_000,
            ..limits
        };
        assert_eq!(least(slow), Duration::from_secs(3));
        let seldom = Limits {
            requests_per_second: 2,
            ..limits
        };
        assert_eq!(least(seldom), Duration::from_millis(500));
    }
}
