//! The raw calls, and all parts of `tikvpb.Tikv` behind its one name: the generated code has a server for
//! each part.

use std::convert::Infallible;
use std::task::{Context, Poll};

use pitr_proto::kvrpcpb::*;
use pitr_proto::rawbatch::tikv_server::{Tikv as RawBatch, TikvServer as RawBatchServer};
use pitr_proto::rawkv::tikv_server::{Tikv as Raw, TikvServer as RawServer};
use pitr_proto::tikvpb::tikv_server::TikvServer;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Request, Response, Status};

use super::TikvService;
use crate::store::kernel::Store;

/// How the paths of the raw calls begin.
const RAW: &str = "/tikvpb.Tikv/Raw";
const RAW_BATCH: &str = "/tikvpb.Tikv/RawBatchPut";

/// See the module.
#[derive(Clone)]
pub struct AllServers {
    pub(super) transactional: TikvServer<TikvService>,
    pub(super) raw: RawServer<TikvService>,
    pub(super) raw_batch: RawBatchServer<TikvService>,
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

macro_rules! raw {
    ($service:ident: $($method:ident($request:ty) -> $response:ty = $command:expr;)*) => {
        #[tonic::async_trait]
        impl $service for TikvService {
            $(
                async fn $method(
                    &self,
                    request: Request<$request>,
                ) -> Result<Response<$response>, Status> {
                    let done = self.run(stringify!($method), request.into_inner(), $command);
                    done.await.map(Response::new)
                }
            )*
        }
    };
}

raw! { RawBatch:
    raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse = Store::raw_batch_put;
}

raw! { Raw:
    raw_get(RawGetRequest) -> RawGetResponse = Store::raw_get;
    raw_put(RawPutRequest) -> RawPutResponse = Store::raw_put;
    raw_delete(RawDeleteRequest) -> RawDeleteResponse = Store::raw_delete;
    raw_scan(RawScanRequest) -> RawScanResponse = Store::raw_scan;
}
