//! Reads the records of slices, whatever kind of object has them: a log file, a sorted part or a table of a compaction.
//!
//! For readers that look at a few slices. A restore has a loader of its own, which overlaps requests within a memory budget.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use pitr_env::Env;
use pitr_format::EncodedRange;
use pitr_storage::SharedStorage;

use crate::compacted::{Table, is_table};
use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, FetchError, fetch, open_slice};
pub use crate::slices::MAX_SLICE_BYTES;
use crate::slices::{Read, Slice};
use crate::sorted::recover::{is_sorted, recover};

/// Why records could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The archive is damaged, or the storage failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The check of a slice ended early.
    #[error(transparent)]
    Worker(#[from] io::Error),
}

impl From<Damage> for ReadError {
    fn from(damage: Damage) -> Self {
        ReadError::Fetch(damage.into())
    }
}

/// Passes the plaintext of each slice of a request to `visit`, after all checks. That of a table comes in several parts. Damaged
/// slices of a sorted part are recovered from the log.
pub async fn read(
    storage: &SharedStorage,
    env: &Env,
    request: Read,
    mut visit: impl FnMut(&Slice, Vec<u8>) -> Result<(), Damage>,
) -> Result<(), ReadError> {
    if is_table(&request.object) {
        for slice in &request.slices {
            read_table(storage, env, slice, &EncodedRange::ALL, &mut visit).await?;
        }
        return Ok(());
    }
    let is_recoverable = is_sorted(&request.object);
    let bytes = match fetch(storage.as_ref(), env.clock.as_ref(), &request, ATTEMPTS).await {
        // Then each slice fails its check, and is recovered.
        Err(FetchError::Damage(_)) if is_recoverable => Bytes::new(),
        fetched => fetched?,
    };
    let (request, mut damaged) = (Arc::new(request), Vec::new());
    for (index, slice) in request.slices.iter().enumerate() {
        let (request, bytes) = (request.clone(), bytes.clone());
        let open = move || open_slice(&request, &request.slices[index], &bytes, MAX_SLICE_BYTES);
        match env.unblock(open).await? {
            Err(_) if is_recoverable => damaged.push(slice.clone()),
            opened => visit(slice, opened?)?,
        }
    }
    let recovered = recover(storage, env, &damaged).await?;
    for (slice, plain) in damaged.iter().zip(recovered) {
        visit(slice, plain)?;
    }
    Ok(())
}

/// [`read`] for those parts of a table that may have some encoded keys.
pub async fn read_table(
    storage: &SharedStorage,
    env: &Env,
    slice: &Slice,
    keys: &EncodedRange,
    mut visit: impl FnMut(&Slice, Vec<u8>) -> Result<(), Damage>,
) -> Result<(), ReadError> {
    let (storage, clock) = (storage.as_ref(), env.clock.as_ref());
    let table = Arc::new(Table::open(storage, clock, slice, ATTEMPTS).await?);
    for part in table.parts(keys) {
        let bytes = table.fetch(storage, clock, &part, ATTEMPTS).await?;
        let table = table.clone();
        let plain = env.unblock(move || table.plain(&part, &bytes)).await??;
        visit(slice, plain)?;
    }
    Ok(())
}
