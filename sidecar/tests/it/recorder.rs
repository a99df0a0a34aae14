//! A proxy before PD and a store that notes what is called, and which keys of PD's etcd are written. It can also refuse
//! single calls, leave them without an answer, or hold the ingests of some keys.
//!
//! It relays every call by its path. Two answers of PD are rewritten, those that say where its members
//! and the stores are: whoever goes on from there goes through the proxy again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::etcdserverpb as etcd;
use pitr_proto::etcdserverpb::request_op;
use pitr_proto::import_sstpb::MultiIngestRequest;
use pitr_proto::kvrpcpb::{PrewriteRequest, RawScanRequest};
use pitr_proto::metapb::Store;
use pitr_proto::pdpb::pd_client::PdClient;
use pitr_proto::pdpb::{
    GetAllStoresRequest, GetAllStoresResponse, GetMembersRequest, GetMembersResponse,
};
use prost::Message;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tonic::Status;
use tonic::server::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;
use tower::{ServiceExt, service_fn};

use crate::system::{Cluster, wait_until};

/// What was called, and how often: `package.Service/Method`, or a key in PD's etcd that was written or deleted.
type Calls = Arc<Mutex<BTreeMap<String, usize>>>;
/// What happens to calls that do not go through, by `package.Service/Method`.
type Faults = Arc<Mutex<BTreeMap<&'static str, Fault>>>;

/// What happens to a call that does not go through.
#[derive(Clone, Copy)]
enum Fault {
    /// The caller is told that it has no permission.
    Refused,
    /// It fails with this text, as import calls do in TiKV.
    Failed(&'static str),
    /// No answer ever comes.
    Unanswered,
}

/// The proxy; it ends when this is dropped.
pub struct Recorder {
    scans: Arc<Mutex<Vec<RawScanRequest>>>,
    added_stores: Arc<Mutex<Vec<Store>>>,
    calls: Calls,
    faults: Faults,
    held_keys: watch::Sender<Vec<EncodedRange>>,
    bytes: Arc<AtomicU64>,
    _runtime: Runtime,
}

#[derive(Clone)]
struct Relay {
    /// PD, or the store.
    upstream: Channel,
    pd: SocketAddr,
    store: SocketAddr,
    scans: Arc<Mutex<Vec<RawScanRequest>>>,
    added_stores: Arc<Mutex<Vec<Store>>>,
    calls: Calls,
    faults: Faults,
    bytes: Arc<AtomicU64>,
    held_keys: watch::Receiver<Vec<EncodedRange>>,
}

impl Recorder {
    /// Stands before the PD and the store of a cluster: from now on its verbs and sidecars go through.
    pub fn before(cluster: &mut Cluster) -> Recorder {
        let runtime = Runtime::new().unwrap();
        let (calls, faults) = (Calls::default(), Faults::default());
        let (scans, added_stores) = (Arc::default(), Arc::default());
        let held_keys = watch::Sender::new(Vec::new());
        let bytes = Arc::<AtomicU64>::default();
        let playground = &cluster.playground;
        let upstreams = [playground.pd_addr(), playground.store_addr()];
        let [pd, store] = runtime.block_on(async {
            let listen = || TcpListener::bind("127.0.0.1:0");
            let listeners = [listen().await.unwrap(), listen().await.unwrap()];
            let [pd, store] = [0, 1].map(|i| listeners[i].local_addr().unwrap());
            for (listener, upstream) in listeners.into_iter().zip(upstreams) {
                let endpoint = Endpoint::from_shared(format!("http://{upstream}")).unwrap();
                let relay = Relay {
                    upstream: endpoint.connect_lazy(),
                    pd,
                    store,
                    scans: Arc::clone(&scans),
                    added_stores: Arc::clone(&added_stores),
                    calls: calls.clone(),
                    faults: faults.clone(),
                    bytes: bytes.clone(),
                    held_keys: held_keys.subscribe(),
                };
                let router = Router::new().fallback(Relay::answer).with_state(relay);
                tokio::spawn(async move { axum::serve(listener, router).await });
            }
            [pd, store]
        });
        cluster.put_behind(pd, store);
        Recorder {
            scans,
            added_stores,
            calls,
            faults,
            held_keys,
            bytes,
            _runtime: runtime,
        }
    }

    /// Adds a store without regions to PD's list.
    pub fn add_store(&self, store: Store) {
        self.added_stores.lock().push(store);
    }

    /// Returns the raw scans since the last call.
    pub fn take_scans(&self) -> Vec<RawScanRequest> {
        std::mem::take(&mut self.scans.lock())
    }

    /// Refuses a call from now on.
    pub fn refuse(&self, call: &'static str) {
        self.faults.lock().insert(call, Fault::Refused);
    }

    /// Fails a call from now on with an error that may pass.
    pub fn fail(&self, call: &'static str, text: &'static str) {
        self.faults.lock().insert(call, Fault::Failed(text));
    }

    /// The size of the requests and responses that were passed on.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Leaves a call without an answer from now on.
    pub fn leave_unanswered(&self, call: &'static str) {
        self.faults.lock().insert(call, Fault::Unanswered);
    }

    /// Holds the files and transactions that begin below this key. A restore writes these last, so it stops with a part of its data.
    pub fn hold_ingests_below(&self, key: &[u8]) {
        let keys = [(Default::default(), key.to_vec().into())];
        self.held_keys
            .send_replace(EncodedRange::of_user_keys(&keys));
    }

    /// Lets every call through again.
    pub fn mend(&self) {
        self.held_keys.send_replace(Vec::new());
        self.faults.lock().clear();
    }

    /// Waits until a call has come.
    pub fn wait_for(&self, call: &str) {
        wait_until("the call comes", || self.calls.lock().contains_key(call));
    }

    /// How often this was called.
    pub fn count(&self, call: &str) -> usize {
        self.calls.lock().get(call).copied().unwrap_or(0)
    }

    /// Everything that was called.
    pub fn end(self) -> BTreeSet<String> {
        let calls = self.calls.lock();
        calls.keys().cloned().collect()
    }
}

/// Adds the size of a body to a counter.
struct CountedBody(Body, Arc<AtomicU64>);

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(context).map_ok(|frame| {
            self.1
                .fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Relaxed);
            frame
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Relay {
    async fn answer(State(relay): State<Relay>, request: Request) -> Response {
        let call = request.uri().path().trim_start_matches('/').to_owned();
        let fault = relay.faults.lock().get(call.as_str()).copied();
        if let Some(fault) = fault {
            relay.note(call);
            return match fault {
                Fault::Refused => Status::permission_denied("refused by the test")
                    .into_http::<Body>()
                    .into_response(),
                Fault::Failed(text) => Status::unknown(text).into_http::<Body>().into_response(),
                Fault::Unanswered => std::future::pending().await,
            };
        }
        match call.as_str() {
            "pdpb.PD/GetMembers" => {
                relay.note(call);
                relay.members(request).await
            }
            "pdpb.PD/GetAllStores" => {
                relay.note(call);
                relay.stores(request).await
            }
            "import_sstpb.ImportSST/MultiIngest" => {
                relay.note(call);
                let first_keys = |message: &[u8]| {
                    let files = MultiIngestRequest::decode(message)
                        .unwrap()
                        .ssts
                        .into_iter();
                    files.filter_map(|file| Some(file.range?.start)).collect()
                };
                relay.write(request, first_keys).await
            }
            "tikvpb.Tikv/RawScan" => {
                relay.note(call);
                let (head, body) = request.into_parts();
                let body = to_bytes(body, usize::MAX).await.unwrap();
                relay
                    .scans
                    .lock()
                    .push(RawScanRequest::decode(&body[5..]).unwrap());
                relay
                    .pass(Request::from_parts(head, Body::from(body)))
                    .await
            }
            "tikvpb.Tikv/KvPrewrite" => {
                relay.note(call);
                let first_keys = |message: &[u8]| {
                    let primary = PrewriteRequest::decode(message).unwrap().primary_lock;
                    vec![EncodedKey::encode(&primary).into_bytes()]
                };
                relay.write(request, first_keys).await
            }
            "etcdserverpb.KV/Put" | "etcdserverpb.KV/DeleteRange" | "etcdserverpb.KV/Txn" => {
                let (head, body) = request.into_parts();
                let body = to_bytes(body, usize::MAX).await.unwrap();
                // One message behind a flag and its length.
                relay.note_keys(&call, &body[5..]);
                relay
                    .pass(Request::from_parts(head, Body::from(body)))
                    .await
            }
            _ => {
                relay.note(call);
                relay.pass(request).await
            }
        }
    }

    fn note(&self, call: impl Into<String>) {
        *self.calls.lock().entry(call.into()).or_default() += 1;
    }

    fn note_keys(&self, call: &str, message: &[u8]) {
        let operation = match call {
            "etcdserverpb.KV/Put" => {
                request_op::Request::RequestPut(etcd::PutRequest::decode(message).unwrap())
            }
            "etcdserverpb.KV/DeleteRange" => {
                let delete = etcd::DeleteRangeRequest::decode(message).unwrap();
                request_op::Request::RequestDeleteRange(delete)
            }
            _ => request_op::Request::RequestTxn(etcd::TxnRequest::decode(message).unwrap()),
        };
        self.note_operation(operation);
    }

    fn note_operation(&self, operation: request_op::Request) {
        let written = match operation {
            request_op::Request::RequestRange(_) => return,
            request_op::Request::RequestPut(put) => put.key,
            request_op::Request::RequestDeleteRange(delete) => delete.key,
            request_op::Request::RequestTxn(txn) => {
                let operations = txn.success.into_iter().chain(txn.failure);
                for operation in operations.filter_map(|operation| operation.request) {
                    self.note_operation(operation);
                }
                return;
            }
        };
        self.note(String::from_utf8_lossy(&written));
    }

    async fn pass(self, request: Request) -> Response {
        let counted = |body| CountedBody(body, self.bytes.clone());
        let request = request.map(counted).map(tonic::body::Body::new);
        match self.upstream.oneshot(request).await {
            Ok(answer) => answer.map(Body::new).map(counted).map(Body::new),
            Err(error) => Status::unavailable(error.to_string())
                .into_http::<Body>()
                .into_response(),
        }
    }

    async fn write(mut self, request: Request, first_keys: fn(&[u8]) -> Vec<Bytes>) -> Response {
        let (head, body) = request.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        let held = self.held_keys.borrow().clone();
        if !first_keys(&body[5..])
            .iter()
            .any(|first| held.iter().any(|keys| keys.contains(first)))
        {
            return self.pass(Request::from_parts(head, Body::from(body))).await;
        }
        // It is not passed on afterwards, because its caller may have been killed. One that still runs tries again.
        let _ = self.held_keys.wait_for(Vec::is_empty).await;
        Status::unavailable("held by the test")
            .into_http::<Body>()
            .into_response()
    }

    async fn members(self, request: Request) -> Response {
        let codec = ProstCodec::<GetMembersResponse, GetMembersRequest>::default();
        let answer = service_fn(move |request: tonic::Request<GetMembersRequest>| {
            let (mut pd, url) = (PdClient::new(self.upstream.clone()), self.pd);
            async move {
                let mut answer = pd.get_members(request).await?;
                let message = answer.get_mut();
                let leaders = message.leader.iter_mut().chain(&mut message.etcd_leader);
                for member in leaders.chain(&mut message.members) {
                    member.client_urls = vec![format!("http://{url}")];
                }
                Ok::<_, Status>(answer)
            }
        });
        Grpc::new(codec).unary(answer, request).await.map(Body::new)
    }

    async fn stores(self, request: Request) -> Response {
        let codec = ProstCodec::<GetAllStoresResponse, GetAllStoresRequest>::default();
        let answer = service_fn(move |request: tonic::Request<GetAllStoresRequest>| {
            let (mut pd, address) = (PdClient::new(self.upstream.clone()), self.store);
            let added = self.added_stores.lock().clone();
            async move {
                let mut answer = pd.get_all_stores(request).await?;
                answer.get_mut().stores.extend(added);
                for store in &mut answer.get_mut().stores {
                    store.address = address.to_string();
                }
                Ok::<_, Status>(answer)
            }
        });
        Grpc::new(codec).unary(answer, request).await.map(Body::new)
    }
}
