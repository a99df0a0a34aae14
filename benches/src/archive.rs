//! An archive of the corpus, written by the observer as a daemon would.

use bytes::Bytes;
use pitr_archive::plan::{Plan, Slice, Window, plan};
use pitr_format::backup_meta::{self, LogBackupMeta, SCHEMA_VERSION};
use pitr_format::{EncodedRange, Ts, object_name};
use pitr_observer::SourceEvent;
use pitr_restore_worker::{Archive, Env};
use pitr_storage::SharedStorage;

use crate::Result;
use crate::capture::{Capture, END, send, send_all};
use crate::check::expect_count;
use crate::rows::{REGIONS, region};

/// Writes `events` of the regions 1 to [`REGIONS`], slices closed at `slice_limit`.
pub async fn write(
    storage: SharedStorage,
    slice_limit: u64,
    events: Vec<SourceEvent>,
) -> Result<()> {
    write_in(storage, slice_limit, events, 1).await
}

/// The same in several flushes.
pub async fn write_in(
    storage: SharedStorage,
    slice_limit: u64,
    events: Vec<SourceEvent>,
    flushes: usize,
) -> Result<()> {
    let meta = backup_meta::encode(&LogBackupMeta {
        cluster_id: 1,
        cluster_version: String::new(),
        start_ts: Ts::new(1),
        backup_schema_version: SCHEMA_VERSION,
    });
    storage.put(object_name::BACKUP_META, meta.into()).await?;
    let mut capture = Capture::start(storage.clone(), REGIONS, slice_limit).await?;
    // Readers refuse a log that has no progress for some keys, so two empty regions cover the rest.
    let (mut before, mut after) = (region(REGIONS + 2), region(REGIONS + 1));
    before.range = EncodedRange::new(Bytes::new(), region(1).range.start);
    after.range.end = Bytes::new();
    for region in [before, after] {
        let sub = region.id;
        let started = SourceEvent::Started {
            sub,
            region,
            checkpoint_ts: Ts::new(1),
        };
        send(capture.observer(), started).await?;
        send(capture.observer(), SourceEvent::Resolved { sub, ts: END }).await?;
    }
    let (total, mut events) = (events.len(), events.into_iter());
    for flush in 0..flushes {
        let count = total * (flush + 1) / flushes - total * flush / flushes;
        send_all(capture.observer(), events.by_ref().take(count)).await?;
        capture.flush_at(Ts::new(flush as u64 + 2)).await?;
    }
    let metas = storage.list(object_name::META_DIR).await?.len();
    expect_count("metas written", metas as u64, flushes as u64)?;
    let checkpoint = Bytes::copy_from_slice(&END.get().to_le_bytes());
    let path = object_name::checkpoint_path(1);
    Ok(storage.put(&path, checkpoint.into()).await?)
}

/// What a restore of everything reads.
pub async fn plan_all(storage: SharedStorage) -> Result<(Plan, Archive)> {
    let archive = Archive::open(storage, Env::default()).await?;
    let window = Window {
        start: None,
        restored: END,
        ranges: Vec::new(),
        log_only: true,
    };
    Ok((plan(&archive, &window).await?, archive))
}

/// Every slice of every meta.
pub async fn slices(storage: SharedStorage) -> Result<Vec<Slice>> {
    let mut walk = Archive::open(storage, Env::default()).await?.walk().await?;
    let mut slices = Vec::new();
    while let Some(meta) = walk.next().await? {
        slices.extend(meta.content?.slices);
    }
    Ok(slices)
}
