//! Executes the commands of clients on a store, after counting them and checking their timestamps.

mod checksum;
mod time;

use std::sync::Arc;

use pitr_endpoint::store::service::Commands;
use pitr_proto::kvrpcpb::*;
use prometheus::{HistogramVec, IntCounter};
use tonic::Status;

use self::checksum::WithChecksum;
pub use self::time::TimeGuard;
use self::time::{Raised, Timed};
use super::kernel::Store;
use super::ops::pessimistic::pessimistic_lock;
use super::{read, scan};
use crate::metrics::StoreMetrics;

/// The service of a store.
pub struct StoreService {
    store: Arc<Store>,
    requests: HistogramVec,
    scanned_bytes: IntCounter,
    time: TimeGuard,
}

impl StoreService {
    /// Serves a store and counts its commands.
    pub(crate) fn server(
        store: Arc<Store>,
        metrics: &StoreMetrics,
        time: TimeGuard,
    ) -> WithChecksum {
        let service = StoreService {
            store,
            requests: metrics.requests(),
            scanned_bytes: metrics.scanned_bytes.clone(),
            time,
        };
        WithChecksum::new(Arc::new(service))
    }

    /// Runs a blocking command outside of the async threads.
    async fn run<Q: Timed + Send + 'static, A: Send + 'static>(
        &self,
        kind: &str,
        request: Q,
        command: fn(&Store, Q) -> A,
    ) -> Result<A, Status> {
        let _counted = self.requests.with_label_values(&[kind]).start_timer();
        let store = self.store.clone();
        self.blocking(kind, request.raised(), move || command(&store, request))
            .await
    }

    async fn blocking<A: Send + 'static>(
        &self,
        kind: &str,
        raised: Option<Raised>,
        work: impl FnOnce() -> A + Send + 'static,
    ) -> Result<A, Status> {
        let (time, kind) = (self.time.clone(), kind.to_owned());
        let work = move || time.check(&kind, raised).map(|()| work());
        tokio::task::spawn_blocking(work)
            .await
            .map_err(|e| Status::internal(format!("the command did not end: {e}")))?
    }

    /// The command that may wait for a lock, which needs no thread meanwhile.
    async fn lock(
        &self,
        request: PessimisticLockRequest,
    ) -> Result<PessimisticLockResponse, Status> {
        let kind = "kv_pessimistic_lock";
        let _counted = self.requests.with_label_values(&[kind]).start_timer();
        self.blocking(kind, request.raised(), || ()).await?;
        Ok(pessimistic_lock(self.store.clone(), request).await)
    }
}

macro_rules! commands {
    ($($method:ident($request:ty) -> $response:ty = $command:expr;)*) => {
        #[tonic::async_trait]
        impl Commands for StoreService {
            $(
                async fn $method(&self, request: $request) -> Result<$response, Status> {
                    self.run(stringify!($method), request, $command).await
                }
            )*

            async fn kv_scan(&self, request: ScanRequest) -> Result<ScanResponse, Status> {
                let response = self.run("kv_scan", request, |store, req| scan::scan(store, req)).await?;
                let sizes = response.pairs.iter().map(|pair| pair.key.len() + pair.value.len());
                self.scanned_bytes.inc_by(sizes.sum::<usize>() as u64);
                Ok(response)
            }

            async fn kv_pessimistic_lock(
                &self,
                request: PessimisticLockRequest,
            ) -> Result<PessimisticLockResponse, Status> {
                self.lock(request).await
            }
        }
    };
}

commands! {
    kv_get(GetRequest) -> GetResponse = |store, req| read::get(store, req);
    kv_prewrite(PrewriteRequest) -> PrewriteResponse = Store::prewrite;
    kv_pessimistic_rollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse = Store::pessimistic_rollback;
    kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse = Store::txn_heart_beat;
    kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse = Store::check_txn_status;
    kv_check_secondary_locks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse = Store::check_secondary_locks;
    kv_commit(CommitRequest) -> CommitResponse = Store::commit;
    kv_cleanup(CleanupRequest) -> CleanupResponse = Store::cleanup;
    kv_batch_get(BatchGetRequest) -> BatchGetResponse = |store, req| read::batch_get(store, req);
    kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse = Store::batch_rollback;
    kv_scan_lock(ScanLockRequest) -> ScanLockResponse = |store, req| scan::scan_lock(store, req);
    kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse = Store::resolve_lock;
    kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse = Store::delete_range;
    split_region(SplitRegionRequest) -> SplitRegionResponse = Store::split_region;
    mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse = |store, req| read::mvcc_get_by_key(store, req);
    raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse = Store::raw_batch_put;
    raw_get(RawGetRequest) -> RawGetResponse = Store::raw_get;
    raw_put(RawPutRequest) -> RawPutResponse = Store::raw_put;
    raw_delete(RawDeleteRequest) -> RawDeleteResponse = Store::raw_delete;
    raw_scan(RawScanRequest) -> RawScanResponse = Store::raw_scan;
}
