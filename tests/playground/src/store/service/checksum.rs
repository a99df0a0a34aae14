//! Adds the checksum request of the coprocessor to the service of a store. It is computed from a scan of the range.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use pitr_endpoint::store::service::{AllServers, Commands};
use pitr_format::digest::Crc64Xor;
use pitr_proto::{errorpb, kvrpcpb};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic_prost::ProstCodec;

const CHECKSUM_REQUEST_TYPE: i64 = 105;

/// `coprocessor.Request`.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "1")]
    context: Option<kvrpcpb::Context>,
    #[prost(int64, tag = "2")]
    tp: i64,
    /// `coprocessor.KeyRange` has the same fields.
    #[prost(message, repeated, tag = "4")]
    ranges: Vec<kvrpcpb::KeyRange>,
    #[prost(uint64, tag = "7")]
    start_ts: u64,
}

/// `coprocessor.Response`.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    #[prost(message, optional, tag = "2")]
    region_error: Option<errorpb::Error>,
    #[prost(message, optional, tag = "3")]
    locked: Option<kvrpcpb::LockInfo>,
}

/// `tipb.ChecksumResponse`.
#[derive(Clone, PartialEq, Message)]
struct Checksum {
    #[prost(uint64, required, tag = "1")]
    checksum: u64,
    #[prost(uint64, required, tag = "2")]
    total_kvs: u64,
    #[prost(uint64, required, tag = "3")]
    total_bytes: u64,
}

/// The gRPC server of a store.
#[derive(Clone)]
pub struct WithChecksum {
    commands: Arc<dyn Commands>,
    others: AllServers,
}

impl WithChecksum {
    pub(super) fn new(commands: Arc<dyn Commands>) -> Self {
        WithChecksum {
            others: AllServers::new(commands.clone()),
            commands,
        }
    }
}

impl NamedService for WithChecksum {
    const NAME: &'static str = AllServers::NAME;
}

impl Service<http::Request<Body>> for WithChecksum {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != "/tikvpb.Tikv/Coprocessor" {
            return self.others.call(request);
        }
        let coprocessor = Coprocessor(self.commands.clone());
        Box::pin(async move {
            Ok(Grpc::new(ProstCodec::default())
                .unary(coprocessor, request)
                .await)
        })
    }
}

struct Coprocessor(Arc<dyn Commands>);

impl UnaryService<Request> for Coprocessor {
    type Response = Response;
    type Future = BoxFuture<tonic::Response<Response>, Status>;

    fn call(&mut self, request: tonic::Request<Request>) -> Self::Future {
        let commands = self.0.clone();
        Box::pin(async move {
            checksum(commands.as_ref(), request.into_inner())
                .await
                .map(tonic::Response::new)
        })
    }
}

async fn checksum(commands: &dyn Commands, request: Request) -> Result<Response, Status> {
    if request.tp != CHECKSUM_REQUEST_TYPE {
        return Err(Status::unimplemented(
            "the coprocessor computes only checksums",
        ));
    }
    let (mut crc, mut total_kvs, mut total_bytes) = (Crc64Xor::default(), 0, 0);
    // Unlike in a scan, an empty end is the smallest key.
    for range in request
        .ranges
        .into_iter()
        .filter(|range| !range.end_key.is_empty())
    {
        let scan = kvrpcpb::ScanRequest {
            context: request.context.clone(),
            start_key: range.start_key,
            end_key: range.end_key,
            limit: u32::MAX,
            version: request.start_ts,
            ..Default::default()
        };
        let scanned = commands.kv_scan(scan).await?;
        let errors = scanned
            .error
            .iter()
            .chain(scanned.pairs.iter().flat_map(|pair| &pair.error));
        let locked = errors.filter_map(|error| error.locked.clone()).next();
        if scanned.region_error.is_some() || locked.is_some() {
            return Ok(Response {
                data: Bytes::new(),
                region_error: scanned.region_error,
                locked,
            });
        }
        for pair in &scanned.pairs {
            crc.add(&pair.key, &pair.value);
            total_kvs += 1;
            total_bytes += (pair.key.len() + pair.value.len()) as u64;
        }
    }
    let sum = Checksum {
        checksum: crc.get(),
        total_kvs,
        total_bytes,
    };
    Ok(Response {
        data: sum.encode_to_vec().into(),
        ..Response::default()
    })
}
