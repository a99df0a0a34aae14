//! Bytes of the archive, and the proof that they are the right ones.
//!
//! Called by restore, verify and the service.

pub(crate) mod decrypt;

use std::fmt::Display;

use bytes::Bytes;
use pitr_env::{Clock, back_off};
use pitr_format::Class;
use pitr_format::slice::verify_slice;
use pitr_proto::backup::DataFileInfo;
use pitr_storage::{Storage, StorageError};

use self::decrypt::decrypt_slices;
use crate::damage::Damage;
pub use crate::error::FetchError;
use crate::slices::{Read, Slice};

/// Attempts of a read for which the caller has no limit of its own.
pub const ATTEMPTS: u32 = 5;

/// Reads a small object whole, up to `attempts` times.
pub async fn get(
    storage: &dyn Storage,
    clock: &dyn Clock,
    path: &str,
    attempts: u32,
) -> Result<Bytes, StorageError> {
    retry(clock, path, attempts, || storage.get(path)).await
}

/// Reads the bytes of one request, up to `attempts` times, and decrypts its encrypted slices.
pub async fn fetch(
    storage: &dyn Storage,
    clock: &dyn Clock,
    read: &Read,
    attempts: u32,
) -> Result<Bytes, FetchError> {
    let request = || match &read.range {
        Some(range) => storage.get_range(&read.object, range.clone()),
        None => storage.get(&read.object),
    };
    match retry(clock, &read.object, attempts, request).await {
        Ok(bytes) => decrypt_slices(storage, read, complete(read, bytes)?).await,
        Err(e) => Err(Damage::from_read(&read.object, e)?.into()),
    }
}

async fn retry<F: Future<Output = Result<Bytes, StorageError>>>(
    clock: &dyn Clock,
    object: &str,
    attempts: u32,
    request: impl Fn() -> F,
) -> Result<Bytes, StorageError> {
    let mut attempt = 0;
    loop {
        match request().await {
            Err(e) if e.class() == Class::Retry && attempt + 1 < attempts => {
                tracing::info!(object, attempt, error = %e, "read is repeated");
                back_off(clock, attempt).await;
                attempt += 1;
            }
            answer => return answer,
        }
    }
}

fn complete(read: &Read, bytes: Bytes) -> Result<Bytes, Damage> {
    match &read.range {
        Some(range) if bytes.len() as u64 != range.end - range.start => {
            let (got, want) = (bytes.len(), range.end - range.start);
            let what = format!("got {got} bytes instead of the {want} at {}", range.start);
            Err(Damage::new(&read.object, what))
        }
        _ => Ok(bytes),
    }
}

/// Describes damage by the object and the position of its slice.
pub fn damage_in(slice: &Slice, what: &dyn Display) -> Damage {
    let offset = slice.info.range_offset;
    let what = format!("slice at offset {offset} ({} CF): {what}", slice.cf);
    Damage::new(&slice.object, what)
}

/// The plaintext of a slice out of the bytes that [`fetch`] returned for its request, after all checks.
pub fn open_slice(
    read: &Read,
    slice: &Slice,
    bytes: &[u8],
    max_plain: u64,
) -> Result<Vec<u8>, Damage> {
    let decrypted = slice
        .info
        .file_encryption_info
        .as_ref()
        .map(|_| DataFileInfo {
            file_encryption_info: None,
            ..slice.info.clone()
        });
    let info = decrypted.as_ref().unwrap_or(&slice.info);
    let damage = |what: &dyn Display| damage_in(slice, what);
    let Some(range) = &read.range else {
        return verify_slice(info, bytes, max_plain).map_err(|e| damage(&e));
    };
    let from = (info.range_offset - range.start) as usize;
    let stored = bytes
        .get(from..from + info.range_length as usize)
        .ok_or_else(|| damage(&"the object ends inside it"))?;
    verify_slice(info, stored, max_plain).map_err(|e| damage(&e))
}
