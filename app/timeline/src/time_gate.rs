//! The one rule for a time that is recorded or imported: PD's clock, or the checkpoint of the log, must have reached it.
//!
//! A later time cannot be taken back: a read or a record ahead of PD can abort TiKV, and a truncation point ahead of the checkpoint hides
//! changes that are still to come. Times that are restored from an archive, such as those of pins and derived snapshots, have the stricter
//! [verdict](pitr_archive::verdict) as their limit.

use pitr_archive::open::ArchiveInfo;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::time;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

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
