//! Reports how far the archive is behind PD's time, also while a flush hangs or fails, which is when people look. Between two answers of
//! PD the local clock measures the time that has passed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use tokio::time::{Instant, sleep};

use crate::reporter::{Event, Reporter};

/// How often the lag is updated.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// PD's time and the checkpoint of the archive.
pub(crate) struct LagClock(Mutex<Parts>);

struct Parts {
    /// PD's time at `at`.
    pd_time: Ts,
    at: Instant,
    archive: Ts,
}

impl LagClock {
    /// PD says `now`; the archive can be restored to `archive`.
    pub(crate) fn new(now: Ts, archive: Ts) -> Arc<Self> {
        let at = Instant::now();
        Arc::new(LagClock(Mutex::new(Parts {
            pd_time: now,
            at,
            archive,
        })))
    }

    /// PD has returned its time.
    pub(crate) fn set_time(&self, now: Ts) {
        let mut parts = self.0.lock();
        (parts.pd_time, parts.at) = (now, Instant::now());
    }

    /// The archive's checkpoint moved.
    pub(crate) fn reached(&self, archive: Ts) {
        self.0.lock().archive = archive;
    }

    /// PD's time as far as known.
    pub(crate) fn now(&self) -> Ts {
        self.read(Instant::now()).0
    }

    /// PD's time as far as known, and the archive's checkpoint.
    fn read(&self, moment: Instant) -> (Ts, Ts) {
        let parts = self.0.lock();
        let passed = moment.saturating_duration_since(parts.at).as_millis();
        let passed = u64::try_from(passed).unwrap_or(u64::MAX);
        let now = parts.pd_time.physical_ms().saturating_add(passed);
        (Ts::compose(now, 0), parts.archive)
    }
}

/// Shows the lag of a task until it is aborted.
pub(crate) async fn show(reporter: &dyn Reporter, task: &Task, clock: &LagClock) {
    loop {
        let (now, checkpoint) = clock.read(Instant::now());
        reporter.report(task, Event::Lag { now, checkpoint });
        sleep(UPDATE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time;

    #[test]
    fn the_lag_grows_with_the_clock_and_falls_when_the_archive_reaches_further() {
        let clock = LagClock::new(Ts::compose(10_000, 3), Ts::compose(9_000, 1));
        let lag_at = |moment| {
            let (now, archive) = clock.read(moment);
            time::lag(now, archive)
        };
        let told = clock.0.lock().at;
        assert_eq!(lag_at(told), Duration::from_millis(1_000));
        assert_eq!(
            lag_at(told + Duration::from_secs(5)),
            Duration::from_millis(6_000)
        );
        clock.set_time(Ts::compose(15_500, 0));
        clock.reached(Ts::compose(15_000, 0));
        let told = clock.0.lock().at;
        assert_eq!(lag_at(told), Duration::from_millis(500));
    }
}
