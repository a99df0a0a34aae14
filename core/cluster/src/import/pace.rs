//! Keeps what each store is sent to a rate, smoothly: a store that serves others has to take it in between.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use pitr_env::{Pacer, time_at_rate};
use tokio::time::{Instant, sleep_until};

/// One rate for every store.
#[derive(Debug)]
pub(super) struct Pace {
    /// 0 = no limit; may change at any time.
    bytes_per_second: Arc<AtomicU64>,
    stores: Mutex<BTreeMap<u64, Pacer>>,
    /// The origin of their clock.
    created: Instant,
}

impl Pace {
    pub fn new(bytes_per_second: Arc<AtomicU64>) -> Self {
        Pace {
            bytes_per_second,
            stores: Mutex::default(),
            created: Instant::now(),
        }
    }

    /// Waits until so many bytes may go to a store.
    pub async fn wait(&self, store_id: u64, bytes: u64) {
        sleep_until(self.turn(store_id, bytes, Instant::now())).await;
    }

    /// When they may go.
    fn turn(&self, store_id: u64, bytes: u64, now: Instant) -> Instant {
        let rate = self.bytes_per_second.load(Relaxed);
        let mut stores = self.stores.lock();
        let pacer = stores.entry(store_id).or_default();
        self.created + pacer.reserve(now - self.created, bytes, rate).start
    }

    /// How long so many bytes take alone.
    pub fn takes(&self, bytes: u64) -> Duration {
        time_at_rate(bytes, self.bytes_per_second.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_store_has_the_whole_rate_for_itself() {
        let (pace, now) = (Pace::new(Arc::new(AtomicU64::new(1000))), Instant::now());
        let waits = |store| (pace.turn(store, 500, now) - now).as_millis();
        let turns: Vec<_> = (0..5).map(|_| (waits(1), waits(2))).collect();
        // The first bytes go at once; after them comes their time.
        assert_eq!(turns, [0, 500, 1000, 1500, 2000].map(|ms| (ms, ms)));
        // Time without anything to send is not saved up.
        let later = now + Duration::from_secs(60);
        assert_eq!(pace.turn(1, 500, later), later);
        assert_eq!(pace.turn(1, 500, later), later + Duration::from_millis(500));
        pace.bytes_per_second.store(0, Relaxed);
        let free = later + Duration::from_secs(1);
        assert_eq!(pace.turn(1, 1 << 40, free), free);
        assert_eq!(pace.turn(1, 1, free), free);
    }
}
