//! The gRPC service by which a worker joins a restore.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::protocol::{self, FromWorker, Json, METHOD, SERVICE, ToWorker};
use super::session::{self, Host};
use crate::stalls::Stalls;

/// A restore that is repeated at once may find that its previous run is still ending.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
/// As for the main thread, on which the command runs the same code.
const STACK_BYTES: usize = 8 << 20;

/// Works on one restore at a time, for as long as its command is connected.
#[derive(Clone)]
pub struct WorkerService {
    host: Arc<Host>,
    idle: Arc<Semaphore>,
}

impl WorkerService {
    /// Creates the service. It must run on a multi-threaded runtime.
    pub fn new(host: Host) -> Self {
        WorkerService {
            host: Arc::new(host),
            idle: Arc::new(Semaphore::new(1)),
        }
    }
}

impl NamedService for WorkerService {
    const NAME: &'static str = SERVICE;
}

impl Service<http::Request<Body>> for WorkerService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let join = Join(self.clone());
        Box::pin(async move {
            if request.uri().path() != METHOD {
                return Ok(Status::unimplemented("the worker has another version").into_http());
            }
            Ok(Grpc::new(Json::new()).streaming(join, request).await)
        })
    }
}

struct Join(WorkerService);

impl StreamingService<ToWorker> for Join {
    type Response = FromWorker;
    type ResponseStream = BoxStream<'static, Result<FromWorker, Status>>;
    type Future = BoxFuture<'static, Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<ToWorker>>) -> Self::Future {
        let WorkerService { host, idle } = self.0.clone();
        Box::pin(async move {
            let Ok(Ok(permit)) = timeout(BUSY_TIMEOUT, idle.acquire_owned()).await else {
                return Err(Status::resource_exhausted("it works for another command"));
            };
            let stalls = Arc::new(Stalls::default());
            let observed = stalls.clone();
            let (sender, outbound) = protocol::outbound(move || FromWorker::Heartbeat {
                stalls: observed.warnings(),
            });
            let runtime = Handle::current();
            // Planning blocks its thread, which must not delay heartbeats or other calls.
            std::thread::Builder::new()
                .name("restore-session".to_owned())
                .stack_size(STACK_BYTES)
                .spawn(move || {
                    runtime.block_on(session::run(&host, request.into_inner(), sender, stalls));
                    drop(permit);
                })?;
            Ok(Response::new(outbound.map(Ok).boxed()))
        })
    }
}
