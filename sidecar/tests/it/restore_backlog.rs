//! How processes divide the partitions of a large restore or job, and what that costs etcd.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pitr_cluster::etcd::{EtcdCalls, EtcdClient, EtcdError, MAX_TXN_OPERATIONS, compare, op};
use pitr_failure::{Code, Failure};
use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_proto::etcdserverpb as pb;
use pitr_restore::ledger::Backlog;
use pitr_restore::ledger::shared::{CALLS, Call, Helper, Owner};
use pitr_test_support::pd_servers::PdServers;
use tokio::sync::Notify;
use tokio::task::block_in_place;

/// Counts the keys that etcd returns.
#[derive(Default)]
struct CountingEtcd {
    etcd: MemoryEtcd,
    keys: AtomicUsize,
    /// Each transaction arrives twice, as it does when its first response is lost.
    repeats_transactions: bool,
}

#[tonic::async_trait]
impl EtcdCalls for CountingEtcd {
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, EtcdError> {
        let response = self.etcd.range(request).await?;
        self.keys.fetch_add(response.kvs.len(), Ordering::Relaxed);
        Ok(response)
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError> {
        if self.repeats_transactions {
            self.etcd.txn(request.clone()).await?;
        }

        let response = self.etcd.txn(request).await?;
        for operation in &response.responses {
            if let Some(pb::response_op::Response::ResponseRange(range)) = &operation.response {
                self.keys.fetch_add(range.kvs.len(), Ordering::Relaxed);
            }
        }
        Ok(response)
    }

    async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, EtcdError> {
        self.etcd.put(request).await
    }

    async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, EtcdError> {
        self.etcd.delete_range(request).await
    }

    async fn grant_lease(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, EtcdError> {
        self.etcd.grant_lease(request).await
    }

    async fn keep_lease(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, EtcdError> {
        self.etcd.keep_lease(request).await
    }

    async fn revoke_lease(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, EtcdError> {
        self.etcd.revoke_lease(request).await
    }
}

/// The key as released versions name it.
fn key(folder: &str, partition: usize) -> String {
    format!("/tikv-pitr/v1/resumable/{folder}/{partition:06}")
}

async fn join(etcd: &Arc<EtcdClient>, partitions: usize) -> Backlog {
    let lease = etcd.grant_lease(Duration::from_secs(3600)).await.unwrap();
    let backlog = Backlog::new(etcd.clone(), lease);
    backlog.begin(partitions);
    backlog
}

async fn take(backlog: &Backlog, most: usize) -> (Vec<usize>, usize) {
    backlog.take(|_| most).await.unwrap()
}

async fn finish(etcd: &EtcdClient, backlog: &Backlog, partitions: &[usize]) {
    for some in partitions.chunks(MAX_TXN_OPERATIONS / 2) {
        let mut operations = Vec::new();
        for &partition in some {
            operations.push(op::put(key("done", partition), "{}"));
            operations.push(op::delete(key("taken", partition)));
        }
        etcd.txn(Vec::new(), operations).await.unwrap();
    }

    for &partition in partitions {
        backlog.finish(partition);
    }
}

/// Two processes take `most` partitions in turn, until each partition was taken exactly once.
async fn restore_together(etcd: &Arc<EtcdClient>, partitions: usize, most: usize) {
    let first = join(etcd, partitions).await;
    let second = join(etcd, partitions).await;

    let mut restored: Vec<usize> = Vec::new();
    loop {
        let (by_first, left_to_first) = take(&first, most).await;
        let (by_second, left_to_second) = take(&second, most).await;
        finish(etcd, &first, &by_first).await;
        finish(etcd, &second, &by_second).await;
        restored.extend(by_first);
        restored.extend(by_second);
        if left_to_first + left_to_second == 0 {
            break;
        }
    }

    assert!(restored.into_iter().eq((0..partitions).rev()));
    assert!(first.is_shared() && second.is_shared());
}

async fn check_large_takes(etcd: &Arc<EtcdClient>, partitions: usize) {
    let absent = |count| vec![compare::absent("absent"); count];
    let reads = |count| vec![op::get("absent"); count];
    let largest = etcd.txn_or(absent(128), reads(128), reads(128)).await;
    assert!(largest.unwrap().succeeded);

    for (comparisons, success, failure) in [(129, 0, 0), (0, 129, 0), (0, 0, 129)] {
        let refused = etcd.txn_or(absent(comparisons), reads(success), reads(failure));
        let error = refused.await.unwrap_err().to_string();
        let message = "etcdserver: too many operations in txn request";
        assert!(error.contains(message), "{error}");
    }

    restore_together(etcd, partitions, 129).await;
}

#[tokio::test]
async fn large_takes_stay_within_the_limit_of_a_transaction() {
    check_large_takes(&Arc::new(MemoryEtcd::default()).client(), 300).await;
}

#[tokio::test]
async fn a_take_gets_more_partitions_than_fit_into_a_transaction() {
    let etcd = Arc::new(MemoryEtcd::default()).client();
    let backlog = join(&etcd, 257).await;

    assert_eq!(take(&backlog, 129).await, ((128..257).rev().collect(), 128));
    assert_eq!(take(&backlog, 129).await, ((0..128).rev().collect(), 0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pd"]
async fn large_takes_stay_within_the_limit_of_a_real_pd() {
    let pd = block_in_place(|| PdServers::start(1));
    check_large_takes(&EtcdClient::new(&pd.urls()).unwrap(), 16_384).await;
    block_in_place(|| drop(pd));
}

#[tokio::test]
async fn the_keys_that_etcd_returns_are_linear_in_the_partitions() {
    for partitions in [256, 1024] {
        let counting = Arc::new(CountingEtcd::default());
        restore_together(&EtcdClient::answered_by(counting.clone()), partitions, 4).await;

        // Each process reads the other's half at most twice, and lists all partitions at most twice.
        let keys = counting.keys.load(Ordering::Relaxed);
        assert!(keys <= 6 * partitions, "{keys} keys for {partitions}");
    }
}

#[tokio::test]
async fn partitions_that_a_released_version_abandons_or_reopens_are_taken() {
    let etcd = Arc::new(MemoryEtcd::default()).client();
    etcd.put(key("done", 3), "{}").await.unwrap();
    etcd.put(key("taken", 2), "null").await.unwrap();

    let backlog = join(&etcd, 4).await;
    assert_eq!(take(&backlog, 4).await, (vec![1, 0], 1));
    assert_eq!(take(&backlog, 4).await, (vec![], 1));

    etcd.delete(key("taken", 2).as_bytes()).await.unwrap();
    etcd.delete(key("done", 3).as_bytes()).await.unwrap();
    assert_eq!(take(&backlog, 4).await, (vec![2], 1));
    assert_eq!(take(&backlog, 4).await, (vec![3], 0));

    assert_eq!(take(&backlog, 4).await, (vec![], 0));
}

#[tokio::test]
async fn a_take_whose_response_was_lost_still_gets_its_partitions() {
    let repeating = CountingEtcd {
        repeats_transactions: true,
        ..CountingEtcd::default()
    };
    let etcd = EtcdClient::answered_by(Arc::new(repeating));

    let backlog = join(&etcd, 3).await;
    assert_eq!(take(&backlog, 2).await, (vec![2, 1], 1));
    assert!(!backlog.is_shared());
}

fn parts(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| number.to_string().into()).collect()
}

/// Runs a job whose result is its parts. Its owner is busy with the first one until `meanwhile` has ended.
async fn run_job(
    etcd: &Arc<EtcdClient>,
    count: usize,
    meanwhile: impl AsyncFnOnce(Helper),
) -> Result<Vec<Bytes>, Failure> {
    let owner = Owner {
        etcd,
        archive: "memory://",
        job: "audit",
        daemon: "owner",
    };
    let (began, ended) = (&Notify::new(), &Notify::new());
    let owning = owner.complete(parts(count), |part| async move {
        began.notify_one();
        ended.notified().await;
        ended.notify_one();
        Ok(part)
    });
    let helping = async {
        began.notified().await;
        let (calls, _) = etcd.get_prefix(CALLS.as_bytes()).await.unwrap();
        let call = Call::decode(&calls[0].value).unwrap();
        meanwhile(Helper::new(etcd.clone(), call)).await;
        ended.notify_one();
        // The job may fail before it has begun a part.
        std::future::pending().await
    };
    tokio::select! {
        result = owning => result,
        never = helping => never,
    }
}

#[tokio::test]
async fn the_keys_that_a_helper_reads_are_linear_in_the_parts() {
    const PARTS: usize = 256;
    let counting = Arc::new(CountingEtcd::default());
    let etcd = EtcdClient::answered_by(counting.clone());
    let mut helped = 0;

    let results = run_job(&etcd, PARTS, async |mut helper| {
        while helper.help(async |part| Ok(part)).await.unwrap() {
            helped += 1;
        }
    });

    assert_eq!(results.await.unwrap(), parts(PARTS));
    assert_eq!(helped, PARTS - 1);
    let keys = counting.keys.load(Ordering::Relaxed);
    assert!(keys <= 8 * PARTS, "{keys} keys");
}

#[tokio::test]
async fn a_job_whose_keys_are_lost_has_no_wrong_result_and_succeeds_at_the_next_attempt() {
    for lost in ["/done/", "/part/", "/taken/", "/plan", "/sets/"] {
        let etcd = Arc::new(MemoryEtcd::default()).client();
        let mut result = run_job(&etcd, 4, async |mut helper| {
            assert!(helper.help(async |part| Ok(part)).await.unwrap());
            for key in etcd.keys(b"/tikv-pitr/v1/work/").await.unwrap() {
                if String::from_utf8_lossy(&key).contains(lost) {
                    etcd.delete(&key).await.unwrap();
                }
            }
        })
        .await;

        // The first repetition may be the one that finds a part missing.
        for _ in 0..2 {
            if let Err(failure) = &result {
                assert_eq!(failure.code, Code::RegistryDamaged, "{lost}");
                result = run_job(&etcd, 4, async |_| ()).await;
            }
        }
        assert_eq!(result.unwrap(), parts(4), "{lost}");
    }
}
