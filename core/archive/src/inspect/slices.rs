//! Reads slices one by one and proves each before anything of it is shown. At most one slice, as
//! stored and in plaintext, is in memory.

use std::ops::ControlFlow;

use pitr_env::Env;
use pitr_format::EncodedRange;
use pitr_format::record::RecordIter;
use pitr_storage::{SharedStorage, StorageError};

use super::findings::InspectError;
use crate::compacted::is_table;
use crate::damage::Damage;
use crate::fetch::FetchError;
use crate::records::{self, ReadError};
use crate::slices::{MAX_SLICE_BYTES, Read, Slice};

/// What a table has of some keys, in the form of a slice, or what is wrong with it.
pub(super) async fn open_table(
    storage: &SharedStorage,
    env: &Env,
    slice: &Slice,
    keys: &EncodedRange,
) -> Result<Result<Vec<u8>, Damage>, InspectError> {
    let mut plain = Vec::new();
    let read = records::read_table(storage, env, slice, keys, append_to(&mut plain)).await;
    as_finding(read.map(|()| plain))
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
    let mut plain = Vec::new();
    let read = records::read(storage, env, read, append_to(&mut plain)).await;
    as_finding(read.map(|()| plain))
}

fn append_to(plain: &mut Vec<u8>) -> impl FnMut(&Slice, Vec<u8>) -> Result<(), Damage> {
    |_, part| {
        if plain.is_empty() {
            // A slice may be too large to be copied.
            *plain = part;
        } else {
            plain.extend(part);
        }
        Ok(())
    }
}

/// Damage is a finding here, and no error.
fn as_finding<T>(read: Result<T, ReadError>) -> Result<Result<T, Damage>, InspectError> {
    match read {
        Ok(read) => Ok(Ok(read)),
        Err(ReadError::Fetch(FetchError::Damage(damage))) => Ok(Err(damage)),
        Err(ReadError::Fetch(FetchError::Storage(error))) => Err(error.into()),
        Err(ReadError::Worker(error)) => Err(error.into()),
    }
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
    if len > MAX_SLICE_BYTES {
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
