//! Calls that take a store longer than an ordinary request, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use pitr_cluster::kv::{KvClient, KvError};
use pitr_format::Ts;
use pitr_proto::{errorpb, kvrpcpb, metapb};
use prost::Message;
use tokio::time;
use tonic::server::Grpc;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_prost::ProstCodec;

use crate::fake::{bind, serve};
use crate::visit::twenty_regions;

/// TiKV's default `end-point-request-max-handle-duration`.
const COPROCESSOR_DEADLINE: Duration = Duration::from_secs(60);
const CHECKSUM: u64 = 7;

/// The field that all requests to a region have.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "1")]
    context: Option<kvrpcpb::Context>,
}

/// `coprocessor.Response`. Without fields, it is also the success of every other call.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    checksum: Option<u64>,
    #[prost(message, optional, tag = "2")]
    region_error: Option<errorpb::Error>,
}

async fn respond(request: Request, is_checksum: bool, duration: Duration) -> Response {
    // A paused clock would also jump while the client waits for a socket.
    time::pause();
    time::advance(duration).await;
    time::resume();
    // Timers fire in order, so the client notices an expired limit before it gets the response.
    time::sleep(Duration::from_millis(1)).await;

    let deadline = match request.context.unwrap().max_execution_duration_ms {
        0 => COPROCESSOR_DEADLINE,
        millis => Duration::from_millis(millis),
    };
    Response {
        checksum: is_checksum.then_some(CHECKSUM),
        region_error: (is_checksum && duration > deadline).then(errorpb::Error::default),
    }
}

/// Returns a client of one region whose store takes this long for every request, and the number of those requests.
async fn slow_store(seconds: u64) -> (KvClient, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let handler = move |request: axum::extract::Request| async move {
        counter.fetch_add(1, SeqCst);
        let is_checksum = request.uri().path().ends_with("/Coprocessor");
        let service = tower::service_fn(move |request: tonic::Request<Request>| async move {
            let duration = Duration::from_secs(seconds);
            // A task of its own, because a cancelled request must not leave the clock paused.
            let response = tokio::spawn(respond(request.into_inner(), is_checksum, duration));
            Ok::<_, tonic::Status>(tonic::Response::new(response.await.unwrap()))
        });
        let mut server = Grpc::new(ProstCodec::<Response, Request>::default());
        server.unary(service, request).await
    };
    let (listener, address) = bind().await;
    let routes = Routes::from(axum::Router::new().fallback(handler));
    serve(listener, Server::builder().add_routes(routes));

    let (shared, pd) = twenty_regions().await;
    let mut regions = shared.regions.lock();
    regions.truncate(1);
    regions[0].id = 1;
    (regions[0].start_key, regions[0].end_key) = (Bytes::new(), Bytes::new());
    shared.stores.lock().push(metapb::Store {
        id: 1,
        address,
        ..Default::default()
    });
    (KvClient::new(pd), requests)
}

#[tokio::test]
async fn a_slow_checksum_is_requested_once() {
    let (client, requests) = slow_store(100).await;
    let ranges = [("a".into(), "b".into())];
    let sum = client.checksum(&ranges, Ts::new(1)).await.unwrap();
    assert_eq!((sum.crc64xor, requests.load(SeqCst)), (CHECKSUM, 1));
}

#[tokio::test]
async fn a_slow_scan_gets_more_time_with_each_attempt() {
    let (client, requests) = slow_store(85).await;
    assert!(client.is_empty("a", "b", Ts::new(1)).await.unwrap());
    assert_eq!(requests.load(SeqCst), 4);
}

#[tokio::test]
async fn a_slow_range_delete_gets_more_time_with_each_attempt() {
    let (client, requests) = slow_store(85).await;
    client.delete_range("a".into(), "b".into()).await.unwrap();
    assert_eq!(requests.load(SeqCst), 4);
}

#[tokio::test]
async fn a_call_fails_when_the_longest_limit_expires() {
    let (client, requests) = slow_store(301).await;
    let error = client.is_empty("a", "b", Ts::new(1)).await.unwrap_err();
    assert!(
        matches!(error, KvError::Exhausted { attempts: 5, .. }),
        "{error}"
    );
    assert!(
        error.to_string().contains("did not answer in time"),
        "{error}"
    );
    assert_eq!(requests.load(SeqCst), 5);
}
