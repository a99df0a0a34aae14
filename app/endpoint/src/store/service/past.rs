//! A store that only shows the past: it refuses to write, and its data may have to be fetched before a command can read it.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_format::Ts;
use pitr_proto::errorpb;
use pitr_proto::kvrpcpb::*;
use tonic::Status;

use super::server::Commands;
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

    async fn run<Q: Send + 'static, A: Send + 'static>(
        &self,
        action: Action<Q, A>,
        region_id: u64,
        request: Q,
        refused: fn(String) -> A,
    ) -> Result<A, Status> {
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

fn abort(reason: String) -> KeyError {
    KeyError {
        abort: reason,
        ..Default::default()
    }
}

/// The Rust and Java clients look for errors only in the pairs, and would take a response without any for an empty result.
fn failed_pairs(reason: String) -> Vec<KvPair> {
    vec![KvPair {
        error: Some(abort(reason)),
        ..Default::default()
    }]
}

/// For each command, its action and the response that refuses it permanently: clients retry after a region error.
macro_rules! commands {
    ($($method:ident($request:ty) = $action:expr, $response:ident { $($field:ident: |$reason:ident| $error:expr),+ };)*) => {
        #[async_trait]
        impl Commands for PastService {$(
            async fn $method(&self, request: $request) -> Result<$response, Status> {
                let refused = |reason: String| $response {
                    $($field: {
                        let $reason = reason.clone();
                        $error
                    },)+
                    ..Default::default()
                };
                let region_id = request.context.as_ref().map_or(0, |context| context.region_id);
                self.run($action, region_id, request, refused).await
            }
        )*}
    };
}

commands! {
    kv_get(GetRequest) = Action::Read(read::get, |it| it.version),
        GetResponse { error: |reason| Some(abort(reason)) };
    kv_batch_get(BatchGetRequest) = Action::Read(read::batch_get, |it| it.version),
        BatchGetResponse { error: |reason| Some(abort(reason)), pairs: |reason| failed_pairs(reason) };
    kv_scan(ScanRequest) = Action::Read(scan::scan, |it| it.version),
        ScanResponse { error: |reason| Some(abort(reason)), pairs: |reason| failed_pairs(reason) };
    mvcc_get_by_key(MvccGetByKeyRequest) = Action::Read(read::mvcc_get_by_key, |_| u64::MAX),
        MvccGetByKeyResponse { error: |reason| reason };
    raw_get(RawGetRequest) = Action::RefuseRaw,
        RawGetResponse { error: |reason| reason };
    raw_scan(RawScanRequest) = Action::RefuseRaw,
        RawScanResponse { kvs: |reason| failed_pairs(reason) };
    kv_scan_lock(ScanLockRequest) = Action::ReadLocks(scan::scan_lock),
        ScanLockResponse { error: |reason| Some(abort(reason)) };
    kv_resolve_lock(ResolveLockRequest) = Action::ReadLocks(resolve_lock),
        ResolveLockResponse { error: |reason| Some(abort(reason)) };
    kv_prewrite(PrewriteRequest) = Action::RefuseWrite,
        PrewriteResponse { errors: |reason| vec![abort(reason)] };
    kv_pessimistic_lock(PessimisticLockRequest) = Action::RefuseWrite,
        PessimisticLockResponse { errors: |reason| vec![abort(reason)] };
    kv_pessimistic_rollback(PessimisticRollbackRequest) = Action::RefuseWrite,
        PessimisticRollbackResponse { errors: |reason| vec![abort(reason)] };
    kv_txn_heart_beat(TxnHeartBeatRequest) = Action::RefuseWrite,
        TxnHeartBeatResponse { error: |reason| Some(abort(reason)) };
    kv_check_txn_status(CheckTxnStatusRequest) = Action::RefuseWrite,
        CheckTxnStatusResponse { error: |reason| Some(abort(reason)) };
    kv_check_secondary_locks(CheckSecondaryLocksRequest) = Action::RefuseWrite,
        CheckSecondaryLocksResponse { error: |reason| Some(abort(reason)) };
    kv_commit(CommitRequest) = Action::RefuseWrite,
        CommitResponse { error: |reason| Some(abort(reason)) };
    kv_cleanup(CleanupRequest) = Action::RefuseWrite,
        CleanupResponse { error: |reason| Some(abort(reason)) };
    kv_batch_rollback(BatchRollbackRequest) = Action::RefuseWrite,
        BatchRollbackResponse { error: |reason| Some(abort(reason)) };
    kv_delete_range(DeleteRangeRequest) = Action::RefuseWrite,
        DeleteRangeResponse { error: |reason| reason };
    raw_put(RawPutRequest) = Action::RefuseWrite,
        RawPutResponse { error: |reason| reason };
    raw_batch_put(RawBatchPutRequest) = Action::RefuseWrite,
        RawBatchPutResponse { error: |reason| reason };
    raw_delete(RawDeleteRequest) = Action::RefuseWrite,
        RawDeleteResponse { error: |reason| reason };
    split_region(SplitRegionRequest) = Action::RefuseWrite,
        SplitRegionResponse { region_error: |reason| Some(errorpb::Error { message: reason, ..Default::default() }) };
}
