//! How much the log has grown since the last snapshot: decides when a new one is worth its work.

use jiff::Span;
use jiff::tz::Offset;
use pitr_buckets::storage::if_exists;
use pitr_catalog::Timeline;
use pitr_catalog::archive::oldest_change;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::object_name::ROOT_DIR;
use pitr_notation::time;
use pitr_recovery_window::ArchiveFacts;
use pitr_storage::SharedStorage;

/// Fewer bytes of changes are never worth a snapshot, however small the last one is.
pub const MIN_CHANGES: u64 = 1 << 20;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    /// Size of the newest snapshot with which a restore can begin; 0 if there is none.
    pub snapshot: u64,
    /// Size of the log files since then.
    pub changes: u64,
}

impl Growth {
    /// Reads it from the names and sizes of the objects.
    pub async fn read(archive: &SharedStorage) -> Result<Self, Failure> {
        let timeline = Timeline::open(archive.clone(), Default::default()).await?;
        let (info, facts) = (timeline.info(), ArchiveFacts::read(&timeline).await?);
        let newest = facts.window().newest_snapshot();
        let until = info.log_max.unwrap_or_default();
        let since = newest.unwrap_or_else(|| info.log_min());
        Ok(Growth {
            snapshot: newest.map_or(0, |_| facts.newest_snapshot_bytes),
            changes: changes_between(archive, since, until).await?,
        })
    }

    /// Whether the changes are more than so many hundredths of the snapshot, and at least `min_bytes`.
    pub fn exceeds(&self, percent: u32, min_bytes: u64) -> bool {
        let limit = u128::from(self.snapshot) * u128::from(percent);
        self.changes >= min_bytes && u128::from(self.changes) * 100 > limit
    }
}

/// Size of the log files with changes after `since` only. Their folders are named after the day of their newest change.
async fn changes_between(archive: &SharedStorage, since: Ts, until: Ts) -> Result<u64, Failure> {
    let day = |ts: Ts| Offset::UTC.to_datetime(time::timestamp(ts)).date();
    let mut bytes = 0;
    let days = day(since).series(Span::new().days(1));
    for day in days.take_while(|at| *at <= day(until)) {
        let folder = format!("{ROOT_DIR}{}/", day.strftime("%Y%m%d"));
        let listed = if_exists(archive.list(&folder).await)?.unwrap_or_default();
        let later = listed
            .iter()
            .filter(|o| oldest_change(&o.path) > Some(since));
        bytes += later.map(|object| object.size).sum::<u64>();
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use pitr_format::object_name::log_path;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_snapshot_is_due_once_the_changes_exceed_a_share_of_the_last_one() {
        let growth = |snapshot: u64, changes: u64| Growth {
            snapshot: snapshot << 20,
            changes: changes << 20,
        };
        assert!(
            !growth(100, 50).exceeds(50, MIN_CHANGES) && growth(100, 51).exceeds(50, MIN_CHANGES)
        );
        assert!(
            !growth(100, 150).exceeds(150, MIN_CHANGES)
                && growth(100, 151).exceeds(150, MIN_CHANGES)
        );
        assert!(growth(0, 1).exceeds(50, MIN_CHANGES), "the first one");
        assert!(!growth(0, 0).exceeds(50, MIN_CHANGES));
        let few = Growth {
            snapshot: 0,
            changes: MIN_CHANGES - 1,
        };
        assert!(!few.exceeds(1, MIN_CHANGES));
    }

    #[tokio::test]
    async fn only_files_with_later_changes_count() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        let at = |day: u64, minute: u64| Ts::compose((day * 24 * 60 + minute) * 60_000, 0);
        for (oldest, newest, size) in [
            (at(9, 0), at(9, 5), 1),
            (at(10, 1), at(10, 9), 10),
            (at(10, 11), at(10, 12), 100),
            (at(11, 1), at(12, 1), 1000),
        ] {
            let path = log_path(1, oldest, newest, Uuid::nil(), false);
            archive.put(&path, vec![0; size].into()).await.unwrap();
        }
        let changes = async |since| changes_between(&archive, since, at(12, 5)).await.unwrap();
        assert_eq!(changes(at(10, 10)).await, 1100);
        assert_eq!(changes(Ts::compose(0, 0)).await, 1111);
        assert_eq!(changes(at(12, 0)).await, 0);
    }
}
