//! Reads metas ahead of a plan, within half of the memory budget. The chosen slices have a quarter, whoever comes first.

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use pitr_budget::Reservation;
use pitr_storage::{ObjectVersion, StorageError};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::damage::Damage;
use crate::meta_index::reader::{FoundMeta, Metas};
use crate::open::{Archive, read_bytes};

/// What a meta takes in memory, as a multiple of its bytes: itself, and decoded.
const DECODED: u64 = 4;
/// Bytes of a permit.
const PERMIT_BYTES: u64 = 1 << 10;

/// What a meta takes of the share of metas, and of the budget.
type Memory<'a> = (Option<SemaphorePermit<'a>>, Reservation);

/// A meta, with memory for decoding it.
pub(super) struct ReadMeta<'a> {
    pub listed: ObjectVersion,
    pub bytes: Result<Result<Bytes, Damage>, StorageError>,
    _memory: Memory<'a>,
}

pub(super) struct MetaReader<'a> {
    archive: &'a Archive,
    share: Semaphore,
    permits: u32,
}

impl<'a> MetaReader<'a> {
    pub fn new(archive: &'a Archive) -> Self {
        let half = archive.env().budget.limit() / 2 / PERMIT_BYTES;
        let permits = u32::try_from(half).unwrap_or(u32::MAX).max(1);
        MetaReader {
            archive,
            share: Semaphore::new(permits as usize),
            permits,
        }
    }

    /// One read for each meta, to be run several at a time. Memory is granted in the order of the metas, so that a caller who keeps
    /// that order never waits for what a later one holds.
    pub fn reads(
        &self,
        metas: Metas,
    ) -> impl Stream<Item = Result<impl Future<Output = Result<ReadMeta<'_>, StorageError>>, StorageError>>
    {
        metas.into_stream().and_then(move |found| async move {
            let memory = self.reserve(found.listed.object.size).await;
            Ok(async move { Ok(self.read(found, memory).await) })
        })
    }

    pub async fn reserve(&self, size: u64) -> Memory<'_> {
        let budget = &self.archive.env().budget;
        let bytes = size.saturating_mul(DECODED);
        let permits = u32::try_from(bytes / PERMIT_BYTES + 1).unwrap_or(u32::MAX);
        // Nobody closes the semaphore.
        let permit = self
            .share
            .acquire_many(permits.min(self.permits))
            .await
            .ok();
        (permit, budget.reserve(bytes.min(budget.limit() / 2)).await)
    }

    async fn read<'m>(&self, found: FoundMeta, memory: Memory<'m>) -> ReadMeta<'m> {
        let FoundMeta { listed, content } = found;
        let storage = self.archive.storage().as_ref();
        let clock = self.archive.env().clock.as_ref();
        let bytes = match content {
            Some(bytes) => Ok(Ok(bytes)),
            None => read_bytes(storage, clock, &listed.object.path).await,
        };
        ReadMeta {
            listed,
            bytes,
            _memory: memory,
        }
    }
}
