//! The process of one store: its listeners, its heartbeats, and the routing of its calls.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http_body_util::BodyExt;
use parking_lot::Mutex;
use pitr_proto::metapb;
use tokio::task::AbortHandle;

use crate::cluster::Cluster;
use crate::wire::{self, Request, Response};
use crate::{Result, backup, cdc, counts, kv, log, restore, status};

/// TiKV's default.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

pub struct Store {
    pub id: u64,
    pub port: u16,
    status_port: u16,
    pub state: Mutex<State>,
}

/// What a restart resets.
#[derive(Default)]
pub struct State {
    pub started: u64,
    pub pipelined_writes: u64,
    pub log: log::State,
    tasks: Vec<AbortHandle>,
}

pub fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

impl Store {
    pub fn new(id: u64, (port, status_port): (u16, u16)) -> Self {
        Store {
            id,
            port,
            status_port,
            state: Mutex::default(),
        }
    }

    pub fn meta(&self) -> metapb::Store {
        metapb::Store {
            id: self.id,
            address: wire::address(self.port),
            status_address: wire::address(self.status_port),
            version: "8.5.7".to_owned(),
            start_timestamp: self.state.lock().started as i64,
            ..Default::default()
        }
    }

    pub fn stop(&self) {
        let state = std::mem::take(&mut *self.state.lock());
        state.tasks.iter().for_each(AbortHandle::abort);
    }
}

pub async fn start(cluster: &Arc<Cluster>, id: u64) -> Result<()> {
    let store = cluster.store(id)?;
    store.state.lock().started = unix_seconds();
    cluster.pd.put_store(store.meta()).await?;

    let mut tasks = vec![
        tokio::spawn(send_heartbeats(cluster.clone(), store.clone())).abort_handle(),
        tokio::spawn(log::flush_regularly(cluster.clone(), store.clone())).abort_handle(),
    ];
    for port in [store.port, store.status_port] {
        let (cluster, store) = (cluster.clone(), store.clone());
        let accept = move || {
            cluster.counts.add_connection("stores", id);
            let (cluster, store) = (cluster.clone(), store.clone());
            move |request| serve(cluster.clone(), store.clone(), request)
        };
        tasks.push(wire::listen(port, accept).await?);
    }
    store.state.lock().tasks = tasks;
    Ok(())
}

async fn send_heartbeats(cluster: Arc<Cluster>, store: Arc<Store>) {
    let started = store.state.lock().started;
    let peers = 3 * cluster.config.regions / cluster.stores.len() as u64;
    loop {
        if let Err(error) = cluster
            .pd
            .store_heartbeat(store.id, started, peers as u32)
            .await
        {
            eprintln!("store {}: {error}", store.id);
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn serve(cluster: Arc<Cluster>, store: Arc<Store>, request: Request) -> Result<Response> {
    let method = counts::method(&request);
    let count = cluster.counts.of("stores", store.id, &method);
    cluster.delay().await;

    let response = route(&cluster, &store, &method, count.request(request)).await?;
    Ok(count.response(response))
}

async fn route(
    cluster: &Arc<Cluster>,
    store: &Arc<Store>,
    method: &str,
    request: Request,
) -> Result<Response> {
    match method {
        "/metrics" => return status::metrics(cluster, store, &request),
        "/config" => return status::config(cluster),
        "/status" => return wire::page(200, ""),
        _ if !wire::is_grpc(&request) => {
            eprintln!("not simulated: {method}");
            return wire::page(404, "");
        }
        _ => {}
    }

    let body = request.into_body();
    Ok(match method {
        "SubscribeFlushEvent" => log::subscribe(cluster, store, wire::read(body).await?),
        "GetLastFlushTSOfRegion" => {
            wire::reply(&log::checkpoints(cluster, store, wire::read(body).await?))
        }
        "FlushNow" => wire::reply(&log::flush_now(cluster, store, wire::read(body).await?).await?),
        "EventFeed" | "EventFeedV2" => cdc::feed(cluster.clone(), store.id, body),
        "backup" => backup::backup(cluster.clone(), store.id, wire::read(body).await?),
        "SplitRegion" => wire::reply(&kv::split(cluster, store.id, wire::read(body).await?).await?),
        "KvScanLock" => wire::reply(&kv::scan_locks(cluster, store.id, wire::read(body).await?)),
        "KvResolveLock" => wire::reply(&kv::resolve_lock(
            cluster,
            store.id,
            wire::read(body).await?,
        )),
        "BatchCommands" => wire::reply(&kv::batch(cluster, store.id, wire::read(body).await?)),
        "KvGet" => wire::reply(&kv::get(cluster, store.id, wire::read(body).await?)),
        "KvScan" => wire::reply(&restore::scan(cluster, store.id, wire::read(body).await?)),
        "SwitchMode" => restore::switch_mode(wire::read(body).await?),
        "Upload" => restore::upload(cluster, store.id, body).await?,
        "MultiIngest" => restore::ingest(cluster, store.id, wire::read(body).await?),
        "KvBatchGet" | "KvCheckTxnStatus" | "RawScan" | "MvccGetByKey" => wire::reply(
            &kv::find_nothing(cluster, store.id, wire::read(body).await?),
        ),
        _ => {
            eprintln!("not simulated: {method}");
            // Counts the request.
            let _ = std::pin::pin!(body).frame().await;
            wire::unimplemented()
        }
    })
}
