//! The read-only store of a view, on data that the writable store has committed.

use std::sync::Arc;

use pitr_endpoint::store::PastStore;
use pitr_endpoint::store::service::{Commands, Held, Past, PastService};
use tempfile::TempDir;

use super::*;

struct At30;

#[async_trait::async_trait]
impl Past for At30 {
    async fn hold(&self, _: u64) -> Result<Held, String> {
        Ok(Box::new(()))
    }

    fn moment(&self) -> Ts {
        Ts::new(30)
    }

    fn refusal(&self) -> String {
        "read-only".to_owned()
    }
}

fn committed() -> Kv {
    let kv = Kv::new();
    kv.must_put("k", "v", 10, 20);
    kv
}

fn view_of(kv: Kv) -> (TempDir, PastService) {
    let regions = kv.fixture.store.regions();
    let regions = regions.iter().map(|region| (**region).clone()).collect();
    let dir = kv.fixture.close();
    let store = PastStore::open(dir.path(), 1, regions).unwrap();
    (dir, PastService::new(Arc::new(store), Arc::new(At30)))
}

#[tokio::test]
async fn a_view_answers_lock_resolution_like_a_writable_store_but_writes_nothing() {
    let (writable, (_dir, view)) = (committed(), view_of(committed()));
    let before = writable.info("k");
    for context in [writable.context(), None] {
        for keys in [&[][..], &["k"], &["k", "absent"]] {
            for (start_version, commit_version) in [
                (0, 0),
                (10, 0),
                (10, 10),
                (10, 20),
                (20, 0),
                (40, 50),
                (40, 0),
            ] {
                let request = ResolveLockRequest {
                    context: context.clone(),
                    keys: bytes(keys),
                    start_version,
                    commit_version,
                    ..Default::default()
                };
                let expected = writable.fixture.store.resolve_lock(request.clone());
                let response = view.kv_resolve_lock(request.clone()).await.unwrap();
                assert_eq!(response, expected, "{request:?}");
            }
        }
    }
    assert_ne!(writable.info("k"), before);
    let after = view.mvcc_get_by_key(MvccGetByKeyRequest {
        context: writable.context(),
        key: "k".into(),
    });
    assert_eq!(after.await.unwrap().info, Some(before));
}

#[tokio::test]
async fn a_view_refuses_writes_raw_reads_and_reads_before_its_time() {
    let kv = committed();
    let prewrite = kv.prewrite_request(vec![put("k", "new")], 30);
    let (context, (_dir, view)) = (kv.context(), view_of(kv));
    let refused = view.kv_prewrite(prewrite).await.unwrap();
    assert_eq!(refused.errors[0].abort, "read-only");
    let raw = view.raw_get(RawGetRequest::default()).await.unwrap();
    assert_eq!(raw.error, "a view has no RawKV data");
    let get = |version| {
        view.kv_get(GetRequest {
            context: context.clone(),
            key: "k".into(),
            version,
            ..Default::default()
        })
    };
    assert_eq!(get(30).await.unwrap().value, "v");
    let early = get(29).await.unwrap().error.unwrap();
    assert!(early.abort.ends_with("cannot be read at 29"), "{early:?}");
}
