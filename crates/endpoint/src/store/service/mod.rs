//! `tikvpb.Tikv` over the store: one method per command, and `BatchCommands`, which carries
//! commands of all kinds over one stream. The raw calls are in [`raw`].

mod batch;
mod past;
mod raw;
mod time;

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use pitr_proto::kvrpcpb::*;
use pitr_proto::rawkv::tikv_server::TikvServer as RawServer;
use pitr_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use pitr_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::{Request, Response, Status, Streaming};

use self::past::{Command, admit};
pub use self::past::{Held, Past};
pub use self::raw::AllServers;
use self::time::{Raised, Timed};
pub use self::time::{TimeGuard, TimeSource};
use super::kernel::Store;
use super::ops::pessimistic::pessimistic_lock;
use crate::requests::KvRequests;

/// A client puts a whole transaction batch, with values of up to 6 MiB, into one message.
const MAX_MESSAGE: usize = 64 << 20;

/// The service of a store.
#[derive(Clone)]
pub struct TikvService {
    store: Arc<Store>,
    requests: Arc<KvRequests>,
    time: TimeGuard,
    /// Of a store that shows the past.
    past: Option<Arc<dyn Past>>,
}

impl TikvService {
    /// Serves a store and counts its commands. With `past` it is read-only.
    pub fn server(
        store: Arc<Store>,
        requests: Arc<KvRequests>,
        time: TimeGuard,
        past: Option<Arc<dyn Past>>,
    ) -> AllServers {
        let service = TikvService {
            store,
            requests,
            time,
            past,
        };
        AllServers {
            transactional: TikvServer::new(service.clone())
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
            raw_batch: pitr_proto::rawbatch::tikv_server::TikvServer::new(service.clone())
                .max_decoding_message_size(MAX_MESSAGE),
            raw: RawServer::new(service)
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
        }
    }

    /// Runs a blocking command outside of the async threads.
    async fn run<Q: Command + Send + Sync + 'static>(
        &self,
        kind: &str,
        request: Q,
        command: fn(&Store, Q) -> Q::Answer,
    ) -> Result<Q::Answer, Status> {
        let _counted = self.requests.begin(kind);
        let _held = match &self.past {
            Some(past) => match admit(past.as_ref(), &request).await {
                Ok(held) => Some(held),
                Err(refused) => return Ok(refused),
            },
            None => None,
        };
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
        let _counted = self.requests.begin(kind);
        if let Some(past) = &self.past
            && let Err(refused) = admit(past.as_ref(), &request).await
        {
            return Ok(refused);
        }
        self.blocking(kind, request.raised(), || ()).await?;
        Ok(pessimistic_lock(self.store.clone(), request).await)
    }
}

macro_rules! unary {
    ($($method:ident($request:ty) -> $response:ty = $command:expr;)*) => {
        #[tonic::async_trait]
        impl Tikv for TikvService {
            $(
                async fn $method(
                    &self,
                    request: Request<$request>,
                ) -> Result<Response<$response>, Status> {
                    let done = self.run(stringify!($method), request.into_inner(), $command);
                    done.await.map(Response::new)
                }
            )*

            async fn kv_pessimistic_lock(
                &self,
                request: Request<PessimisticLockRequest>,
            ) -> Result<Response<PessimisticLockResponse>, Status> {
                self.lock(request.into_inner()).await.map(Response::new)
            }

            type BatchCommandsStream =
                Pin<Box<dyn Stream<Item = Result<BatchCommandsResponse, Status>> + Send>>;

            async fn batch_commands(
                &self,
                request: Request<Streaming<BatchCommandsRequest>>,
            ) -> Result<Response<Self::BatchCommandsStream>, Status> {
                let answers = batch::serve(self.clone(), request.into_inner());
                Ok(Response::new(Box::pin(answers)))
            }
        }
    };
}

unary! {
    kv_get(GetRequest) -> GetResponse = Store::get;
    kv_scan(ScanRequest) -> ScanResponse = Store::scan;
    kv_prewrite(PrewriteRequest) -> PrewriteResponse = Store::prewrite;
    kv_pessimistic_rollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse
        = Store::pessimistic_rollback;
    kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse = Store::txn_heart_beat;
    kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse
        = Store::check_txn_status;
    kv_check_secondary_locks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse
        = Store::check_secondary_locks;
    kv_commit(CommitRequest) -> CommitResponse = Store::commit;
    kv_cleanup(CleanupRequest) -> CleanupResponse = Store::cleanup;
    kv_batch_get(BatchGetRequest) -> BatchGetResponse = Store::batch_get;
    kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse = Store::batch_rollback;
    kv_scan_lock(ScanLockRequest) -> ScanLockResponse = Store::scan_lock;
    kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse = Store::resolve_lock;
    kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse = Store::delete_range;
    split_region(SplitRegionRequest) -> SplitRegionResponse = Store::split_region;
    mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse = Store::mvcc_get_by_key;
}
