//! Visits the encrypted slices of an archive: those of the log and those of its sorted parts.

use std::sync::Arc;

use pitr_archive::open::{MetaWalk, meta_paths};
use pitr_archive::plan::Slice;
use pitr_archive::sorted::parts::first_slices;
use pitr_env::SystemClock;
use pitr_format::Ts;
use pitr_format::object_name::MetaName;
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_storage::{SharedStorage, StorageError};

/// Yields one of each run of slices that have the same key.
pub(crate) struct SliceWalk {
    pending: Vec<Slice>,
    metas: MetaWalk,
}

impl SliceWalk {
    /// With `since`, only the flushes from that time on are visited.
    pub async fn new(storage: &SharedStorage, since: Option<Ts>) -> Result<Self, StorageError> {
        let mut paths = meta_paths(storage).await?;
        let mut pending = Vec::new();
        match since {
            Some(since) => {
                paths.retain(|path| !MetaName::parse(path).is_ok_and(|name| name.flush_ts < since))
            }
            None => pending = first_slices(storage.as_ref()).await?,
        }
        let metas = MetaWalk::over(storage.clone(), Arc::new(SystemClock::new()), paths);
        Ok(SliceWalk { pending, metas })
    }

    /// The object of the next slice, and how it is encrypted.
    pub async fn next(&mut self) -> Result<Option<(String, FileEncryptionInfo)>, StorageError> {
        loop {
            while let Some(slice) = self.pending.pop() {
                let Some(info) = slice.info.file_encryption_info else {
                    continue;
                };
                let next = self
                    .pending
                    .last()
                    .and_then(|next| next.info.file_encryption_info.as_ref());
                if next.is_none_or(|next| next.mode != info.mode) {
                    return Ok(Some((slice.object, info)));
                }
            }
            let Some(meta) = self.metas.next().await? else {
                return Ok(None);
            };
            self.pending = meta
                .content
                .map(|content| content.slices)
                .unwrap_or_default();
        }
    }
}
