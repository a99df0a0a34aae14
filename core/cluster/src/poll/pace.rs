//! How often regions are polled.

use std::time::Duration;

use pitr_format::Ts;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::reader::PAGE_RECORDS;
use crate::kv::BACKUP_AGE;

/// Interval for small regions: that of the change stream's resolved timestamps.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for what rarely has a result: ranges without records, and the search for column changes.
pub(super) const QUIET_INTERVAL: Duration = Duration::from_secs(5);
/// With many small regions, the interval grows by this much for each.
const INTERVAL_PER_REGION: Duration = Duration::from_millis(50);
/// With two kinds of shared reads, a store with many polled regions sends PD one request a second.
const MAX_READ_SPACING: Duration = Duration::from_secs(2);

/// Waits until `latest`, or only until `earliest` if a flush is announced. Otherwise the age of the last poll would add to the lag.
pub(super) async fn wait(flushes: &mut watch::Receiver<()>, earliest: Instant, latest: Instant) {
    sleep_until(earliest.min(latest)).await;
    tokio::select! {
        Ok(()) = flushes.changed() => {}
        () = sleep_until(latest) => {}
    }
}

/// The intervals of one store.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// The time between two polls of a large region.
    pub max_interval: Duration,
    /// How many regions are polled.
    pub regions: u32,
}

impl Pace {
    /// The time between two polls of a region with this many write records; `None` if they were not counted yet.
    pub fn interval(self, records: Option<usize>) -> Duration {
        let least = match records {
            Some(0) => QUIET_INTERVAL,
            Some(PAGE_RECORDS..) => self.max_interval,
            _ => SHORT_INTERVAL,
        };
        let spread = INTERVAL_PER_REGION * self.regions;
        spread.max(least).min(self.max_interval)
    }

    /// The time between two reads of the same kind from PD.
    pub fn read_spacing(self) -> Duration {
        (self.interval(None) / 4).min(MAX_READ_SPACING)
    }

    /// How far a region that needs backups is read. With a short interval, the user has asked for less lag than the wait would add.
    pub fn backup_limit(self, now: Ts) -> Ts {
        if self.max_interval < BACKUP_AGE {
            return now;
        }

        now.earlier(BACKUP_AGE.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_announced_flush_shortens_one_wait() {
        let (announcer, mut flushes) = watch::channel(());
        announcer.send_replace(());

        for expected in [SHORT_INTERVAL, QUIET_INTERVAL] {
            let began = Instant::now();
            wait(&mut flushes, began + SHORT_INTERVAL, began + QUIET_INTERVAL).await;
            assert_eq!(began.elapsed(), expected);
        }
    }

    fn pace(max_seconds: u64, regions: u32) -> Pace {
        Pace {
            max_interval: Duration::from_secs(max_seconds),
            regions,
        }
    }

    #[test]
    fn empty_and_large_regions_are_polled_less_often_but_within_the_longest_interval() {
        let seconds = |pace: Pace| {
            [None, Some(0), Some(1), Some(PAGE_RECORDS)]
                .map(|records| pace.interval(records).as_secs())
        };
        assert_eq!(seconds(pace(45, 3)), [1, 5, 1, 45]);
        assert_eq!(seconds(pace(45, 300)), [15, 15, 15, 45]);
        assert_eq!(seconds(pace(2, 3)), [1, 2, 1, 2]);
        assert_eq!(pace(45, 3000).read_spacing(), MAX_READ_SPACING);
    }

    #[test]
    fn backups_use_a_time_that_the_store_has_cached_unless_the_interval_is_short() {
        let now = Ts::compose(100_000, 0);
        assert_eq!(pace(45, 1).backup_limit(now), Ts::compose(80_000, 0));
        assert_eq!(pace(2, 1).backup_limit(now), now);
    }
}
