//! A store that only shows the past: it refuses to write, and its data may have to be fetched before a command can read it.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_format::Ts;
use pitr_proto::kvrpcpb::*;
use tonic::Status;

use super::server::Commands;
use crate::store::answer::Answer;
use crate::store::error::TxnError;
use crate::store::past_store::{PastStore, resolve_lock};
use crate::store::view::ViewSource;
use crate::store::{read, scan};

/// Where the data of such a store comes from.
#[async_trait]
pub trait Past: Send + Sync + 'static {
    /// Makes the data of a region available, until what is returned is dropped. The error is a text for the client.
    async fn hold(&self, region_id: u64) -> Result<Held, String>;

    /// The moment that is shown. Older versions are not there.
    fn moment(&self) -> Ts;

    /// What a client is told that wants to write.
    fn refusal(&self) -> String;
}

/// Data that stay available.
pub type Held = Box<dyn Send>;

/// How a view handles a request `Q`, whose response is an `A`.
enum Action<Q, A> {
    /// Runs a command on the data of its region. The second function returns the timestamp of the read.
    Read(fn(&dyn ViewSource, Q) -> A, fn(&Q) -> u64),
    /// Runs a command without fetching data, because the past has no locks.
    ReadLocks(fn(&dyn ViewSource, Q) -> A),
    /// No log contains raw data.
    RefuseRaw,
    RefuseWrite,
}

/// The commands of a view.
pub struct PastService {
    store: Arc<PastStore>,
    past: Arc<dyn Past>,
}

impl PastService {
    /// Serves a store that `past` fills on demand.
    pub fn new(store: Arc<PastStore>, past: Arc<dyn Past>) -> Self {
        PastService { store, past }
    }

    async fn run<Q: Send + 'static, A: Answer + Send + 'static>(
        &self,
        action: Action<Q, A>,
        region_id: u64,
        request: Q,
    ) -> Result<A, Status> {
        // A refusal is permanent, whereas clients retry after a region error.
        let refused = |reason| A::of_error(&TxnError::Refused(reason).into());
        let (command, _held) = match action {
            Action::RefuseWrite => return Ok(refused(self.past.refusal())),
            Action::RefuseRaw => return Ok(refused("a view has no RawKV data".to_owned())),
            Action::ReadLocks(command) => (command, None),
            Action::Read(command, ts) => match self.hold(region_id, Ts::new(ts(&request))).await {
                Ok(held) => (command, Some(held)),
                Err(reason) => return Ok(refused(reason)),
            },
        };
        let store = self.store.clone();
        tokio::task::spawn_blocking(move || command(store.as_ref(), request))
            .await
            .map_err(|e| Status::internal(format!("the command did not end: {e}")))
    }

    async fn hold(&self, region_id: u64, ts: Ts) -> Result<Held, String> {
        let moment = self.past.moment();
        if ts < moment {
            return Err(format!(
                "this cluster shows {moment}, and cannot be read at {ts}"
            ));
        }
        self.past.hold(region_id).await
    }
}

/// For each command, its action.
macro_rules! commands {
    ($($method:ident($request:ty) -> $response:ty = $action:expr;)*) => {
        #[async_trait]
        impl Commands for PastService {$(
            async fn $method(&self, request: $request) -> Result<$response, Status> {
                let region_id = request.context.as_ref().map_or(0, |context| context.region_id);
                self.run($action, region_id, request).await
            }
        )*}
    };
}

commands! {
    kv_get(GetRequest) -> GetResponse = Action::Read(read::get, |it| it.version);
    kv_batch_get(BatchGetRequest) -> BatchGetResponse = Action::Read(read::batch_get, |it| it.version);
    kv_scan(ScanRequest) -> ScanResponse = Action::Read(scan::scan, |it| it.version);
    mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse = Action::Read(read::mvcc_get_by_key, |_| u64::MAX);
    raw_get(RawGetRequest) -> RawGetResponse = Action::RefuseRaw;
    raw_scan(RawScanRequest) -> RawScanResponse = Action::RefuseRaw;
    kv_scan_lock(ScanLockRequest) -> ScanLockResponse = Action::ReadLocks(scan::scan_lock);
    kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse = Action::ReadLocks(resolve_lock);
    kv_prewrite(PrewriteRequest) -> PrewriteResponse = Action::RefuseWrite;
    kv_pessimistic_lock(PessimisticLockRequest) -> PessimisticLockResponse = Action::RefuseWrite;
    kv_pessimistic_rollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse = Action::RefuseWrite;
    kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse = Action::RefuseWrite;
    kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse = Action::RefuseWrite;
    kv_check_secondary_locks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse = Action::RefuseWrite;
    kv_commit(CommitRequest) -> CommitResponse = Action::RefuseWrite;
    kv_cleanup(CleanupRequest) -> CleanupResponse = Action::RefuseWrite;
    kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse = Action::RefuseWrite;
    kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse = Action::RefuseWrite;
    raw_put(RawPutRequest) -> RawPutResponse = Action::RefuseWrite;
    raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse = Action::RefuseWrite;
    raw_delete(RawDeleteRequest) -> RawDeleteResponse = Action::RefuseWrite;
    split_region(SplitRegionRequest) -> SplitRegionResponse = Action::RefuseWrite;
}
