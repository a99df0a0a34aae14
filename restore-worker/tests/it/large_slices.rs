//! A slice that exceeds the memory for requests is read in pieces.

use std::sync::Arc;

use pitr_format::{Cf, OpKind};
use pitr_restore_worker::restore::{RestoreError, restore};
use pitr_restore_worker::target::EngineTarget;
use pitr_restore_worker::{Env, Report, RestoreOptions, plan};

use super::golden::{Pairs, up_to};
use super::known_snapshot::{key, old_value};
use super::memory_engine::MemoryEngine;
use super::synthetic::{END, Synthetic, long, record};

const INFLIGHT_BYTES: u32 = 1 << 20;

/// One transaction of about 2 MB that cannot be compressed.
async fn large_transaction() -> (Synthetic, Pairs) {
    let pairs: Pairs = (0..10_000)
        .map(|n| (key(n), old_value(n).to_vec()))
        .collect();
    let mut records = Vec::new();
    for (key, value) in &pairs {
        records.push(record(Cf::Default, OpKind::Put, key, 20, value.clone()));
        records.push(long(key, 20, 21));
    }
    let mut archive = Synthetic::new(10).await;
    archive.flush(&records).await;
    (archive, pairs)
}

async fn restore_into(engine: &MemoryEngine, archive: &Synthetic) -> Result<Report, RestoreError> {
    let directory = tempfile::tempdir().unwrap();
    let env = Env::default();
    let target = EngineTarget::new(Arc::new(engine.clone()), env.spawner.clone());
    let mut options = RestoreOptions::new(directory.path(), Arc::new(engine.clone()), env);
    options.inflight_bytes = INFLIGHT_BYTES;
    let mut window = up_to(END);
    window.log_only = true;
    let plan = plan(&archive.open().await, &window).await.unwrap();
    restore(
        &plan,
        archive.storage.clone(),
        &target,
        options,
        Arc::default(),
    )
    .await
}

#[tokio::test]
async fn no_request_exceeds_the_memory_and_every_record_arrives() {
    let (archive, pairs) = large_transaction().await;
    let engine = MemoryEngine::default();
    let report = restore_into(&engine, &archive).await.unwrap();
    assert!(engine.visible(END) == pairs);
    assert_eq!(report.slices, 2);
    assert!(report.stored_bytes > u64::from(INFLIGHT_BYTES), "{report}");
    assert!(
        report.stored_bytes / report.requests <= u64::from(INFLIGHT_BYTES) / 8,
        "{report}"
    );
}

#[tokio::test]
async fn damage_in_any_piece_leaves_the_target_empty() {
    let (archive, _) = large_transaction().await;
    let objects = archive.storage.list("").await.unwrap();
    let path = &objects.iter().max_by_key(|it| it.size).unwrap().path;
    let intact = archive.storage.get(path).await.unwrap();
    for offset in [0, intact.len() / 2, intact.len() - 100] {
        let mut damaged = intact.to_vec();
        damaged[offset] ^= 1;
        archive.storage.put(path, damaged.into()).await.unwrap();
        let engine = MemoryEngine::default();
        let Err(RestoreError::Damage(damage)) = restore_into(&engine, &archive).await else {
            panic!("the damage at {offset} was not reported");
        };
        assert_eq!(&damage.object, path);
        assert!(engine.records().is_empty());
    }
}
