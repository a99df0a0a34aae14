//! Plans from the key sections, compared with plans from the metas themselves.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pitr_env::Env;
use pitr_format::meta_index::key_section::Directory;
use pitr_format::meta_index::{PartReader, PartWriter};
use pitr_format::object_name::{META_DIR, MOVED_OUT_DIR, TRUNCATE_SAFEPOINT};
use pitr_format::{EncodedRange, Ts, truncate_safepoint};
use pitr_storage::SharedStorage;

use super::log::{TestLog, begin, flushed};
use super::{extend_fully, parts};
use crate::inventory::gaps;
use crate::meta_index::add_key_sections;
use crate::open::Archive;
use crate::plan::{JudgedPlan, KeyIndexLimits, Window, WorkFiles, plan_with_scope};
use crate::verdict::{Grade, Origin};

/// Three index objects and a few newer metas.
async fn indexed_without(lost: Option<u64>) -> (Arc<TestLog>, SharedStorage) {
    let log = Arc::new(TestLog::new(0).await);
    log.removed
        .lock()
        .unwrap()
        .extend(lost.map(|number| log.meta(number).0));
    let storage: SharedStorage = log.clone();
    for written in [300, 600, 900] {
        log.grow_to(written).await;
        extend_fully(&storage).await;
    }
    log.grow_to(909).await;
    (log, storage)
}

/// Whether the keys of the second store are planned from the sections. Panics if that plan is wrong.
async fn is_planned(log: &Arc<TestLog>, start: Ts, restored: Ts) -> bool {
    let archive = Archive::open(log.clone(), Env::default()).await.unwrap();
    let ranges = vec![EncodedRange::new("t-row-1", "t-row-2")];
    let facts = gaps::of_catalog(&archive, ranges.clone());
    let window = Window {
        start: Some(start),
        restored,
        ranges,
        log_only: true,
    };
    let planning = JudgedPlan::by_keys(
        &archive,
        &window,
        facts,
        Origin::state(start),
        WorkFiles::default(),
        KeyIndexLimits::default(),
    );
    let Some(judged) = planning.await else {
        return false;
    };
    log.shows_index.store(false, Relaxed);
    let (expected, _) = plan_with_scope(&archive, &window, None).await.unwrap();
    log.shows_index.store(true, Relaxed);
    assert!(!expected.reads.is_empty() && judged.plan.reads.iter().eq(expected.reads.iter()));
    assert_eq!(judged.verdict.grade, Grade::Exact);
    true
}

#[tokio::test]
async fn any_window_is_planned_as_from_the_metas_also_after_a_truncation() {
    let (log, storage) = indexed_without(None).await;
    for (start, end) in [
        (begin(), flushed(30)),
        (begin(), log.checkpoint()),
        (flushed(290), flushed(610)),
        (flushed(800), log.checkpoint()),
    ] {
        assert!(is_planned(&log, start, end).await, "{start} {end}");
    }
    storage
        .put(
            TRUNCATE_SAFEPOINT,
            truncate_safepoint::encode(flushed(400)).into_bytes().into(),
        )
        .await
        .unwrap();
    log.removed
        .lock()
        .unwrap()
        .extend((0..399).map(|number| log.meta(number).0));
    assert!(is_planned(&log, flushed(400), log.checkpoint()).await);
}

#[tokio::test]
async fn a_missing_meta_prevents_the_proof_wherever_it_was() {
    for lost in [1, 151, 295, 298, 301, 895, 898, 904, 907] {
        let (log, _) = indexed_without(Some(lost)).await;
        assert!(!is_planned(&log, begin(), log.checkpoint()).await, "{lost}");
    }
}

#[tokio::test]
async fn a_meta_that_was_moved_out_is_not_taken_from_a_section() {
    let (log, storage) = indexed_without(None).await;
    let (path, bytes) = log.meta(400);
    storage
        .put(&path.replace(META_DIR, MOVED_OUT_DIR), bytes.into())
        .await
        .unwrap();
    storage.delete(&path).await.unwrap();
    assert!(!is_planned(&log, begin(), log.checkpoint()).await);
}

#[tokio::test]
async fn damaged_lost_and_exchanged_sections_change_no_plan() {
    let (log, storage) = indexed_without(None).await;
    let paths = parts(&storage).await;
    let (path, other) = (&paths[1], storage.get(&paths[0]).await.unwrap());
    let bytes = storage.get(path).await.unwrap();
    let blocks = Directory::read(&bytes).unwrap().unwrap().blocks;
    let mut planned = Vec::new();
    for place in [0, 9, 40]
        .into_iter()
        .chain(blocks.iter().map(|block| block.range().end as usize - 9))
    {
        let mut flipped = bytes.to_vec();
        flipped[place] ^= 4;
        storage.put(path, flipped.into()).await.unwrap();
        planned.push(is_planned(&log, begin(), log.checkpoint()).await);
    }
    assert_eq!(
        planned[..6],
        [true, true, true, false, true, false],
        "a chain needs no list of metas"
    );
    for wrong in [other, bytes.slice(..0), bytes.slice(..30)] {
        storage.put(path, wrong.into()).await.unwrap();
        assert!(is_planned(&log, begin(), log.checkpoint()).await);
    }
    storage.delete(path).await.unwrap();
    assert!(is_planned(&log, begin(), log.checkpoint()).await);
}

#[tokio::test]
async fn objects_of_older_versions_get_a_section() {
    let (log, storage) = indexed_without(None).await;
    let paths = parts(&storage).await;
    for path in &paths {
        let mut writer = PartWriter::default();
        for meta in PartReader::new(storage.get(path).await.unwrap()).unwrap() {
            writer.push(&meta.unwrap()).unwrap();
        }
        storage
            .put(path, writer.finish().unwrap().0.into())
            .await
            .unwrap();
    }
    assert!(!is_planned(&log, begin(), log.checkpoint()).await);
    add_key_sections(&storage, &Env::default()).await.unwrap();
    assert!(is_planned(&log, begin(), log.checkpoint()).await);
    assert_eq!(parts(&storage).await, paths);
}
