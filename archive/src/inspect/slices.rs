//! Reads slices one by one and proves each before anything of it is shown. At most one slice, as
//! stored and in plaintext, is in memory.

use std::ops::ControlFlow;
use std::sync::Arc;

use pitr_format::EncodedRange;
use pitr_format::record::RecordIter;
use pitr_storage::{SharedStorage, StorageError};

use super::InspectError;
use crate::compacted::{Table, is_table};
use crate::damage::Damage;
use crate::env::Env;
use crate::fetch::{ATTEMPTS, FetchError, fetch, open_slice};
use crate::plan::{Read, Slice};

/// Largest slice that is read, stored or in plaintext.
const MAX_SLICE: u64 = 1 << 30;

/// What a table has of some keys, in the form of a slice, or what is wrong with it.
pub(super) async fn open_table(
    storage: &SharedStorage,
    env: &Env,
    slice: &Slice,
    keys: &EncodedRange,
) -> Result<Result<Vec<u8>, Damage>, InspectError> {
    let (storage, clock) = (storage.as_ref(), env.clock.as_ref());
    let read = async {
        let table = Arc::new(Table::open(storage, clock, slice, ATTEMPTS).await?);
        let mut plain = Vec::new();
        for part in table.parts(keys) {
            let bytes = table.fetch(storage, clock, &part, ATTEMPTS).await?;
            let table = table.clone();
            let read = env.unblock(move || table.plain(&part, &bytes));
            match read.await {
                Ok(read) => plain.extend(read?),
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(plain))
    };
    match read.await {
        Ok(plain) => Ok(Ok(plain?)),
        Err(FetchError::Damage(damage)) => Ok(Err(damage)),
        Err(FetchError::Storage(error)) => Err(error.into()),
    }
}

/// The plaintext of a slice after all checks, or what is wrong with it.
pub(super) async fn open(
    storage: &SharedStorage,
    env: &Env,
    slice: &Slice,
) -> Result<Result<Vec<u8>, Damage>, InspectError> {
    if is_table(&slice.object) {
        return open_table(storage, env, slice, &EncodedRange::ALL).await;
    }
    let read = match request(storage, slice).await? {
        Ok(read) => read,
        Err(damage) => return Ok(Err(damage)),
    };
    let bytes = match fetch(storage.as_ref(), env.clock.as_ref(), &read, ATTEMPTS).await {
        Ok(bytes) => bytes,
        Err(FetchError::Damage(damage)) => return Ok(Err(damage)),
        Err(FetchError::Storage(error)) => return Err(error.into()),
    };
    let slice = slice.clone();
    let check = env.unblock(move || open_slice(&read, &slice, &bytes, MAX_SLICE));
    Ok(check.await?)
}

/// The bytes to ask for; a length from outside is checked before it is believed.
async fn request(
    storage: &SharedStorage,
    slice: &Slice,
) -> Result<Result<Read, Damage>, StorageError> {
    let damage = |what: &str| Ok(Err(Damage::new(&slice.object, what)));
    let (from, mut len) = (slice.info.range_offset, slice.info.range_length);
    let whole = len == 0;
    if whole {
        // The first layout: an object is one slice and its stored length is not recorded.
        match storage.head(&slice.object).await? {
            Some(found) => len = found.size,
            None => return damage("the object is missing"),
        }
    }
    let Some(end) = from.checked_add(len) else {
        return damage("a slice ends beyond 2^64 bytes");
    };
    if len > MAX_SLICE {
        return damage("a slice is larger than 1 GiB");
    }
    Ok(Ok(Read {
        object: slice.object.clone(),
        range: (!whole).then_some(from..end),
        slices: vec![slice.clone()],
    }))
}

/// Shows the offset, key and value of every record of a proved slice, until told to stop; whether it was.
pub(super) fn each_record(
    slice: &Slice,
    plain: &[u8],
    mut show: impl FnMut(usize, &[u8], &[u8]) -> Result<ControlFlow<()>, String>,
) -> Result<ControlFlow<()>, Damage> {
    let damage = |what: String| Damage::new(&slice.object, what);
    let mut records = RecordIter::new(plain);
    loop {
        let offset = records.offset();
        let Some(record) = records.next() else {
            return Ok(ControlFlow::Continue(()));
        };
        let (key, value) = record.map_err(|error| damage(error.to_string()))?;
        if show(offset, key, value).map_err(damage)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
}
