//! The one rule for a time that is recorded or imported: PD's clock, or the checkpoint of the log, must have reached it.
//!
//! A later time cannot be taken back: a read or a record ahead of PD can abort TiKV, and a truncation point ahead of the checkpoint hides
//! changes that are still to come. Times that are restored from an archive, such as those of pins and derived snapshots, have the stricter
//! [verdict](pitr_archive::verdict) as their limit.

use std::time::Duration;

use pitr_archive::open::ArchiveInfo;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use tokio::time::sleep;

/// How long a command waits for PD to pass a time from an archive. Correct clocks differ too: each restart or change of leader moves the
/// time of a PD up to 3 s ahead.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);
/// PD advances the physical part of its timestamps at this interval.
const TSO_INTERVAL: Duration = Duration::from_millis(50);

/// What bounds a time.
#[derive(Clone, Copy, Debug)]
pub enum Limit<'a> {
    /// The time of PD, for a time at which its cluster is read.
    Clock(Ts),
    /// The time of PD, for records that are imported into its cluster. It must have passed them.
    TargetClock(Ts),
    /// The checkpoint of an archive. Without one, no time is allowed.
    Checkpoint(&'a ArchiveInfo),
}

impl Limit<'_> {
    /// Returns whether a time is within the limit.
    pub fn allows(self, at: Ts) -> bool {
        match self {
            Limit::Clock(now) => at <= now,
            Limit::TargetClock(now) => at < now,
            Limit::Checkpoint(info) => Some(at) <= info.log_max,
        }
    }

    /// Fails unless the limit [allows](Limit::allows) a time.
    pub fn check(self, at: Ts) -> Result<(), Failure> {
        if self.allows(at) {
            return Ok(());
        }

        let at = time::line(at);
        Err(match self {
            Limit::Clock(now) => Failure::new(Code::BadTime, format!("{at} is in the future"))
                .at(format!("PD's current time is {}", time::line(now))),
            Limit::TargetClock(now) => {
                let what = "the target's clock is behind the restored time";
                let now = time::line(now);
                Failure::new(Code::TargetClockBehind, what)
                    .at(format!("PD's current time is {now}, the restored time is {at}"))
                    .action("correct the clock of the target's PD, or raise its TSO; timestamps ahead of it can abort TiKV")
            }
            Limit::Checkpoint(info) => {
                let what = format!("{at} is after the end of the log");
                let end = info.log_max.map_or("nowhere".to_owned(), time::line);
                Failure::new(Code::OutsideWindow, what)
                    .at(format!("{}, which ends at {end}", info.uri))
            }
        })
    }
}

/// Waits until a clock has passed `at`, unless that takes longer than `max_wait`. Returns its last time, for a [`Limit`].
pub async fn wait_for_clock<F: Future<Output = Result<Ts, Failure>>>(
    read_clock: impl Fn() -> F,
    at: Ts,
    max_wait: Duration,
) -> Result<Ts, Failure> {
    let mut remaining = max_wait;
    // One pause may not be enough: the time of a PD stands still while it is ahead of its machine.
    loop {
        let now = read_clock().await?;
        let behind = time::lag(at, now);
        if now > at || behind > remaining || remaining.is_zero() {
            return Ok(now);
        }

        let pause = behind + 2 * TSO_INTERVAL;
        sleep(pause).await;
        remaining = remaining.saturating_sub(pause);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::fixture;

    /// Returns whether a clock that first stands still for `frozen_ms` has passed a time, and how many milliseconds the wait took.
    async fn wait(behind_ms: u64, frozen_ms: u64) -> (bool, u64) {
        let start = Instant::now();
        let elapsed_ms = || u64::try_from(start.elapsed().as_millis()).unwrap();
        let clock = || async { Ok(Ts::compose(elapsed_ms().saturating_sub(frozen_ms), 0)) };
        let at = Ts::compose(behind_ms, 7);
        let now = wait_for_clock(clock, at, CLOCK_TOLERANCE).await.unwrap();
        (now > at, elapsed_ms())
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_slightly_behind_is_awaited_even_if_it_stands_still_at_first() {
        assert_eq!(wait(0, 0).await, (true, 100));
        assert_eq!(wait(3_000, 0).await, (true, 3_100));
        assert_eq!(wait(3_000, 3_000).await, (true, 6_100));
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_ends_as_soon_as_the_clock_cannot_arrive_in_time() {
        assert_eq!(wait(11_000, 0).await, (false, 0));
        assert_eq!(wait(6_000, u64::MAX).await, (false, 6_100));
        assert_eq!(wait(0, u64::MAX).await, (false, 10_000));
    }

    #[tokio::test]
    async fn each_limit_refuses_the_first_time_beyond_it_with_its_own_code() {
        let end = Ts::compose(20, 0);
        let storage = fixture::log(Ts::compose(10, 0), true, Default::default()).await;
        let unflushed = fixture::open(&storage).await;
        assert!(!Limit::Checkpoint(unflushed.info()).allows(end));

        fixture::set_checkpoint(&storage, end).await;
        let flushed = fixture::open(&storage).await;
        for (limit, last, code) in [
            (Limit::Clock(end), end, Code::BadTime),
            (Limit::TargetClock(end), end.prev(), Code::TargetClockBehind),
            (Limit::Checkpoint(flushed.info()), end, Code::OutsideWindow),
        ] {
            assert_eq!(limit.check(last), Ok(()));
            assert_eq!(limit.check(last.next()).unwrap_err().code, code);
        }
    }
}
