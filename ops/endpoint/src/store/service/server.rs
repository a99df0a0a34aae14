//! All parts of `tikvpb.Tikv` behind its one name: the generated code has a server for each part.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use pitr_proto::kvrpcpb::*;
use pitr_proto::rawbatch::tikv_server::{Tikv as RawBatch, TikvServer as RawBatchServer};
use pitr_proto::rawkv::tikv_server::{Tikv as Raw, TikvServer as RawServer};
use pitr_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use pitr_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, BoxStream, Service, http};
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};

use super::batch;

/// How the paths of the raw calls begin.
const RAW: &str = "/tikvpb.Tikv/Raw";
const RAW_BATCH: &str = "/tikvpb.Tikv/RawBatchPut";

/// A client puts a whole transaction batch, with values of up to 6 MiB, into one message.
const MAX_MESSAGE: usize = 64 << 20;

#[derive(Clone)]
struct TikvService(Arc<dyn Commands>);

/// The gRPC server of a store.
#[derive(Clone)]
pub struct AllServers {
    transactional: TikvServer<TikvService>,
    raw: RawServer<TikvService>,
    raw_batch: RawBatchServer<TikvService>,
}

impl AllServers {
    /// Serves the commands of a store.
    pub fn new(commands: Arc<dyn Commands>) -> Self {
        let service = TikvService(commands);
        AllServers {
            transactional: TikvServer::new(service.clone())
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
            raw_batch: RawBatchServer::new(service.clone()).max_decoding_message_size(MAX_MESSAGE),
            raw: RawServer::new(service)
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
        }
    }
}

impl NamedService for AllServers {
    const NAME: &'static str = "tikvpb.Tikv";
}

impl Service<http::Request<Body>> for AllServers {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match request.uri().path() {
            RAW_BATCH => self.raw_batch.call(request),
            path if path.starts_with(RAW) => self.raw.call(request),
            _ => self.transactional.call(request),
        }
    }
}

/// Defines [`Commands`], and implements each generated trait by it. The braces hold the other items of that trait.
macro_rules! services {
    ($($service:ident { $($other:tt)* } [$($method:ident($request:ty) -> $response:ty;)*])*) => {
        /// The commands of a store, whether they arrive alone or in a batch.
        #[tonic::async_trait]
        pub trait Commands: Send + Sync + 'static {
            $($(
                #[doc = concat!("Executes a [`", stringify!($request), "`].")]
                async fn $method(&self, request: $request) -> Result<$response, Status>;
            )*)*
        }

        $(
            #[tonic::async_trait]
            impl $service for TikvService {
                $(
                    async fn $method(
                        &self,
                        request: Request<$request>,
                    ) -> Result<Response<$response>, Status> {
                        self.0.$method(request.into_inner()).await.map(Response::new)
                    }
                )*

                $($other)*
            }
        )*
    };
}

services! {
    Tikv {
        type BatchCommandsStream = BoxStream<BatchCommandsResponse>;

        async fn batch_commands(
            &self,
            request: Request<Streaming<BatchCommandsRequest>>,
        ) -> Result<Response<Self::BatchCommandsStream>, Status> {
            let answers = batch::serve(self.clone(), request.into_inner());
            Ok(Response::new(Box::pin(answers)))
        }
    } [
        kv_get(GetRequest) -> GetResponse;
        kv_scan(ScanRequest) -> ScanResponse;
        kv_prewrite(PrewriteRequest) -> PrewriteResponse;
        kv_pessimistic_lock(PessimisticLockRequest) -> PessimisticLockResponse;
        kv_pessimistic_rollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse;
        kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse;
        kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse;
        kv_check_secondary_locks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse;
        kv_commit(CommitRequest) -> CommitResponse;
        kv_cleanup(CleanupRequest) -> CleanupResponse;
        kv_batch_get(BatchGetRequest) -> BatchGetResponse;
        kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse;
        kv_scan_lock(ScanLockRequest) -> ScanLockResponse;
        kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse;
        kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
        split_region(SplitRegionRequest) -> SplitRegionResponse;
        mvcc_get_by_key(MvccGetByKeyRequest) -> MvccGetByKeyResponse;
    ]
    RawBatch {} [
        raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse;
    ]
    Raw {} [
        raw_get(RawGetRequest) -> RawGetResponse;
        raw_put(RawPutRequest) -> RawPutResponse;
        raw_delete(RawDeleteRequest) -> RawDeleteResponse;
        raw_scan(RawScanRequest) -> RawScanResponse;
    ]
}
