//! When a tracker of a large task may list its regions: one listing at a time, with a pause that grows with the cost of the last one.

use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::Backoff;

/// The pause for each region of the last listing. It limits the load while a broken stream asks for one listing after another.
const PAUSE_PER_REGION: Duration = Duration::from_micros(500);
/// The longest pause, unless the last listing took longer.
const MAX_PAUSE: Duration = Duration::from_secs(30);
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// How long listings must fail before one may list all regions of the task. An overloaded PD should not get more work at once, but a
/// proxy that passes only gRPC can cause the same errors for ever.
const FAILING_BEFORE_SCAN: Duration = Duration::from_secs(60);

pub(super) struct ListingSchedule {
    running_since: Option<Instant>,
    paused_until: Instant,
    /// The first failure since the last success, or since the last listing that was allowed to scan.
    failing_since: Option<Instant>,
    retries: Backoff,
    seed: u64,
}

impl ListingSchedule {
    /// `seed` must differ between the stores.
    pub fn new(seed: u64, now: Instant) -> Self {
        ListingSchedule {
            running_since: None,
            paused_until: now,
            failing_since: None,
            retries: Backoff::new(FIRST_RETRY, MAX_PAUSE, seed),
            seed,
        }
    }

    /// When a listing that is `due` may start; `None` while another one runs.
    pub fn next_start(&self, due: Instant) -> Option<Instant> {
        self.running_since
            .is_none()
            .then_some(due.max(self.paused_until))
    }

    /// Returns whether this listing may list all regions of the task after any failure of the store's list.
    pub fn start(&mut self, now: Instant) -> bool {
        self.running_since = Some(now);
        self.failing_since
            .take_if(|since| now >= *since + FAILING_BEFORE_SCAN)
            .is_some()
    }

    /// Returns when the next regular listing is due: in the second half of `interval`, so that the sidecars do not list together.
    pub fn succeed(&mut self, regions: usize, interval: Duration, now: Instant) -> Instant {
        let regions = u32::try_from(regions).unwrap_or(u32::MAX);
        self.finish(PAUSE_PER_REGION.saturating_mul(regions).min(MAX_PAUSE), now);
        self.retries.reset();
        self.failing_since = None;

        now + Backoff::new(interval, interval, self.seed).next_delay()
    }

    pub fn fail(&mut self, now: Instant) {
        self.failing_since.get_or_insert(now);
        let pause = self.retries.next_delay();
        self.finish(pause, now);
    }

    /// A slow PD gets at least as much rest as it has worked.
    fn finish(&mut self, pause: Duration, now: Instant) {
        let started = self.running_since.take().unwrap_or(now);
        self.paused_until = now + pause.max(now.saturating_duration_since(started));
    }
}
