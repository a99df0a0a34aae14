//! Makes sorted parts of the log, one at a time.
//!
//! ```text
//! sort_next
//! ├─ Unsorted::take     flushes of one store, one after the other, that no part has yet
//! ├─ Sorting::add      their records, proven against their metas, into a sorter that may use the disk
//! ├─ PartFile::add     the sorted records as slices in a temporary file, each read back
//! └─ put               the file as one object
//! ```
//!
//! What was read and what was read back have to be the same records, by digest. A process that ends on the way leaves nothing behind,
//! and two that sort the same flushes make two good parts, one of which is removed later.

use std::sync::Arc;

use futures::StreamExt;
use pitr_format::Ts;
use pitr_format::sorted_part::SortedPartName;
use pitr_storage::{Payload, Segment as PayloadSegment};

use super::pace::{Pace, Step};
use super::part_file::Sorting;
pub use super::request::{SortError, SortRequest};
use super::segment::Unsorted;
use crate::encryption::write_keys;
use crate::fetch::{ATTEMPTS, FetchError, fetch};
use crate::open::Archive;
use crate::scratch::Scratch;
use crate::slices::{Read, ReadLimits, coalesce};

/// Requests at once, where nothing is limited, and the memory that each of them needs.
const FETCHES: u64 = 8;
const FETCH_MEMORY: u64 = 64 << 20;

/// A part that was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortedReport {
    /// Its object.
    pub object: String,
    /// The store whose flushes it has.
    pub store_id: u64,
    /// Its newest flush.
    pub until: Ts,
    /// Flushes.
    pub flushes: u64,
    /// Records in it.
    pub records: u64,
    /// Their size.
    pub plain_bytes: u64,
    /// Its own size.
    pub stored_bytes: u64,
    /// Bytes of the log that were read.
    pub read_bytes: u64,
}

fn lost(error: std::io::Error) -> SortError {
    SortError::Worker(error.to_string())
}

/// Makes a part of the oldest flushes that have none; `None` if there is nothing to sort.
pub async fn sort_next(
    archive: &Archive,
    request: &SortRequest,
    unsorted: &mut Unsorted,
) -> Result<Option<SortedReport>, SortError> {
    let env = archive.env();
    let pace = Pace::new(request.limits, env.clock.clone());
    let Some(segment) = unsorted.take(archive, request, &pace).await? else {
        return Ok(None);
    };
    let temp_dir = |source| SortError::TempDir {
        path: request.temp_dir.clone(),
        source,
    };
    let scratch = Scratch::open(&request.temp_dir, env.random.as_ref()).map_err(temp_dir)?;
    let scratch = Arc::new(scratch);
    let mut sorting = Sorting::new(archive, &scratch, &segment.slices).await;
    let (storage, clock) = (archive.storage(), env.clock.as_ref());
    let is_encrypted = segment
        .slices
        .iter()
        .any(|slice| slice.info.file_encryption_info.is_some());
    let reads = coalesce(segment.slices, &ReadLimits::default())?;
    let at_once = if pace.is_free() {
        (env.budget.limit() / FETCH_MEMORY).clamp(1, FETCHES)
    } else {
        1
    };
    let mut reads = futures::stream::iter(reads)
        .map(async |read: Read| {
            let began = clock.now();
            let bytes = fetch(storage.as_ref(), clock, &read, ATTEMPTS).await?;
            Ok::<_, FetchError>((read, bytes, clock.now().saturating_sub(began)))
        })
        .buffered(at_once as usize);
    let mut read_bytes = 0;
    while let Some(fetched) = reads.next().await {
        let (read, bytes, fetching) = fetched?;
        let began = clock.now();
        let size = bytes.len() as u64;
        read_bytes += size;
        sorting = env
            .unblock(move || sorting.add(&read, &bytes))
            .await
            .map_err(lost)??;
        let took = fetching + clock.now().saturating_sub(began);
        pace.after(Step {
            took,
            bytes: size,
            requests: 1,
        })
        .await;
    }
    drop(reads);
    // After reading, which has shown that the keys are those of the log.
    let keys = write_keys(storage.as_ref(), clock, is_encrypted).await?;
    let encryption = keys.map(|keys| (keys.slices, env.random.clone()));
    // It orders what is in memory, which takes as long as many requests.
    let finishing = pace.step(env.unblock(move || sorting.finish(encryption)));
    let mut file = finishing.await.map_err(lost)??;
    while !file.is_complete() {
        let adding = pace.step(env.unblock(move || file.add()));
        file = adding.await.map_err(lost)??;
    }
    let metas = segment.metas;
    let closing = pace.step(env.unblock(move || file.close(metas)));
    let written = closing.await.map_err(lost)??;
    let name = SortedPartName {
        store_id: segment.store_id,
        after: segment.after,
        until: segment.until,
        id: env.random.uuid(),
    };
    let object = name.write();
    let stored_bytes = written.size;
    let content = Payload::new(vec![PayloadSegment::File {
        file: Arc::new(written.file),
        range: 0..stored_bytes,
    }]);
    let began = clock.now();
    storage.put(&object, content).await?;
    pace.since(began, stored_bytes, 1).await;
    Ok(Some(SortedReport {
        object,
        store_id: segment.store_id,
        until: segment.until,
        flushes: metas.count(),
        records: written.records,
        plain_bytes: written.plain_bytes,
        stored_bytes,
        read_bytes,
    }))
}
