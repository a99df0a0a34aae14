//! Small JSON objects in storages, and values in PD.
//!
//! | kind of object | missing | damaged | read by |
//! |---|---|---|---|
//! | the result of a check, which can be repeated | none | none | [`read_result`] |
//! | one on which data depend: a hold, a lock, the head of a snapshot | none | the caller decides | [`read`] |

use std::time::Duration;

use pitr_storage::{SharedStorage, StorageError, StorageErrorKind, empty_if_oversized};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::storage::if_exists;

/// An archive that is slow to write into holds no verb up.
const RESULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Only for structures of numbers and texts, which always have a JSON form.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

/// `None` if the object is missing; the inner error if it is damaged.
pub async fn read<T: DeserializeOwned>(
    storage: &SharedStorage,
    path: &str,
) -> Result<Option<serde_json::Result<T>>, StorageError> {
    let text = if_exists(empty_if_oversized(storage.get(path).await))?;
    Ok(text.map(|text| serde_json::from_slice(&text)))
}

/// `None` if there is no result, or none that can be read here. Fails if the archive does not answer: a known loss must not be
/// overlooked then, nor overwritten.
pub async fn read_result<T: DeserializeOwned>(
    archive: &SharedStorage,
    path: &str,
) -> Result<Option<T>, StorageError> {
    match read(archive, path).await {
        Ok(found) => Ok(found.and_then(Result::ok)),
        Err(error) if error.kind == StorageErrorKind::Transient => Err(error),
        Err(_) => Ok(None),
    }
}

/// Writes the result of a check, where the caller may write. Returns whether it was written.
pub async fn write_result(archive: &SharedStorage, path: &str, result: &impl Serialize) -> bool {
    let written = timeout(RESULT_TIMEOUT, archive.put(path, encode(result).into())).await;
    let is_written = matches!(written, Ok(Ok(())));
    if !is_written {
        tracing::info!("cannot write the result to the archive: {written:?}");
    }
    is_written
}
