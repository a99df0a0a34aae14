//! Sends the newest versions of a partition to a target that takes them without SST files.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, try_join};
use pitr_env::back_off_as_asked;
use pitr_format::Class;
use pitr_format::key_version::KeyVersion;
use tokio::sync::mpsc;

use super::context::Context;
use super::partition_read::Visited;
use crate::cut_error::CutError;
use crate::join::SortedRecords;
use crate::reader::PartitionVisitor;
use crate::regions::RegionTable;
use crate::restore::error::RestoreError;
use crate::target::{Target, TargetRegion, VersionInput};

/// A chunk becomes one Raft entry. A larger version is sent alone.
const MAX_CHUNK_BYTES: usize = 512 << 10;
/// The chunks of one partition that the target takes at a time.
const CONCURRENT_CHUNKS: usize = 8;

/// Consecutive keys of one region.
struct Chunk {
    region: TargetRegion,
    versions: Vec<KeyVersion>,
    bytes: usize,
}

/// Returns when the target has taken the versions of all keys in `records`.
pub(super) fn send_versions<'a>(
    context: &'a Context<'a>,
    target: &'a dyn Target,
    input: VersionInput,
    records: Arc<SortedRecords>,
    regions: RegionTable,
) -> BoxFuture<'a, Result<Visited, RestoreError>> {
    Box::pin(async move {
        let (sender, chunks) = mpsc::channel(1);
        let reading = context.visit(records, chunker(regions, input.max_keys, sender));
        let (visited, ()) = try_join!(reading, send_all(context, target, chunks))?;
        Ok(visited)
    })
}

async fn send_all(
    context: &Context<'_>,
    target: &dyn Target,
    mut chunks: mpsc::Receiver<Chunk>,
) -> Result<(), RestoreError> {
    let mut sending = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(chunk) = chunks.recv(), if sending.len() < CONCURRENT_CHUNKS => {
                sending.push(send(context, target, chunk));
            }
            Some(sent) = sending.next() => sent?,
            else => return Ok(()),
        }
    }
}

fn chunker(regions: RegionTable, max_keys: usize, sender: mpsc::Sender<Chunk>) -> PartitionVisitor {
    Arc::new(move |reader| {
        let send = |chunk| sender.blocking_send(chunk).or(Err("the restore has ended"));
        let mut open: Option<Chunk> = None;
        while let Some(version) = reader.next_version() {
            let size = version.key.len() + version.value.map_or(0, <[u8]>::len);
            let is_complete = |chunk: &mut Chunk| {
                chunk.versions.len() == max_keys
                    || chunk.bytes + size > MAX_CHUNK_BYTES
                    || !chunk.region.range.contains(version.encoded_key)
            };
            if let Some(chunk) = open.take_if(is_complete) {
                send(chunk)?;
            }
            let chunk = match &mut open {
                Some(chunk) => chunk,
                None => open.insert(Chunk::starting_at(version.encoded_key, &regions)?),
            };
            chunk.bytes += size;
            chunk.versions.push(KeyVersion {
                key: Bytes::copy_from_slice(version.key),
                value: version.value.map(Bytes::copy_from_slice),
                start_ts: version.start_ts,
                commit_ts: version.commit_ts,
            });
        }
        Ok(open.map_or(Ok(()), send)?)
    })
}

impl Chunk {
    fn starting_at(encoded_key: &[u8], regions: &RegionTable) -> Result<Self, CutError> {
        let region = regions
            .find(encoded_key)
            .ok_or_else(|| CutError::NoRegion {
                key: hex::encode_upper(encoded_key),
            })?;
        Ok(Chunk {
            region: region.clone(),
            versions: Vec::new(),
            bytes: 0,
        })
    }
}

/// Unlike files, versions stay valid when regions change, so a chunk is repeated as it is.
async fn send(
    context: &Context<'_>,
    target: &dyn Target,
    chunk: Chunk,
) -> Result<(), RestoreError> {
    let options = context.options;
    context.progress.touch_target();
    let mut attempt = 0;
    while let Err(error) = target.take_versions(&chunk.region, &chunk.versions).await {
        attempt += 1;
        if attempt >= options.attempts || error.class() == Class::Permanent {
            return Err(error.into());
        }
        tracing::debug!(target: "restore_retries", attempt, %error, "retrying a write");
        back_off_as_asked(options.env.clock.as_ref(), attempt, error.wait).await;
    }
    Ok(())
}
