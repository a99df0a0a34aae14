//! The keys of an encrypted archive. They travel with its [`Storage`](crate::Storage), so every reader and writer that has the archive
//! has them too.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_format::cipher::{DataKey, SliceCipher};
use pitr_proto::encryptionpb::FileEncryptionInfo;

use crate::Result;

/// Keys shared between tasks and threads.
pub type SharedKeys = Arc<dyn ArchiveKeys>;

/// What encrypts new objects of an archive.
#[derive(Clone, Debug)]
pub struct WriteKeys {
    /// For the files of snapshots.
    pub snapshots: DataKey,
    /// For the slices of the log and of sorted parts.
    pub slices: SliceCipher,
}

/// Provides the data keys of one archive.
#[async_trait]
pub trait ArchiveKeys: Send + Sync {
    /// The key of a slice in `object`.
    async fn of_slice(&self, object: &str, info: &FileEncryptionInfo) -> Result<DataKey>;

    /// The key with this [ID](DataKey::id), for the snapshot whose list is `object`.
    async fn of_snapshot(&self, object: &str, key_id: &str) -> Result<DataKey>;

    /// The keys for new objects. An archive that is not encrypted yet is from then on.
    async fn for_writing(&self) -> Result<WriteKeys>;

    /// Whether the task of the archive asks for encryption, even if nothing in the archive is encrypted yet.
    fn is_required(&self) -> bool;
}
