//! Fail-over, members that are replaced, compaction and the task follower, against a small etcd: one list of keys, watches
//! that can be compacted or cut.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_cluster::etcd::{EtcdClient, EtcdError};
use pitr_cluster::tasks::{TaskEvent, TaskRegistry, keys};
use pitr_cluster::tls::Security;
use pitr_format::{Class, Ts};
use pitr_proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use pitr_proto::etcdserverpb::kv_server::{Kv, KvServer};
use pitr_proto::etcdserverpb::watch_server::{Watch, WatchServer};
use pitr_proto::etcdserverpb::*;
use pitr_proto::mvccpb::{self, KeyValue};
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic::{Request, Response, Status, Streaming};

use crate::fake::{Mortal, bind, serve, serve_mortal};

struct State {
    kvs: Mutex<Vec<KeyValue>>,
    revision: AtomicI64,
    /// Watches that start before this revision are refused.
    compacted: AtomicI64,
    /// Changes: `true` rings every watch, `false` cuts it.
    bell: watch::Sender<bool>,
    /// Client URLs of the members.
    members: Mutex<Vec<String>>,
}

/// A member, and whether it was removed: then it runs on, refuses calls and leaves watches open.
#[derive(Clone)]
struct Etcd(Arc<State>, Arc<AtomicBool>);

impl Etcd {
    fn new() -> Self {
        let state = State {
            kvs: Mutex::default(),
            revision: AtomicI64::new(10),
            compacted: AtomicI64::new(0),
            bell: watch::channel(true).0,
            members: Mutex::default(),
        };
        Etcd(Arc::new(state), Arc::default())
    }

    /// Another member of the same cluster.
    fn other(&self) -> Etcd {
        Etcd(self.0.clone(), Arc::default())
    }

    fn is_removed(&self) -> bool {
        self.1.load(Ordering::SeqCst)
    }

    /// What a member that was removed answers.
    fn serves(&self) -> Result<(), Status> {
        match self.is_removed() {
            true => Err(Status::unavailable("etcdserver: server stopped")),
            false => Ok(()),
        }
    }

    fn put(&self, key: String) {
        self.put_value(key, Bytes::new());
    }

    fn put_value(&self, key: String, value: Bytes) {
        self.0.kvs.lock().retain(|kv| kv.key != key.as_bytes());
        let mod_revision = self.0.revision.fetch_add(1, Ordering::SeqCst) + 1;
        self.0.kvs.lock().push(KeyValue {
            key: key.into(),
            value,
            mod_revision,
            ..Default::default()
        });
    }

    /// Whether a comparison of the last change holds.
    fn holds(&self, compare: &Compare) -> bool {
        let kvs = self.0.kvs.lock();
        let found = kvs.iter().find(|kv| kv.key == compare.key);
        let found = found.map_or(0, |kv| kv.mod_revision);
        match compare.target_union {
            Some(compare::TargetUnion::ModRevision(wanted)) => found == wanted,
            _ => panic!("{compare:?}"),
        }
    }

    fn remove(&self, key: &str) {
        self.0.revision.fetch_add(1, Ordering::SeqCst);
        self.0.kvs.lock().retain(|kv| kv.key != key);
    }

    fn ring(&self, alive: bool) {
        self.0.bell.send_replace(alive);
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            revision: self.0.revision.load(Ordering::SeqCst),
            ..Default::default()
        })
    }

    fn list(&self, range: &RangeRequest) -> RangeResponse {
        let inside = |kv: &&KeyValue| match range.range_end.is_empty() {
            true => kv.key == range.key,
            false => kv.key >= range.key && kv.key < range.range_end,
        };
        RangeResponse {
            header: self.header(),
            kvs: self.0.kvs.lock().iter().filter(inside).cloned().collect(),
            ..Default::default()
        }
    }
}

#[tonic::async_trait]
impl Kv for Etcd {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        assert_eq!(request.metadata().get("hasleader").unwrap(), "true");
        self.serves()?;
        Ok(Response::new(self.list(request.get_ref())))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let answer = |op: &RequestOp| match &op.request {
            Some(request_op::Request::RequestRange(range)) => ResponseOp {
                response: Some(response_op::Response::ResponseRange(self.list(range))),
            },
            other => panic!("{other:?}"),
        };
        self.serves()?;
        Ok(Response::new(TxnResponse {
            header: self.header(),
            succeeded: request.get_ref().compare.iter().all(|c| self.holds(c)),
            responses: request.get_ref().success.iter().map(answer).collect(),
        }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Err(Status::invalid_argument("etcdserver: key is not provided"))
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

#[tonic::async_trait]
impl Watch for Etcd {
    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut requests = request.into_inner();
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        let etcd = self.clone();
        tokio::spawn(async move {
            let create = match requests.message().await.unwrap().unwrap().request_union {
                Some(watch_request::RequestUnion::CreateRequest(create)) => create,
                other => panic!("{other:?}"),
            };
            let mut answer = WatchResponse {
                header: etcd.header(),
                created: true,
                ..Default::default()
            };
            let compacted = etcd.0.compacted.load(Ordering::SeqCst);
            if create.start_revision < compacted {
                (answer.canceled, answer.compact_revision) = (true, compacted);
                let _ = sender.send(Ok(answer)).await;
                return;
            }
            let _ = sender.send(Ok(answer)).await;
            let mut bell = etcd.0.bell.subscribe();
            while bell.changed().await.is_ok() && *bell.borrow() {
                if etcd.is_removed() {
                    continue;
                }
                let event = mvccpb::Event {
                    kv: Some(KeyValue {
                        key: create.key.clone(),
                        ..Default::default()
                    }),
                    ..Default::default()
                };
                let answer = WatchResponse {
                    header: etcd.header(),
                    events: vec![event],
                    ..Default::default()
                };
                if sender.send(Ok(answer)).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

#[tonic::async_trait]
impl Cluster for Etcd {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        assert!(request.get_ref().linearizable);
        self.serves()?;
        let member = |url: &String| Member {
            client_ur_ls: vec![url.clone()],
            ..Default::default()
        };
        Ok(Response::new(MemberListResponse {
            header: self.header(),
            members: self.0.members.lock().iter().map(member).collect(),
        }))
    }
}

fn services(etcd: &Etcd) -> Router {
    Server::builder()
        .add_service(KvServer::new(etcd.clone()))
        .add_service(WatchServer::new(etcd.clone()))
}

async fn start(etcd: &Etcd) -> String {
    let (listener, url) = bind().await;
    serve(listener, services(etcd));
    url
}

/// A member that is in the list until it is removed, and can be killed.
async fn join(etcd: &Etcd) -> (Mortal, String) {
    let (listener, url) = bind().await;
    etcd.0.members.lock().push(url.clone());
    let router = services(etcd).add_service(ClusterServer::new(etcd.clone()));
    (serve_mortal(listener, router).await, url)
}

fn remove(etcd: &Etcd, url: &str) {
    etcd.0.members.lock().retain(|member| member != url);
}

const REFRESH: Duration = Duration::from_millis(100);

fn quick(url: &str) -> Arc<EtcdClient> {
    EtcdClient::open(&[url.to_owned()], &Security::default(), REFRESH).unwrap()
}

#[tokio::test]
async fn a_client_outlives_every_member_that_it_was_made_with() {
    let etcd = Etcd::new();
    let (mut old, mut url) = join(&etcd).await;
    let client = quick(&url);
    etcd.put("a".into());
    assert!(client.get(b"a").await.unwrap().is_some());
    for _ in 0..3 {
        let (new, next) = join(&etcd).await;
        tokio::time::sleep(REFRESH * 5).await;
        remove(&etcd, &url);
        tokio::time::sleep(REFRESH * 5).await;
        drop(std::mem::replace(&mut old, new));
        url = next;
    }
    // Nothing was called since the first member was there alone.
    assert!(client.get(b"a").await.unwrap().is_some());
}

#[tokio::test]
async fn a_watch_at_a_removed_member_that_stays_open_and_silent_ends() {
    let etcd = Etcd::new();
    let (_old, url) = join(&etcd).await;
    let client = quick(&url);
    let mut watcher = client.watch_prefix(b"a/", 5).await.unwrap();
    let other = etcd.other();
    let (_new, _) = join(&other).await;
    tokio::time::sleep(REFRESH * 5).await;
    remove(&etcd, &url);
    etcd.1.store(true, Ordering::SeqCst);
    let ended = tokio::time::timeout(Duration::from_secs(10), watcher.next()).await;
    let error = ended.expect("the watch ends").unwrap_err();
    assert!(matches!(error, EtcdError::WatchLost { .. }), "{error}");
    let mut watcher = client.watch_prefix(b"a/", 5).await.unwrap();
    tokio::time::sleep(REFRESH).await;
    etcd.ring(true);
    assert!(watcher.next().await.is_ok());
}

#[tokio::test]
async fn a_dead_end_point_is_left_for_the_next_one_and_a_refusal_is_final() {
    let etcd = Etcd::new();
    let dead = "http://127.0.0.1:9".to_owned();
    let client = EtcdClient::new(&[dead, start(&etcd).await]).unwrap();
    etcd.put("a/1".into());
    etcd.put("a/2".into());
    etcd.put("b".into());
    let (kvs, revision) = client.get_prefix(b"a/").await.unwrap();
    assert_eq!((kvs.len(), revision), (2, 13));
    let error = client.put(Bytes::new(), Bytes::new()).await.unwrap_err();
    assert_eq!(error.class(), Class::Permanent);
}

#[tokio::test]
async fn a_watch_from_a_compacted_revision_asks_for_a_new_list() {
    let etcd = Etcd::new();
    let client = EtcdClient::new(&[start(&etcd).await]).unwrap();
    etcd.0.compacted.store(9, Ordering::SeqCst);
    let mut watcher = client.watch_prefix(b"a/", 5).await.unwrap();
    let error = watcher.next().await.unwrap_err();
    assert!(
        matches!(error, EtcdError::Compacted { revision: 9 }),
        "{error}"
    );
    assert_eq!(error.class(), Class::Refresh);
}

async fn next(events: &mut tokio::sync::mpsc::Receiver<TaskEvent>) -> TaskEvent {
    let event = tokio::time::timeout(Duration::from_secs(10), events.recv());
    event.await.unwrap().unwrap()
}

#[tokio::test]
async fn tasks_are_followed_through_the_watch_and_across_its_loss() {
    let etcd = Etcd::new();
    etcd.put(keys::info("a"));
    let client = EtcdClient::new(&[start(&etcd).await]).unwrap();
    let mut events = TaskRegistry::new(client).events();
    let added = |event: TaskEvent| match event {
        TaskEvent::Added(task) => (task.name, task.paused),
        other => panic!("{other:?}"),
    };
    assert_eq!(added(next(&mut events).await), ("a".to_owned(), false));
    // Give both watches the time to stand.
    tokio::time::sleep(Duration::from_millis(200)).await;

    etcd.put(keys::pause("a"));
    etcd.ring(true);
    assert_eq!(next(&mut events).await, TaskEvent::Paused("a".to_owned()));

    // The other watch rang as well: let its list pass.
    tokio::time::sleep(Duration::from_millis(200)).await;

    // What happens while nobody watches is found by the list.
    etcd.remove(&keys::pause("a"));
    etcd.put(keys::info("b"));
    etcd.ring(false);
    assert!(matches!(
        next(&mut events).await,
        TaskEvent::Disconnected(_)
    ));
    let (first, second) = (next(&mut events).await, next(&mut events).await);
    assert!(matches!(first, TaskEvent::Resumed(task) if task.name == "a"));
    assert_eq!(added(second), ("b".to_owned(), false));
}

#[tokio::test]
async fn a_checkpoint_is_followed_across_lost_and_compacted_watches_until_its_task_is_gone() {
    let etcd = Etcd::new();
    let global = keys::global_checkpoint("a");
    let raise = |ts: u64| etcd.put_value(global.clone(), ts.to_be_bytes().to_vec().into());
    etcd.put(keys::info("a"));
    let registered = etcd.0.revision.load(Ordering::SeqCst);
    let client = EtcdClient::new(&[start(&etcd).await]).unwrap();
    let mut followed = TaskRegistry::new(client).follow_global("a", registered);
    let mut reaches = async |ts: u64| {
        let found = followed.wait_for(|now| *now >= Some(Ts::new(ts)));
        let found = tokio::time::timeout(Duration::from_secs(10), found).await;
        found.unwrap().map(|now| now.unwrap().get()).ok()
    };
    raise(5);
    etcd.ring(true);
    assert_eq!(reaches(5).await, Some(5));
    // Raised while nobody watches, and the watch from before it is compacted.
    raise(6);
    etcd.0
        .compacted
        .store(etcd.0.revision.load(Ordering::SeqCst), Ordering::SeqCst);
    etcd.ring(false);
    assert_eq!(reaches(6).await, Some(6));
    // A value that falls is not told.
    raise(4);
    etcd.ring(true);
    tokio::time::sleep(Duration::from_millis(200)).await;
    raise(7);
    etcd.ring(true);
    assert_eq!(reaches(7).await, Some(7));
    // The next task of that name has a checkpoint of its own.
    etcd.put(keys::info("a"));
    raise(9);
    etcd.ring(true);
    assert_eq!(reaches(8).await, None, "the channel closes");
}
