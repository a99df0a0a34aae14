//! TiKV's own log backup, for one task. An imitated sidecar reports its progress in the same way, and writes metas without log files.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, Bytes};
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange, EarlierMetas};
use pitr_format::meta::{build_group, build_metadata};
use pitr_format::object_name::{MetaName, checkpoint_path, log_path};
use pitr_format::slice::{SliceBuilder, SliceId, classify};
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, EncodedKey, EncodedRange, OpKind, RecordBatch, Ts, r_keys};
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::logbackup as pb;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::Result;
use crate::cluster::{Cluster, VALUE};
use crate::regions::Region;
use crate::store::{Store, unix_seconds};
use crate::wire::{self, Response};

/// As in TiKV.
const EVENTS_PER_MESSAGE: usize = 1024;

#[derive(Clone)]
pub struct Task {
    pub name: String,
    pub start_ts: u64,
    /// The global checkpoint.
    pub checkpoint: u64,
    prefix: String,
}

#[derive(Default)]
pub struct State {
    pub flushes: u64,
    pub files: u64,
    pub bytes: u64,
    /// The time of the last flush, and the regions that the store led then, in key order.
    checkpoint: u64,
    flushed: Vec<Arc<Region>>,
    /// The content of its `.ts` object.
    published: u64,
    subscribers: Vec<mpsc::Sender<Bytes>>,
    /// The start of the task for which an imitated sidecar has written metas, and these metas.
    chain: (u64, Vec<EarlierMetas>),
}

impl State {
    /// Drops a subscriber that does not keep up, as TiKV does.
    fn notify(&self, subscriber: &mpsc::Sender<Bytes>) -> bool {
        self.flushed.chunks(EVENTS_PER_MESSAGE).all(|regions| {
            let event = |region: &Arc<Region>| pb::FlushEvent {
                start_key: region.start.clone(),
                end_key: region.end.clone(),
                checkpoint: self.checkpoint,
            };
            let events = regions.iter().map(event).collect();
            subscriber
                .try_send(wire::encode(&pb::SubscribeFlushEventResponse { events }))
                .is_ok()
        })
    }
}

pub async fn follow_task(cluster: Arc<Cluster>) {
    loop {
        match read_task(&cluster).await {
            Ok(task) => *cluster.task.lock() = task,
            Err(error) => eprintln!("cannot read the task: {error}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn read_task(cluster: &Cluster) -> Result<Option<Task>> {
    let Some(found) = cluster.pd.list("/tidb/br-stream/info/").await?.pop() else {
        return Ok(None);
    };
    let info = StreamBackupTaskInfo::decode(found.value)?;
    let Some(Backend::S3(storage)) = info.storage.and_then(|storage| storage.backend) else {
        return Err("its storage is not S3".into());
    };
    let checkpoint = cluster
        .pd
        .get(&format!(
            "/tidb/br-stream/checkpoint/{}/central_global",
            info.name
        ))
        .await?;
    Ok(Some(Task {
        name: info.name,
        start_ts: info.start_ts,
        checkpoint: checkpoint.map_or(info.start_ts, |mut value| value.get_u64()),
        prefix: storage.prefix,
    }))
}

/// The task that a store logs, or its imitated sidecar.
fn task_of(cluster: &Cluster, store: &Store) -> Option<Task> {
    cluster
        .task
        .lock()
        .clone()
        .filter(|_| store.id > cluster.real_sidecars.load(Relaxed))
}

pub async fn flush_regularly(cluster: Arc<Cluster>, store: Arc<Store>) {
    let interval = Duration::from_secs(cluster.config.flush_seconds);
    // Real stores do not flush at the same time either.
    sleep(interval.mul_f64(store.id as f64 / cluster.stores.len() as f64)).await;
    loop {
        if let Err(error) = flush(&cluster, &store).await {
            eprintln!("store {} cannot flush: {error}", store.id);
        }
        sleep(interval).await;
    }
}

async fn flush(cluster: &Cluster, store: &Store) -> Result<Option<Task>> {
    let Some(task) = task_of(cluster, store) else {
        return Ok(None);
    };
    let now = cluster.pd.tso().await?;

    let is_published = {
        let log = &mut store.state.lock().log;
        if now > log.checkpoint {
            log.flushed = cluster
                .regions
                .read()
                .led_by(store.id)
                .values()
                .cloned()
                .collect();
            if cluster.real_sidecars.load(Relaxed) == 0 {
                write_files(cluster, store.id, &task, log, Ts::new(now))?;
            } else {
                write_sidecar_meta(cluster, store.id, &task, log, Ts::new(now));
            }
            log.flushes += 1;
            log.checkpoint = now;

            let mut subscribers = std::mem::take(&mut log.subscribers);
            subscribers.retain(|subscriber| log.notify(subscriber));
            log.subscribers = subscribers;
        }
        std::mem::replace(&mut log.published, task.checkpoint) == task.checkpoint
    };

    if !is_published {
        let path = format!("{}/{}", task.prefix, checkpoint_path(store.id));
        cluster
            .bucket
            .put(path, task.checkpoint.to_le_bytes().to_vec().into());
        let key = format!(
            "/tidb/br-stream/storage-checkpoint/{}/{}",
            task.name, store.id
        );
        cluster
            .pd
            .put(key, task.checkpoint.to_be_bytes().to_vec().into(), 0)
            .await?;
    }
    Ok(Some(task))
}

/// Writes a log file with a slice of one record for each written region, and its meta.
fn write_files(cluster: &Cluster, store: u64, task: &Task, log: &mut State, now: Ts) -> Result<()> {
    let write = WriteRecord::put(Ts::new(now.get() - 1), Some(VALUE.clone())).to_bytes();
    let mut data = Vec::new();
    let mut infos = Vec::new();
    for region in cluster.written_regions(store, unix_seconds()) {
        let key = region.key();
        let (table_id, is_meta) = classify(&key);
        let mut slice = SliceBuilder::new(SliceId {
            table_id,
            region_id: region.id,
            cf: Cf::Write,
            op: OpKind::Put,
            is_meta,
        });
        let mut batch = RecordBatch::default();
        batch.push(
            Cf::Write,
            OpKind::Put,
            EncodedKey::encode(&key).at(now).as_bytes(),
            &write,
        )?;
        batch.iter().try_for_each(|record| slice.append(record))?;
        slice.note_resolved(Ts::new(log.checkpoint.max(task.start_ts)));

        let sealed = slice.seal()?;
        data.extend_from_slice(&sealed.stored);
        infos.push(sealed.info);
    }
    if infos.is_empty() {
        return Ok(());
    }

    log.files += 1;
    log.bytes += data.len() as u64;
    let path = log_path(store, now, now, uuid::Uuid::new_v4(), false);
    cluster
        .bucket
        .put(format!("{}/{path}", task.prefix), data.into());

    let metadata = build_metadata(store, Ts::ZERO, vec![build_group(path, infos)]);
    let name = MetaName::of_flush(now, &metadata).write();
    cluster.bucket.put(
        format!("{}/{name}", task.prefix),
        metadata.encode_to_vec().into(),
    );
    Ok(())
}

/// Writes the meta of an idle sidecar. Without it, `serve` would find a gap for the regions of the store, and take a snapshot.
fn write_sidecar_meta(cluster: &Cluster, store: u64, task: &Task, log: &mut State, now: Ts) {
    if log.chain.0 != task.start_ts {
        log.chain = (task.start_ts, Vec::new());
    }
    let earlier = &mut log.chain.1;
    let link = ChainLink {
        writer: r_keys::writer_id(store),
        number: 1 + earlier.iter().map(|metas| metas.count).sum::<u64>(),
    };
    let covered = log.flushed.iter().map(|region| CoveredRange {
        range: EncodedRange::new(region.start.clone(), region.end.clone()),
        from: Ts::new(task.start_ts),
        to: now,
    });
    let note = ChainNote {
        earlier: earlier.clone(),
        covered: covered.collect(),
        ..ChainNote::default()
    };
    EarlierMetas::push(earlier, EarlierMetas::one(now, Ts::ZERO));

    let metadata = build_metadata(store, Ts::new(task.checkpoint), Vec::new());
    let name = link.add_to(&MetaName::of_flush(now, &metadata).write());
    cluster.bucket.put(
        format!("{}/{name}", task.prefix),
        note.append_to(&metadata.encode_to_vec(), ""),
    );
}

pub async fn flush_now(
    cluster: &Cluster,
    store: &Store,
    _: pb::FlushNowRequest,
) -> Result<pb::FlushNowResponse> {
    let result = flush(cluster, store).await?.map(|task| pb::FlushResult {
        task_name: task.name,
        success: true,
        error_message: String::new(),
    });
    Ok(pb::FlushNowResponse {
        results: result.into_iter().collect(),
    })
}

pub fn subscribe(cluster: &Cluster, store: &Store, _: pb::SubscribeFlushEventRequest) -> Response {
    if store.id <= cluster.real_sidecars.load(Relaxed) {
        return wire::unimplemented();
    }
    let (subscriber, messages) = mpsc::channel(1024);
    let log = &mut store.state.lock().log;
    if log.notify(&subscriber) {
        log.subscribers.push(subscriber);
    }
    wire::reply_channel(messages)
}

pub fn checkpoints(
    cluster: &Cluster,
    store: &Store,
    request: pb::GetLastFlushTsOfRegionRequest,
) -> pb::GetLastFlushTsOfRegionResponse {
    let log = &store.state.lock().log;
    let regions = cluster.regions.read();
    let is_flushed = |region: &Region| {
        log.flushed
            .binary_search_by(|other| other.start.cmp(&region.start))
            .is_ok()
    };

    let answer = |identity: pb::RegionIdentity| {
        let (err, checkpoint) = match regions.check(store.id, identity.id, identity.epoch_version) {
            Ok(region) if is_flushed(&region) => (None, log.checkpoint),
            Ok(_) => (
                Some(pitr_proto::errorpb::Error {
                    not_leader: Some(Default::default()),
                    ..Default::default()
                }),
                0,
            ),
            Err(error) => (Some(*error), 0),
        };
        pb::RegionCheckpoint {
            err,
            region: Some(identity),
            checkpoint,
        }
    };
    pb::GetLastFlushTsOfRegionResponse {
        checkpoints: request.regions.into_iter().map(answer).collect(),
    }
}
