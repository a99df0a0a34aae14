//! The index beside a log that grows, and what may happen to either.

mod by_keys;
mod log;
mod paging;
mod recent;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::TryStreamExt;
use pitr_env::Env;
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::object_name::{
    META_DIR, META_INDEX_DIR, MOVED_OUT_DIR, MetaName, TRUNCATE_SAFEPOINT,
};
use pitr_format::truncate_safepoint;
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
use pitr_storage::{SharedStorage, StorageErrorKind};

use self::log::{INTERVAL_MS, TestLog, flushed};
use super::compare::Copies;
use super::extend;
use super::reader::{FoundMeta, Metas};
use crate::coverage::{Completeness, prove};
use crate::open::{Archive, Original};
use crate::plan::{Window, plan_with_scope};

/// More than are listed in any case.
const SOME: u64 = 12_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

async fn extend_fully(storage: &SharedStorage) {
    while !extend(storage, &Env::default()).await.unwrap().is_done {}
}

/// What a restore to the end of the log would read.
async fn planned(storage: &SharedStorage) -> String {
    let archive = Archive::open(storage.clone(), Env::default())
        .await
        .unwrap();
    let window = Window {
        start: None,
        restored: archive.info.log_max.unwrap(),
        ranges: Vec::new(),
        log_only: true,
    };
    let plan = plan_with_scope(&archive, &window, Some(&std::env::temp_dir())).await;
    plan.unwrap().0.to_string()
}

/// The same by listing and reading every meta.
async fn planned_without_index(log: &TestLog, storage: &SharedStorage) -> String {
    log.shows_index.store(false, Relaxed);
    let planned = planned(storage).await;
    log.shows_index.store(true, Relaxed);
    planned
}

/// An index as it is after a day, of a log that has grown a little since.
async fn indexed(log: &Arc<TestLog>) -> SharedStorage {
    let storage: SharedStorage = log.clone();
    for written in (0..=SOME).step_by(1500) {
        log.grow_to(written).await;
        extend_fully(&storage).await;
    }
    log.grow_to(SOME + 12).await;
    storage
}

async fn parts(storage: &SharedStorage) -> Vec<String> {
    let listed = storage.list(META_INDEX_DIR).await.unwrap();
    listed.into_iter().map(|object| object.path).collect()
}

/// Whatever is wrong with the index only costs time.
#[tokio::test]
async fn an_index_that_is_damaged_or_lacks_an_object_changes_no_plan() {
    let log = Arc::new(TestLog::new(0).await);
    let storage = indexed(&log).await;
    let whole = planned_without_index(&log, &storage).await;
    assert_eq!(planned(&storage).await, whole);
    for path in parts(&storage).await {
        let bytes = storage.get(&path).await.unwrap();
        let mut flipped = bytes.to_vec();
        flipped[bytes.len() * 2 / 3] ^= 4;
        for harmed in [Vec::new(), bytes[..bytes.len() / 2].to_vec(), flipped] {
            storage.put(&path, harmed.into()).await.unwrap();
            assert_eq!(planned(&storage).await, whole, "{path}");
        }
        storage.delete(&path).await.unwrap();
        assert_eq!(planned(&storage).await, whole, "{path}");
        storage.put(&path, bytes.into()).await.unwrap();
    }
    // The writer repairs it.
    let lost = parts(&storage).await.swap_remove(0);
    storage.delete(&lost).await.unwrap();
    log.grow_to(SOME + 60).await;
    extend_fully(&storage).await;
    log.traffic();
    planned(&storage).await;
    assert!(log.traffic().requests < 60, "{lost}");
}

/// An error before or after every single write, deletion, reading and listing, as if the process had ended there.
#[tokio::test]
async fn a_writer_may_end_at_every_step() {
    let calls = [Call::Write, Call::Delete, Call::Read, Call::List];
    let whens = [When::Before, When::After];
    for (call, when) in calls
        .into_iter()
        .flat_map(|call| whens.map(|when| (call, when)))
    {
        let log = Arc::new(TestLog::new(0).await);
        let storage: SharedStorage = log.clone();
        let mut failures = 0;
        for round in 1..60 {
            log.grow_to(round * 48).await;
            // Another step fails each time.
            let fault = Fault::Error(when, StorageErrorKind::InvalidConfig);
            let plan = FaultPlan::none().with(Rule::every_nth(call, round % 7 + 1, fault));
            let faulty: SharedStorage = FaultyStorage::new(storage.clone(), plan);
            for _ in 0..3 {
                failures += u32::from(extend(&faulty, &Env::default()).await.is_err());
            }
            if round % 10 == 0 {
                assert_eq!(
                    listed(&storage).await,
                    listed_without_index(&log, &storage).await
                );
            }
        }
        assert!(failures > 5, "{call:?} {when:?}");
        extend_fully(&storage).await;
        assert!(
            log.index().await.0 < 20,
            "{call:?} {when:?}: nothing is left behind"
        );
    }
}

#[tokio::test]
async fn two_writers_at_a_time_do_no_harm() {
    let log = Arc::new(TestLog::new(0).await);
    let storage: SharedStorage = log.clone();
    for written in (0..=SOME).step_by(240) {
        log.grow_to(written).await;
        let slower = async {
            // The other one is some steps ahead, another number each time.
            for _ in 0..written / 240 % 9 {
                tokio::task::yield_now().await;
            }
            extend_fully(&storage).await;
        };
        tokio::join!(extend_fully(&storage), slower);
    }
    let whole = planned_without_index(&log, &storage).await;
    log.traffic();
    assert_eq!(planned(&storage).await, whole);
    assert!(log.traffic().requests < 100);
}

/// It was lost when the index was written, and somebody brings it back.
#[tokio::test]
async fn a_meta_that_comes_after_its_time_is_never_hidden() {
    for has_chain in [true, false] {
        let mut log = TestLog::new(0).await;
        log.has_chain = has_chain;
        let log = Arc::new(log);
        let (late, _) = log.meta(3000);
        log.removed.lock().unwrap().insert(late.clone());
        let storage = indexed(&log).await;
        let archive = Archive::open(storage.clone(), Env::default())
            .await
            .unwrap();
        let until = archive.info.log_max.unwrap();
        let lacking = planned(&storage).await;
        let coverage = prove(&archive, until, None).await.unwrap();
        assert_eq!(coverage.completeness() == Completeness::Gaps, has_chain);
        log.removed.lock().unwrap().clear();
        let whole = planned(&storage).await;
        assert_ne!(whole, lacking);
        assert_eq!(whole, planned_without_index(&log, &storage).await);
        let coverage = prove(&archive, until, None).await.unwrap();
        assert_ne!(coverage.completeness(), Completeness::Gaps);
        assert_eq!(coverage.metas, SOME + 12);
    }
}

/// A life-cycle rule, or a mistake: the index still has what is gone.
#[tokio::test]
async fn a_log_that_lost_metas_is_restored_from_their_copies() {
    let log = Arc::new(TestLog::new(0).await);
    let storage = indexed(&log).await;
    let whole = planned(&storage).await;
    let lost = (100..900).map(|number| log.meta(number).0);
    log.removed.lock().unwrap().extend(lost);
    assert_eq!(planned(&storage).await, whole);
    assert_ne!(planned_without_index(&log, &storage).await, whole);
}

/// `br log truncate` writes the safepoint, takes log objects out of metas, and keeps their names.
#[tokio::test]
async fn a_meta_that_a_truncation_rewrote_is_read_from_its_object() {
    let log = Arc::new(TestLog::new(0).await);
    let storage = indexed(&log).await;
    let (path, bytes) = log.meta(6000);
    let until = MetaName::parse(&path).unwrap().flush_ts;
    let safepoint = truncate_safepoint::encode(until);
    storage
        .put(TRUNCATE_SAFEPOINT, safepoint.into_bytes().into())
        .await
        .unwrap();
    for number in 0..5990 {
        log.removed.lock().unwrap().insert(log.meta(number).0);
    }
    // The same size, so that only the safepoint tells.
    let mut rewritten = decode_metadata(&bytes).unwrap();
    rewritten.file_groups[0].path = rewritten.file_groups[0].path.replace("v1/2026", "v1/2027");
    let rewritten = encode_metadata(&rewritten);
    assert_eq!(rewritten.len(), bytes.len());
    storage.put(&path, rewritten.clone().into()).await.unwrap();
    let archive = Archive::open(storage.clone(), Env::default())
        .await
        .unwrap();
    for metas in [
        Metas::trusting(&archive, false).await.unwrap().unwrap(),
        Metas::listing(&archive).await.unwrap(),
    ] {
        let found: Vec<_> = metas.into_stream().try_collect().await.unwrap();
        assert_eq!(found.len() as u64, SOME + 12 - 5990);
        let changed = found
            .iter()
            .find(|meta| meta.listed.object.path == path)
            .unwrap();
        assert_eq!(changed.content, None);
        assert!(found.iter().filter(|meta| meta.content.is_none()).count() < 50);
    }
    // The writer removes what is of no use any more, and our own truncation does so at once.
    let before = parts(&storage).await.len();
    super::truncate(&storage, until).await.unwrap();
    assert!(parts(&storage).await.len() < before);
    assert_eq!(
        planned(&storage).await,
        planned_without_index(&log, &storage).await
    );
}

/// As `log start --take-over` of an earlier version does it, which knows no index.
#[tokio::test]
async fn metas_that_were_moved_out_are_not_found_in_the_index() {
    let log = Arc::new(TestLog::new(0).await);
    let storage = indexed(&log).await;
    for number in 5000..5100 {
        let (path, bytes) = log.meta(number);
        let name = path.strip_prefix(META_DIR).unwrap();
        storage
            .put(&format!("{MOVED_OUT_DIR}{name}"), bytes.into())
            .await
            .unwrap();
        storage.delete(&path).await.unwrap();
    }
    let archive = Archive::open(storage.clone(), Env::default())
        .await
        .unwrap();
    let metas = Metas::trusting(&archive, false).await.unwrap().unwrap();
    let found: Vec<_> = metas.into_stream().try_collect().await.unwrap();
    assert_eq!(found.len() as u64, SOME + 12 - 100);
    assert_eq!(
        planned(&storage).await,
        planned_without_index(&log, &storage).await
    );
}

/// `verify data` reads the metas themselves.
#[tokio::test]
async fn a_copy_that_differs_is_named() {
    let log = Arc::new(TestLog::new(0).await);
    let storage = indexed(&log).await;
    let archive = Archive::open(storage.clone(), Env::default())
        .await
        .unwrap();
    let mut copies = Copies::open(&storage, archive.env(), &archive.info)
        .await
        .unwrap();
    for number in 0..SOME {
        let (path, mut bytes) = log.meta(number);
        if number == 77 {
            bytes = bytes.iter().rev().copied().collect();
        }
        let told = copies.compare(&path, &Original::of(&bytes)).await;
        assert_eq!(
            told.is_some_and(|what| what.contains(&path)),
            number == 77,
            "{number}"
        );
    }
}

/// Without permission to delete, nothing is merged, and few objects are written.
#[tokio::test]
async fn who_may_not_delete_writes_large_objects() {
    let log = Arc::new(TestLog::new(0).await);
    let storage: SharedStorage = log.clone();
    let refusal = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
    let plan = FaultPlan::none().with(Rule::always(Call::Delete, refusal));
    let refusing: SharedStorage = FaultyStorage::new(storage.clone(), plan);
    for written in (0..=SOME).step_by(60) {
        log.grow_to(written).await;
        extend_fully(&refusing).await;
    }
    assert_eq!(log.index().await.0, 2);
    assert_eq!(
        planned(&storage).await,
        planned_without_index(&log, &storage).await
    );
}

/// The metas as readers get them that list, with their bytes.
async fn listed(storage: &SharedStorage) -> Vec<(String, Bytes)> {
    let archive = Archive::open(storage.clone(), Env::default())
        .await
        .unwrap();
    let metas = Metas::listing(&archive).await.unwrap().into_stream();
    let mut metas = std::pin::pin!(metas);
    let mut found = Vec::new();
    while let Some(FoundMeta { listed, content }) = metas.try_next().await.unwrap() {
        let path = listed.object.path;
        let content = match content {
            Some(content) => content,
            None => storage.get(&path).await.unwrap(),
        };
        found.push((path, content));
    }
    found
}

async fn listed_without_index(log: &TestLog, storage: &SharedStorage) -> Vec<(String, Bytes)> {
    log.shows_index.store(false, Relaxed);
    let found = listed(storage).await;
    log.shows_index.store(true, Relaxed);
    found
}

/// A day of three stores. `make soak` takes thirty of them (`PITR_DAYS`), which needs minutes.
#[tokio::test]
async fn opening_a_log_of_many_small_flushes_takes_few_requests() {
    let days = std::env::var("PITR_DAYS")
        .ok()
        .and_then(|days| days.parse().ok());
    let metas = days.unwrap_or(1) * DAY_MS / INTERVAL_MS * 3;
    let log = Arc::new(TestLog::new(0).await);
    let storage: SharedStorage = log.clone();
    let (mut most_requests, mut calls) = (0, 0);
    // As often as the coordinator does it.
    for written in (9..=metas).step_by(9) {
        log.grow_to(written).await;
        calls += 1;
        extend_fully(&storage).await;
        // The worst moments are those before a merge.
        most_requests = most_requests.max(log.index().await.0);
    }
    let (kept, written) = (log.traffic(), *log.written.lock().unwrap());
    let with_index = planned(&storage).await;
    let opened = log.traffic();
    let (objects, bytes) = log.index().await;
    println!(
        "{metas} metas: the index has {objects} objects ({most_requests} at most) and {bytes} bytes; \
         it took {} requests and {} bytes to write, {} requests and {} bytes to read, in {calls} rounds; \
         a plan took {} requests and {} bytes",
        written.requests, written.bytes, kept.requests, kept.bytes, opened.requests, opened.bytes
    );
    assert!(opened.requests <= 100, "{opened:?}");
    let archive = Archive::open(storage.clone(), Env::default())
        .await
        .unwrap();
    log.traffic();
    let coverage = prove(&archive, log.checkpoint(), None).await.unwrap();
    let proved = log.traffic();
    println!(
        "a proof took {} requests and {} bytes, nearly all of them to list the log objects",
        proved.requests, proved.bytes
    );
    assert_eq!(
        coverage.completeness(),
        Completeness::Proven,
        "{coverage:#?}"
    );
    assert_eq!(coverage.metas, metas);
    let snapshot = flushed(metas - (metas / 2).min(DAY_MS / INTERVAL_MS * 3));
    let (_, completeness) = recent::restore_since(&log, Some(snapshot)).await;
    let recent = log.traffic();
    println!(
        "from a snapshot of the last day, plan and proof together took {} requests and {} bytes",
        recent.requests, recent.bytes
    );
    assert_eq!(completeness, Completeness::Proven);
    assert!(recent.requests <= 100, "{recent:?}");
    assert_eq!(with_index, planned_without_index(&log, &storage).await);
    let without = log.traffic();
    println!(
        "without the index, a plan took {} requests and {} bytes",
        without.requests, without.bytes
    );
}
