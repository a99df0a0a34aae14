//! Waiting between attempts: doubling delays with half jitter, pure (the caller sleeps).
//!
//! The defaults follow TiCDC's region retry: 50 ms … 2 s. Source: pingcap/ticdc
//! `logservice/logpuller/region_failure_handler.go`.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// Every delay has reached its cap by then.
const MAX_DOUBLINGS: u32 = 20;

/// Delays of one retry loop or of one failing range.
#[derive(Clone, Debug)]
pub struct Backoff {
    /// Not the iterator, which cannot be cloned when a range splits.
    delays: ExponentialBuilder,
    seed: u64,
    attempts: u32,
}

impl Backoff {
    /// Delays from `base`, doubled up to `max`. `seed` spreads the jitter of many ranges; the same seed gives the same delays.
    pub fn new(base: Duration, max: Duration, seed: u64) -> Self {
        // The jitter adds up to the whole delay.
        let delays = ExponentialBuilder::new()
            .with_min_delay(base / 2)
            .with_max_delay(max / 2)
            .with_jitter()
            .without_max_times();
        Backoff {
            delays,
            seed,
            attempts: 0,
        }
    }

    /// 50 ms … 2 s.
    pub fn for_regions(seed: u64) -> Self {
        Backoff::new(Duration::from_millis(50), Duration::from_secs(2), seed)
    }

    /// How often a delay was taken since the start or the last reset.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Starts over: the thing worked.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }

    /// The next delay: between half of the doubled base and all of it.
    pub fn next_delay(&mut self) -> Duration {
        let seed = self.seed.wrapping_add(self.attempts.into());
        let doublings = self.attempts.min(MAX_DOUBLINGS) as usize;
        self.attempts = self.attempts.saturating_add(1);
        let mut delays = self.delays.with_jitter_seed(seed).build();
        delays.nth(doublings).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_cap_and_start_over_after_a_reset() {
        let mut backoff = Backoff::for_regions(7);
        for full in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            let full = Duration::from_millis(full);
            let delay = backoff.next_delay();
            assert!(delay >= full / 2 && delay <= full, "{delay:?} of {full:?}");
        }
        for _ in 0..100 {
            assert!(backoff.next_delay() <= Duration::from_secs(2));
        }
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(50));
    }

    #[test]
    fn the_seed_alone_decides_the_jitter() {
        let first_delay = |seed| Backoff::for_regions(seed).next_delay();
        assert_eq!(first_delay(1), first_delay(1));
        assert_ne!(first_delay(1), first_delay(2));
    }
}
