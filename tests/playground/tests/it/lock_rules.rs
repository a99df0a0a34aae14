//! What a store answers about the locks of a pessimistic transaction that has changed its primary, and
//! what it does with them. Written from tikv/tikv
//! `src/storage/txn/{actions/check_txn_status.rs,commands/{pessimistic_rollback,resolve_lock}.rs}`.

use bytes::Bytes;
use pitr_proto::kvrpcpb::{
    Action, CheckTxnStatusRequest, CheckTxnStatusResponse, CommitRequest, KeyError, LockInfo,
    Mutation, MvccGetByKeyRequest, Op, PessimisticLockRequest, PessimisticRollbackRequest,
    PrewriteRequest, ResolveLockRequest, ScanLockRequest, TxnHeartBeatRequest, TxnInfo,
};
use pitr_proto::metapb::Region;

use super::system::{SELDOM, System, context};

struct Scene {
    system: System,
    region: Region,
    start: u64,
}

macro_rules! send {
    ($scene:expr, $call:ident, $request:expr) => {{
        let mut request = $request;
        request.context = Some(context(&$scene.region));
        let answer = $scene.system.kv.clone().$call(request).await;
        let answer = answer.unwrap().into_inner();
        assert_eq!(answer.region_error, None);
        answer
    }};
}

impl Scene {
    async fn new() -> Scene {
        let system = System::start(SELDOM).await;
        let region = system.regions().await.remove(0);
        let start = system.now().await;
        Scene {
            system,
            region,
            start,
        }
    }

    /// Takes a pessimistic lock under a primary, which need not have one.
    async fn lock(&self, key: &'static str, primary: &'static str, ttl: u64) {
        let request = PessimisticLockRequest {
            mutations: vec![Mutation {
                op: Op::PessimisticLock.into(),
                key: key.into(),
                ..Mutation::default()
            }],
            primary_lock: primary.into(),
            start_version: self.start,
            lock_ttl: ttl,
            for_update_ts: self.system.now().await,
            wait_timeout: -1,
            ..PessimisticLockRequest::default()
        };
        let answer = send!(self, kv_pessimistic_lock, request);
        assert!(answer.errors.is_empty(), "{:?}", answer.errors);
    }

    /// Prewrites a key that was not locked before.
    async fn prewrite(&self, key: &'static str, primary: &'static str, ttl: u64) {
        let request = PrewriteRequest {
            mutations: vec![Mutation {
                key: key.into(),
                value: "v".into(),
                ..Mutation::default()
            }],
            primary_lock: primary.into(),
            start_version: self.start,
            lock_ttl: ttl,
            ..PrewriteRequest::default()
        };
        let answer = send!(self, kv_prewrite, request);
        assert!(answer.errors.is_empty(), "{:?}", answer.errors);
    }

    /// Asks about `primary` as somebody does who has met a lock.
    async fn status(&self, primary: &'static str, of_pessimistic: bool) -> CheckTxnStatusResponse {
        let request = CheckTxnStatusRequest {
            primary_key: primary.into(),
            lock_ts: self.start,
            current_ts: self.system.now().await,
            rollback_if_not_exist: true,
            verify_is_primary: true,
            resolving_pessimistic_lock: of_pessimistic,
            ..CheckTxnStatusRequest::default()
        };
        send!(self, kv_check_txn_status, request)
    }

    async fn locked(&self) -> Vec<Bytes> {
        let request = ScanLockRequest {
            max_version: self.start,
            limit: 100,
            ..ScanLockRequest::default()
        };
        let locks = send!(self, kv_scan_lock, request).locks;
        locks.into_iter().map(|lock| lock.key).collect()
    }

    /// Number of write records of a key.
    async fn records(&self, key: &'static str) -> usize {
        let request = MvccGetByKeyRequest {
            key: key.into(),
            ..MvccGetByKeyRequest::default()
        };
        let info = send!(self, mvcc_get_by_key, request).info;
        info.map_or(0, |info| info.writes.len())
    }
}

fn mismatch(error: Option<KeyError>) -> LockInfo {
    let mismatch = error.unwrap().primary_mismatch.expect("primary mismatch");
    mismatch.lock_info.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_was_never_locked_says_nothing_about_its_transaction() {
    let scene = Scene::new().await;
    scene.lock("k1", "lost", 3000).await;
    scene.prewrite("k2", "k2", 3000).await;
    let status = scene.status("lost", true).await;
    assert_eq!(status.action(), Action::LockNotExistDoNothing);
    assert_eq!((status.error, status.lock_ttl), (None, 0));
    assert_eq!(scene.records("lost").await, 0, "nothing was written");
    assert_eq!(scene.locked().await, ["k1", "k2"]);
    // Who met a prewritten lock is told that the transaction can never commit, and so it is.
    let status = scene.status("lost", false).await;
    assert_eq!(status.action(), Action::LockNotExistRollback);
    assert_eq!(scene.records("lost").await, 1);
    scene.system.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_names_another_primary_is_told_or_unlocked() {
    let scene = Scene::new().await;
    scene.lock("old", "new", 3000).await;
    scene.prewrite("new", "new", 3000).await;
    let named = mismatch(scene.status("old", true).await.error);
    assert_eq!(
        (&named.key[..], &named.primary_lock[..]),
        (&b"old"[..], &b"new"[..])
    );
    assert_eq!(scene.locked().await, ["new", "old"]);
    // A prewritten lock that names it has the right primary, so that lock is a leftover.
    let status = scene.status("old", false).await;
    assert_eq!(status.action(), Action::LockNotExistRollback);
    assert_eq!(scene.locked().await, ["new"]);
    // Of two prewritten locks one is wrong.
    scene.prewrite("other", "new", 3000).await;
    assert_eq!(
        mismatch(scene.status("other", false).await.error).key,
        "other"
    );
    assert_eq!(scene.locked().await, ["new", "other"]);
    scene.system.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_pessimistic_primary_is_unlocked_without_a_record_for_a_pessimistic_lock() {
    let scene = Scene::new().await;
    scene.lock("k", "k", 1).await;
    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    let status = scene.status("k", true).await;
    assert_eq!(status.action(), Action::TtlExpirePessimisticRollback);
    assert!(scene.locked().await.is_empty());
    assert_eq!(scene.records("k").await, 0);
    // For a prewritten lock the transaction ends.
    scene.lock("k", "k", 1).await;
    let status = scene.status("k", false).await;
    assert_eq!(status.action(), Action::TtlExpireRollback);
    assert_eq!(scene.records("k").await, 1);
    scene.system.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pessimistic_rollback_takes_pessimistic_locks_up_to_its_for_update_ts_only() {
    let scene = Scene::new().await;
    scene.lock("early", "p", 3000).await;
    let between = scene.system.now().await;
    scene.lock("late", "p", 3000).await;
    scene.prewrite("prewritten", "p", 3000).await;
    let request = |keys: &[&'static str]| PessimisticRollbackRequest {
        start_version: scene.start,
        for_update_ts: between,
        keys: keys.iter().map(|key| Bytes::from(*key)).collect(),
        ..PessimisticRollbackRequest::default()
    };
    let all = ["early", "late", "prewritten"];
    assert!(
        send!(scene, kv_pessimistic_rollback, request(&all))
            .errors
            .is_empty()
    );
    assert_eq!(scene.locked().await, ["late", "prewritten"]);
    scene.lock("early", "p", 3000).await;
    // Without keys it is every lock of the region.
    let mut request = request(&[]);
    request.for_update_ts = u64::MAX;
    assert!(
        send!(scene, kv_pessimistic_rollback, request)
            .errors
            .is_empty()
    );
    assert_eq!(scene.locked().await, ["prewritten"]);
    assert_eq!(scene.records("early").await, 0);
    scene.system.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resolving_a_region_commits_prewritten_locks_and_removes_pessimistic_ones() {
    let scene = Scene::new().await;
    scene.lock("left", "p", 3000).await;
    scene.prewrite("p", "p", 3000).await;
    scene.prewrite("other", "p", 3000).await;
    let commit_ts = scene.system.now().await;
    let request = CommitRequest {
        start_version: scene.start,
        keys: vec!["p".into()],
        commit_version: commit_ts,
        ..CommitRequest::default()
    };
    assert_eq!(send!(scene, kv_commit, request).error, None);
    // One transaction goes before a list of several.
    let request = ResolveLockRequest {
        start_version: scene.start,
        commit_version: commit_ts,
        txn_infos: vec![TxnInfo {
            txn: scene.start,
            status: 0,
            ..TxnInfo::default()
        }],
        ..ResolveLockRequest::default()
    };
    assert_eq!(send!(scene, kv_resolve_lock, request).error, None);
    assert!(scene.locked().await.is_empty());
    assert_eq!(
        (scene.records("other").await, scene.records("left").await),
        (1, 0)
    );
    scene.system.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_back_what_was_committed_is_refused_where_a_real_store_would_end() {
    let scene = Scene::new().await;
    scene.prewrite("k", "k", 3000).await;
    let request = CommitRequest {
        start_version: scene.start,
        keys: vec!["k".into()],
        commit_version: scene.system.now().await,
        ..CommitRequest::default()
    };
    assert_eq!(send!(scene, kv_commit, request).error, None);
    // A lock request that was long on its way.
    scene.lock("k", "k", 3000).await;
    let request = ResolveLockRequest {
        start_version: scene.start,
        ..ResolveLockRequest::default()
    };
    let refused = send!(scene, kv_resolve_lock, request).error.unwrap();
    assert!(
        refused.abort.contains("has committed the key"),
        "{refused:?}"
    );
    let keys_of_nobody = ResolveLockRequest {
        keys: vec!["k".into()],
        ..ResolveLockRequest::default()
    };
    let refused = send!(scene, kv_resolve_lock, keys_of_nobody).error.unwrap();
    assert!(
        refused.abort.contains("keys of no transaction"),
        "{refused:?}"
    );
    scene.system.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_only_prolongs_a_lock() {
    let scene = Scene::new().await;
    scene.prewrite("k", "k", 3000).await;
    for (asked, lives) in [(5000, 5000), (1000, 5000)] {
        let request = TxnHeartBeatRequest {
            primary_lock: "k".into(),
            start_version: scene.start,
            advise_lock_ttl: asked,
            min_commit_ts: u64::MAX,
            ..TxnHeartBeatRequest::default()
        };
        assert_eq!(send!(scene, kv_txn_heart_beat, request).lock_ttl, lives);
    }
    let request = CommitRequest {
        start_version: scene.start,
        keys: vec!["k".into()],
        commit_version: scene.system.now().await,
        ..CommitRequest::default()
    };
    assert_eq!(send!(scene, kv_commit, request).error, None);
    scene.system.stop().await;
}
