//! The calls for one region. Regions have no keys, and at most the lock of a dead transaction.

use std::sync::atomic::Ordering::Relaxed;

use pitr_format::EncodedKey;
use pitr_proto::{errorpb, kvrpcpb};
use prost::Message;

use crate::Result;
use crate::cluster::{Cluster, VALUE};
use crate::regions::Regions;

/// The start of every request for a region.
#[derive(Message)]
pub struct RegionRequest {
    #[prost(message, optional, tag = "1")]
    context: Option<kvrpcpb::Context>,
}

/// The start of every response. Without more, it means no keys, or a transaction that was rolled back.
#[derive(Message)]
pub struct RegionResponse {
    #[prost(message, optional, tag = "1")]
    region_error: Option<errorpb::Error>,
}

fn region_error(
    regions: &Regions,
    store: u64,
    context: &kvrpcpb::Context,
) -> Option<errorpb::Error> {
    let version = context.region_epoch.unwrap_or_default().version;
    regions
        .check(store, context.region_id, version)
        .err()
        .map(|error| *error)
}

pub fn find_nothing(cluster: &Cluster, store: u64, request: RegionRequest) -> RegionResponse {
    RegionResponse {
        region_error: region_error(
            &cluster.regions.read(),
            store,
            &request.context.unwrap_or_default(),
        ),
    }
}

/// `BatchCommandsRequest` and its response, with only `RawScan`.
#[derive(Message)]
pub struct BatchRequest {
    #[prost(message, repeated, tag = "1")]
    requests: Vec<Command>,
    #[prost(uint64, repeated, tag = "2")]
    request_ids: Vec<u64>,
}

#[derive(Message)]
struct Command {
    #[prost(message, optional, tag = "19")]
    raw_scan: Option<RegionRequest>,
}

#[derive(Message)]
pub struct BatchResponse {
    #[prost(message, repeated, tag = "1")]
    responses: Vec<Reply>,
    #[prost(uint64, repeated, tag = "2")]
    request_ids: Vec<u64>,
}

#[derive(Message)]
struct Reply {
    #[prost(message, optional, tag = "19")]
    raw_scan: Option<RegionResponse>,
}

/// Answers the first message of a stream. TiKV runs its commands concurrently, so they share one latency.
pub fn batch(cluster: &Cluster, store: u64, request: BatchRequest) -> BatchResponse {
    let reply = |command: Command| Reply {
        raw_scan: command
            .raw_scan
            .map(|scan| find_nothing(cluster, store, scan)),
    };
    BatchResponse {
        responses: request.requests.into_iter().map(reply).collect(),
        request_ids: request.request_ids,
    }
}

pub fn get(cluster: &Cluster, store: u64, request: RegionRequest) -> kvrpcpb::GetResponse {
    kvrpcpb::GetResponse {
        region_error: find_nothing(cluster, store, request).region_error,
        not_found: true,
        ..Default::default()
    }
}

/// Only the check for an empty range may find a key: it reads one pair with its value, and ignores both.
pub fn scan(cluster: &Cluster, store: u64, request: kvrpcpb::ScanRequest) -> kvrpcpb::ScanResponse {
    let context = request.context.unwrap_or_default();
    let mut response = kvrpcpb::ScanResponse {
        region_error: region_error(&cluster.regions.read(), store, &context),
        ..Default::default()
    };

    let is_check = request.limit == 1 && !request.key_only;
    if is_check && response.region_error.is_none() && cluster.shows_key.load(Relaxed) {
        response.pairs.push(kvrpcpb::KvPair {
            key: request.start_key,
            value: VALUE.clone(),
            ..Default::default()
        });
    }
    response
}

pub fn scan_locks(
    cluster: &Cluster,
    store: u64,
    request: kvrpcpb::ScanLockRequest,
) -> kvrpcpb::ScanLockResponse {
    let context = request.context.unwrap_or_default();
    let region_error = region_error(&cluster.regions.read(), store, &context);
    let is_requested = |lock: &kvrpcpb::LockInfo| {
        region_error.is_none()
            && lock.lock_version <= request.max_version
            && request.start_key <= lock.key
            && (request.end_key.is_empty() || lock.key < request.end_key)
    };
    let lock = cluster
        .locks
        .lock()
        .get(&context.region_id)
        .cloned()
        .filter(is_requested);
    kvrpcpb::ScanLockResponse {
        region_error,
        locks: lock.into_iter().collect(),
        ..Default::default()
    }
}

pub fn resolve_lock(cluster: &Cluster, store: u64, request: RegionRequest) -> RegionResponse {
    let context = request.context.unwrap_or_default();
    let region_error = region_error(&cluster.regions.read(), store, &context);
    if region_error.is_none() {
        cluster.locks.lock().remove(&context.region_id);
    }
    RegionResponse { region_error }
}

pub async fn leave_locks(cluster: &Cluster, count: usize) -> Result<()> {
    let lock_version = cluster.pd.tso().await?;
    let regions = cluster.regions.read();
    cluster.locks.lock().clear();

    // The order of a hash map scatters them.
    let mut primary = None;
    for region in regions.all().take(count) {
        let lock = kvrpcpb::LockInfo {
            primary_lock: primary.get_or_insert_with(|| region.key()).clone(),
            lock_version,
            key: region.key(),
            lock_ttl: 1,
            txn_size: count as u64,
            ..Default::default()
        };
        cluster.locks.lock().insert(region.id, lock);
    }
    Ok(())
}

pub async fn split(
    cluster: &Cluster,
    store: u64,
    request: kvrpcpb::SplitRegionRequest,
) -> Result<kvrpcpb::SplitRegionResponse> {
    let context = request.context.unwrap_or_default();
    let version = context.region_epoch.unwrap_or_default().version;
    let mut response = kvrpcpb::SplitRegionResponse::default();

    let parts = {
        let mut regions = cluster.regions.write();
        let region = match regions.check(store, context.region_id, version) {
            Ok(region) => region,
            Err(error) => {
                response.region_error = Some(*error);
                return Ok(response);
            }
        };
        let bounds: Vec<_> = request
            .split_keys
            .iter()
            .map(|key| EncodedKey::encode(key).into_bytes())
            .filter(|bound| region.start < *bound && (region.end.is_empty() || *bound < region.end))
            .collect();
        regions.split(&region, &bounds)
    };

    response.regions = parts.iter().map(|part| part.meta()).collect();
    cluster.pd.region_heartbeats(parts).await?;
    Ok(response)
}
