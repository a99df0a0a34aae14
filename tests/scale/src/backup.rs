//! The backup service: one response without files for each region, or its lock.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_format::EncodedKey;
use pitr_proto::backup::error::Detail;
use pitr_proto::backup::{BackupRequest, BackupResponse, Error};
use pitr_proto::kvrpcpb::{KeyError, KeyRange};

use crate::cluster::Cluster;
use crate::wire::{self, Response};

/// Regions that a store reads within its latency, as with that many backup threads.
const THREADS: usize = 4;

pub fn backup(cluster: Arc<Cluster>, store: u64, request: BackupRequest) -> Response {
    let mut ranges = request.sub_ranges;
    if ranges.is_empty() {
        ranges.push(KeyRange {
            start_key: request.start_key,
            end_key: request.end_key,
        });
    }
    let parts: Vec<_> = ranges
        .iter()
        .flat_map(|range| parts(&cluster, store, range))
        .collect();

    let batches = stream::iter(parts).chunks(THREADS).then(move |batch| {
        let cluster = cluster.clone();
        async move {
            cluster.delay().await;
            let responses: Vec<_> = batch
                .into_iter()
                .map(|(id, part)| wire::encode(&respond(&cluster, id, part, request.end_version)))
                .collect();
            Bytes::from(responses.concat())
        }
    });
    wire::reply_stream(batches)
}

/// The parts of a range that a store leads, with the IDs of their regions.
fn parts(cluster: &Cluster, store: u64, range: &KeyRange) -> Vec<(u64, KeyRange)> {
    let regions = cluster.regions.read();
    let led = regions.led_by(store);
    let start = EncodedKey::encode(&range.start_key).into_bytes();
    let first = led
        .range(..=start.clone())
        .next_back()
        .map_or(start, |(key, _)| key.clone());

    let mut parts = Vec::new();
    for (_, region) in led.range(first..) {
        let (start_key, mut end_key) = region.user_range();
        if !range.end_key.is_empty() && start_key >= range.end_key {
            break;
        }
        if !end_key.is_empty() && end_key <= range.start_key {
            continue;
        }
        if !range.end_key.is_empty() && (end_key.is_empty() || range.end_key < end_key) {
            end_key = range.end_key.clone();
        }
        parts.push((
            region.id,
            KeyRange {
                start_key: start_key.max(range.start_key.clone()),
                end_key,
            },
        ));
    }
    parts
}

fn respond(cluster: &Cluster, region_id: u64, part: KeyRange, time: u64) -> BackupResponse {
    let lock = cluster
        .locks
        .lock()
        .get(&region_id)
        .filter(|lock| lock.lock_version <= time)
        .cloned();
    let error = lock.map(|lock| Error {
        msg: "key is locked".to_owned(),
        detail: Some(Detail::KvError(KeyError {
            locked: Some(lock),
            ..Default::default()
        })),
    });
    BackupResponse {
        error,
        start_key: part.start_key,
        end_key: part.end_key,
        ..Default::default()
    }
}
