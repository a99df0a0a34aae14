//! Finds slices of the log that are not encrypted. Only metas are read, so no key is needed.

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt};
use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::object_name::MetaName;
use pitr_storage::{SharedStorage, StorageError};

use crate::open::names::flushed_since;
use crate::open::{MetaObject, read_bytes};
use crate::slices::Slice;

const CONCURRENT_READS: usize = 4;

/// A log file with a plaintext slice. Ordered by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct PlaintextFile {
    /// The time of the slice's newest record.
    pub max_ts: Ts,
    /// The path of the file.
    pub object: String,
}

/// Returns the file of the newest plaintext slice.
pub(crate) fn newest(slices: &[Slice]) -> Option<PlaintextFile> {
    let plaintext = slices
        .iter()
        .filter(|slice| slice.info.file_encryption_info.is_none());
    let slice = plaintext.max_by_key(|slice| slice.info.max_ts)?;
    Some(PlaintextFile {
        max_ts: Ts::new(slice.info.max_ts),
        object: slice.object.clone(),
    })
}

/// Scans a growing log, and reads each meta once.
#[derive(Debug, Default)]
pub struct Scanner {
    /// The metas of the previous listing that were read.
    scanned: HashSet<String>,
}

impl Scanner {
    /// Returns the newest plaintext in the metas flushed since a time, apart from those that the previous call covered.
    pub async fn scan(
        &mut self,
        storage: &SharedStorage,
        clock: &dyn Clock,
        since: Ts,
    ) -> Result<Option<PlaintextFile>, StorageError> {
        let listed = flushed_since(storage, since)
            .await?
            .into_iter()
            .filter(|path| !is_empty(path));
        let (mut scanned, new): (HashSet<_>, _) =
            listed.partition(|path| self.scanned.contains(path));
        let mut metas = futures::stream::iter(new)
            .map(|path: String| async move {
                let bytes = read_bytes(storage.as_ref(), clock, &path).await?;
                Ok::<_, StorageError>(MetaObject::of(path, bytes))
            })
            .buffer_unordered(CONCURRENT_READS);
        let mut found = None;
        while let Some(meta) = metas.try_next().await? {
            // A damaged meta is reported as a gap elsewhere, and tried again by the next call.
            if let Ok(content) = meta.content {
                found = found.max(newest(&content.slices));
                scanned.insert(meta.path);
            }
        }
        self.scanned = scanned;
        Ok(found)
    }
}

fn is_empty(path: &str) -> bool {
    MetaName::parse(path).is_ok_and(|name| name.is_marked_empty())
}
