//! The source and the target of a restore. The stores keep the rows of the files that they ingest, and return them to scans.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use pitr_format::key::{DATA_PREFIX, decode_prefix, prefix_end};
use pitr_format::table::TableIndex;
use pitr_format::table::block::for_each_value;
use pitr_format::write_cf::WriteRecord;
use pitr_proto::import_sstpb::upload_request::Chunk;
use pitr_proto::{etcdserverpb as etcd, import_sstpb as pb, kvrpcpb, pdpb};
use serde_json::{Value, json};

use crate::cluster::{Cluster, VALUE};
use crate::regions::{Region, Regions};
use crate::wire::{self, Body, Messages, Request, Response};
use crate::{Error, Result, kv};

const PLAN: &str = "/tikv-pitr/v1/resumable/plan";
const TAKEN: &str = "/tikv-pitr/v1/resumable/taken/";
/// A restore creates this key before its first ingest.
const BEGUN: &str = "/tikv-pitr/v1/restored/cluster";

#[derive(Default)]
pub struct State {
    /// The next flush of any store logs a row for each of these regions.
    unlogged: Mutex<Option<Vec<Arc<Region>>>>,
    /// By their UUID and their store.
    uploads: Mutex<HashMap<(Bytes, u64), Vec<u8>>>,
    rows: Mutex<BTreeMap<Bytes, Bytes>>,
}

impl State {
    /// The regions exist only in the log, which has a slice for each.
    pub fn log_rows(&self, count: u64) {
        *self.unlogged.lock() = Some(regions_of_rows(count));
    }

    pub fn take_unlogged(&self) -> Option<Vec<Arc<Region>>> {
        self.unlogged.lock().take()
    }

    /// Whether the stores have exactly the rows of [`State::log_rows`].
    fn has_rows(&self, count: u64) -> bool {
        let expected: BTreeMap<Bytes, Bytes> = regions_of_rows(count)
            .iter()
            .map(|region| (region.key(), VALUE.clone()))
            .collect();
        *self.rows.lock() == expected
    }
}

fn regions_of_rows(count: u64) -> Vec<Arc<Region>> {
    Regions::new(3, count).all().cloned().collect()
}

/// Answers `ScatterRegion` and `GetOperator` instead of PD, whose operators the stores would ignore. A split has placed the regions.
pub async fn schedule(method: &str, request: Request) -> Result<Response> {
    request.into_body().collect().await?;
    if method == "GetOperator" {
        return Ok(wire::reply(&pdpb::GetOperatorResponse::default()));
    }
    Ok(wire::reply(&pdpb::ScatterRegionResponse {
        finished_percentage: 100,
        ..Default::default()
    }))
}

pub fn switch_mode(_: pb::SwitchModeRequest) -> Response {
    wire::reply(&pb::SwitchModeResponse::default())
}

pub async fn upload(cluster: &Cluster, store: u64, body: Body) -> Result<Response> {
    let mut messages = Messages::new(body);
    let (mut uuid, mut file) = (Bytes::new(), Vec::new());
    while let Some(message) = messages.next::<pb::UploadRequest>().await? {
        match message.chunk {
            Some(Chunk::Meta(meta)) => uuid = meta.uuid,
            Some(Chunk::Data(data)) => file.extend_from_slice(&data),
            None => {}
        }
    }

    cluster.restore.uploads.lock().insert((uuid, store), file);
    Ok(wire::reply(&pb::UploadResponse::default()))
}

pub fn ingest(cluster: &Cluster, store: u64, request: pb::MultiIngestRequest) -> Response {
    let context = request.context.unwrap_or_default();
    let version = context.region_epoch.unwrap_or_default().version;
    let checked = cluster
        .regions
        .read()
        .check(store, context.region_id, version);
    let region = match checked {
        Ok(region) => region,
        Err(error) => {
            return wire::reply(&pb::IngestResponse {
                error: Some(*error),
            });
        }
    };

    for sst in &request.ssts {
        if let Err(error) = ingest_file(&cluster.restore, &region, &sst.uuid) {
            eprintln!("region {} cannot ingest a file: {error}", region.id);
            // A restore would repeat the call for 20 minutes after most other errors.
            return wire::unimplemented();
        }
    }
    wire::reply(&pb::IngestResponse::default())
}

fn ingest_file(state: &State, region: &Region, uuid: &Bytes) -> Result<()> {
    let [first, second, third] = region
        .stores
        .map(|store| state.uploads.lock().remove(&(uuid.clone(), store)));
    if first != second || first != third {
        return Err("its peers have different files".into());
    }

    let (start, end) = region.user_range();
    for (key, value) in read_rows(&first.ok_or("the file was not uploaded")?)? {
        if key < start || (!end.is_empty() && key >= end) {
            return Err("a key is outside of the region".into());
        }
        state.rows.lock().insert(key, value);
    }
    Ok(())
}

/// Reads a file of write records with short values.
fn read_rows(file: &[u8]) -> Result<Vec<(Bytes, Bytes)>> {
    let begin = TableIndex::begin(file, file.len() as u64)?;
    let index = TableIndex::decode(&file[begin as usize..], begin)?;

    let mut rows = Vec::new();
    for block in &index.blocks {
        let stored = &file[block.handle.offset as usize..];
        let plain = index.checksum.open(stored, block.handle)?;
        for_each_value::<Error>(&plain, |data_key, value| {
            let versioned = data_key.strip_prefix(&[DATA_PREFIX]);
            let (key, _) = decode_prefix(versioned.ok_or("a key is no data key")?)?;
            let record = WriteRecord::parse(&Bytes::copy_from_slice(value))?;
            let short_value = record.short_value.ok_or("a record has no value")?;
            rows.push((Bytes::from(key), short_value));
            Ok(())
        })?;
    }
    Ok(rows)
}

/// [`kv::scan`] with the ingested rows.
pub fn scan(cluster: &Cluster, store: u64, request: kvrpcpb::ScanRequest) -> kvrpcpb::ScanResponse {
    let (start, end) = (request.start_key.clone(), request.end_key.clone());
    let limit = request.limit as usize;
    let mut response = kv::scan(cluster, store, request);
    if response.region_error.is_some() {
        return response;
    }

    let rows = cluster.restore.rows.lock();
    for (key, value) in rows.range(start..).take(limit) {
        if !end.is_empty() && *key >= end {
            break;
        }
        response.pairs.push(kvrpcpb::KvPair {
            key: key.clone(),
            value: value.clone(),
            ..Default::default()
        });
    }
    response
}

/// What the stores and etcd show of a finished restore of so many rows.
pub async fn outcome(cluster: &Cluster, rows: u64) -> Result<Value> {
    let plan = cluster.pd.get(PLAN).await?.unwrap_or_default();
    let plan: Value = serde_json::from_slice(&plan).unwrap_or_default();
    let begun = cluster.pd.list(BEGUN).await?.pop().unwrap_or_default();

    let request = etcd::RangeRequest {
        key: TAKEN.into(),
        range_end: prefix_end(TAKEN.as_bytes()).unwrap_or_default().into(),
        revision: begun.create_revision,
        ..Default::default()
    };
    let taken: etcd::RangeResponse = cluster.pd.call("etcdserverpb.KV/Range", &request).await?;

    Ok(json!({
        "has_all_rows": cluster.restore.has_rows(rows),
        "partitions": plan["partitions"],
        "partitions_at_once": taken.kvs.len(),
    }))
}
