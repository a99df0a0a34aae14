//! Plans that begin with a snapshot read only the recent metas, and their proofs are about the metas that they have read.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pitr_env::Env;
use pitr_format::Ts;
use pitr_format::chain::{ChainLink, ChainNote};
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::object_name::{BACKUP_META, MetaName, START_PROBE};
use pitr_format::sorted_part::{SortedIndex, SortedPartName};
use pitr_storage::{SharedStorage, Storage};

use super::log::{TestLog, Traffic, flushed, is_idle, log_of};
use super::{SOME, extend_fully, indexed};
use crate::coverage::{Completeness, Coverage, prove_scope};
use crate::damage::Damage;
use crate::open::Archive;
use crate::plan::{Read, Window, plan_with_scope};

/// Metas of one hour.
const HOUR: u64 = 3 * 360;

/// What a restore to the end of the log reads, and whether that counts as complete.
pub(super) async fn restore_since(
    log: &Arc<TestLog>,
    start: Option<Ts>,
) -> (Vec<Read>, Completeness) {
    let (reads, coverage) = coverage_since(log, start).await;
    (reads, coverage.completeness())
}

async fn coverage_since(log: &Arc<TestLog>, start: Option<Ts>) -> (Vec<Read>, Coverage) {
    let archive = Archive::open(log.clone(), Env::default()).await.unwrap();
    let window = Window {
        start,
        restored: log.checkpoint(),
        ranges: Vec::new(),
        log_only: true,
    };
    let (plan, scope) = plan_with_scope(&archive, &window, None).await.unwrap();
    let coverage = prove_scope(&archive, &scope, None).await.unwrap();
    (plan.reads.iter().collect(), coverage)
}

/// The first meta from this one on that has records.
fn busy_from(number: u64) -> u64 {
    (number..).find(|number| !is_idle(*number)).unwrap()
}

fn reads_log_of(reads: &[Read], number: u64) -> bool {
    reads.iter().any(|read| read.object == log_of(number))
}

/// What it takes to plan and prove the last hour of a log of so many hours.
async fn traffic_of_the_last_hour(hours: u64, has_index: bool) -> Traffic {
    let log = Arc::new(TestLog::new(hours * HOUR).await);
    if has_index {
        extend_fully(&(log.clone() as SharedStorage)).await;
    }
    log.traffic();
    let first = (hours - 1) * HOUR;
    let (reads, completeness) = restore_since(&log, Some(flushed(first - 1))).await;
    assert_eq!(completeness, Completeness::Proven);
    // The last flush of each store lies behind the checkpoint.
    let needed = (first..hours * HOUR - 3).filter(|number| !is_idle(*number));
    assert!(
        needed
            .into_iter()
            .all(|number| reads_log_of(&reads, number))
    );
    log.traffic()
}

#[tokio::test]
async fn what_lies_long_before_the_snapshot_is_not_read() {
    let short = traffic_of_the_last_hour(4, false).await;
    let long = traffic_of_the_last_hour(40, false).await;
    assert!(long.requests <= short.requests + 2, "{short:?} {long:?}");
    // The size of the last objects of the index varies.
    let indexed = traffic_of_the_last_hour(40, true).await;
    assert!(indexed.requests < 50, "{indexed:?}");
    assert!(indexed.bytes < long.bytes, "{indexed:?} {long:?}");
}

#[tokio::test]
async fn every_start_gives_the_plan_that_all_metas_give() {
    let log = Arc::new(TestLog::new(0).await);
    indexed(&log).await;
    let mut unchained = TestLog::new(SOME + 12).await;
    unchained.has_chain = false;
    let unchained = Arc::new(unchained);
    for number in [1, 700, 5000, 11_000, SOME + 5] {
        // In the middle of the times of a slice.
        let start = Some(Ts::compose(flushed(number).physical_ms() - 3000, 0));
        let (expected, _) = restore_since(&unchained, start).await;
        assert_eq!(
            restore_since(&log, start).await,
            (expected, Completeness::Proven),
            "{number}"
        );
    }
}

#[tokio::test]
async fn a_loss_after_the_snapshot_is_reported_and_one_long_before_it_is_not() {
    let log = Arc::new(TestLog::new(4 * HOUR).await);
    let start = Some(flushed(3 * HOUR - 1));
    for (number, expected) in [
        (busy_from(HOUR), Completeness::Proven),
        (busy_from(3 * HOUR), Completeness::Gaps),
        (busy_from(3 * HOUR + 500), Completeness::Gaps),
    ] {
        for lost in [log.meta(number).0, log_of(number)] {
            *log.removed.lock().unwrap() = [lost.clone()].into();
            assert_eq!(restore_since(&log, start).await.1, expected, "{lost}");
        }
    }
}

/// TiKV and engine forks log a long value when it is written, which may be hours before its transaction commits.
#[tokio::test]
async fn the_values_of_a_long_transaction_are_found() {
    let log = Arc::new(TestLog::new(6 * HOUR).await);
    let (written, committed) = (busy_from(HOUR), busy_from(5 * HOUR + 100));
    let (path, bytes) = log.meta(committed);
    let mut meta = decode_metadata(&bytes).unwrap();
    for slice in &mut meta.file_groups[0].data_files_info {
        slice.min_begin_ts_in_default_cf = flushed(written - 3).get();
    }
    log.put(&path, encode_metadata(&meta).into()).await.unwrap();
    let (reads, completeness) = restore_since(&log, Some(flushed(5 * HOUR))).await;
    assert_eq!(completeness, Completeness::Proven);
    assert!(reads_log_of(&reads, written));
}

/// Another writer of the first store wrote a meta at one of these times, after which the old one went on.
#[tokio::test]
async fn a_writer_that_comes_back_around_the_snapshot_is_noticed() {
    let snapshot = 3 * HOUR - 1;
    for (stranger, old_writer_pauses) in
        [(snapshot + 1, false), (snapshot - 30, true), (HOUR, true)]
    {
        let log = Arc::new(TestLog::new(4 * HOUR).await);
        let (path, bytes) = log.meta((0..).step_by(3).find(|number| !is_idle(*number)).unwrap());
        let name = MetaName {
            flush_ts: flushed(stranger).prev(),
            ..MetaName::parse(&path).unwrap()
        };
        let mut meta = decode_metadata(&bytes).unwrap();
        meta.files.clear();
        let link = ChainLink {
            writer: 99,
            number: 1,
        };
        let bytes = ChainNote::default().append_to(&encode_metadata(&meta), "");
        log.put(&link.add_to(&name.write()), bytes.into())
            .await
            .unwrap();
        if old_writer_pauses {
            let paused = (stranger..snapshot).filter(|number| number % 3 == 0);
            log.removed
                .lock()
                .unwrap()
                .extend(paused.map(|number| log.meta(number).0));
        }
        let coverage = coverage_since(&log, Some(flushed(snapshot))).await.1;
        let is_mixed = |damage: &Damage| damage.what.contains("their data is mixed");
        assert!(coverage.damage.iter().any(is_mixed), "{stranger}");
    }
}

#[tokio::test]
async fn a_meta_without_its_note_does_not_hide_the_loss_of_those_before_it() {
    let log = Arc::new(TestLog::new(6 * HOUR).await);
    let empty = (4 * HOUR..).find(|number| is_idle(*number)).unwrap();
    let (path, bytes) = log.meta(empty);
    let mut meta = decode_metadata(&bytes).unwrap();
    meta.files.clear();
    log.put(&path, encode_metadata(&meta).into()).await.unwrap();
    let lost = (HOUR..empty).filter(|number| number % 3 == empty % 3);
    log.removed
        .lock()
        .unwrap()
        .extend(lost.map(|number| log.meta(number).0));
    let coverage = coverage_since(&log, Some(flushed(empty - 9))).await.1;
    assert!(
        coverage
            .holes
            .iter()
            .any(|hole| hole.to > flushed(empty - 9)),
        "{coverage:?}"
    );
}

#[tokio::test]
async fn without_the_ranges_of_the_task_a_store_whose_metas_end_early_is_still_missed() {
    let mut log = TestLog::new(4 * HOUR).await;
    // The last store has keys that TiDB does not have.
    log.bounds = ["", "t-row-1", "v", ""];
    let log = Arc::new(log);
    log.delete(START_PROBE).await.unwrap();
    // Only BR writes its version.
    let head = [&log.get(BACKUP_META).await.unwrap()[..], b"\x5A\x02BR"].concat();
    log.put(BACKUP_META, head.into()).await.unwrap();
    let lost = (HOUR..4 * HOUR).filter(|number| number % 3 == 2);
    log.removed
        .lock()
        .unwrap()
        .extend(lost.map(|number| log.meta(number).0));
    assert_eq!(
        restore_since(&log, Some(flushed(3 * HOUR))).await.1,
        Completeness::Gaps
    );
}

/// The proof took the copies in the index, while the plan had given up the index because of the sorted part.
#[tokio::test]
async fn lost_metas_are_restored_from_their_copies_beside_a_sorted_part_that_does_not_fit() {
    let log = Arc::new(TestLog::new(0).await);
    let storage = indexed(&log).await;
    let whole = restore_since(&log, None).await;
    let part = SortedPartName {
        store_id: 1,
        after: flushed(3000),
        until: flushed(6000),
        id: Default::default(),
    };
    let mut index = SortedIndex::default();
    index.metas.add("another meta", 1);
    storage
        .put(&part.write(), index.encode().unwrap().into())
        .await
        .unwrap();
    log.removed
        .lock()
        .unwrap()
        .extend((100..900).map(|number| log.meta(number).0));
    assert!(restore_since(&log, None).await == whole);
}

/// A replica that lags, or a server that cuts a listing once.
#[tokio::test]
async fn a_meta_that_only_the_listings_of_the_plan_lack_is_never_proven() {
    let log = Arc::new(TestLog::new(0).await);
    indexed(&log).await;
    let number = busy_from(SOME - 30);
    for has_index in [true, false] {
        log.shows_index.store(has_index, Relaxed);
        for start in [None, Some(flushed(SOME - 100))] {
            for listings in 1..5 {
                *log.unlisted.lock().unwrap() = (log.meta(number).0, listings);
                let (reads, completeness) = restore_since(&log, start).await;
                assert!(
                    reads_log_of(&reads, number) || completeness == Completeness::Gaps,
                    "{has_index} {start:?} {listings}"
                );
            }
        }
    }
}

/// As the follower of a standby does, also directly after large merges.
#[tokio::test]
async fn reading_the_newest_flushes_does_not_fetch_the_older_index() {
    let log = Arc::new(TestLog::new(0).await);
    let (mut early, mut late) = (0, 0);
    for metas in (HOUR..=10 * HOUR).step_by(HOUR as usize / 4) {
        log.grow_to(metas).await;
        extend_fully(&(log.clone() as SharedStorage)).await;
        log.traffic();
        let (_, completeness) = restore_since(&log, Some(flushed(metas - 9))).await;
        assert_eq!(completeness, Completeness::Proven);
        let most = if metas <= 3 * HOUR {
            &mut early
        } else {
            &mut late
        };
        *most = log.traffic().bytes.max(*most);
    }
    assert!(late <= early * 5 / 4, "{early} bytes, then {late}");
}
