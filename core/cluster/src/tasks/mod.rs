//! The registry of log backup tasks: the keys that `br log` writes into PD's etcd.
//!
//! [`TaskRegistry`] reads and writes them, byte for byte as BR does, so that both can manage each
//! other's tasks; [`TaskEvent`]s tell the sidecar what to load and unload. [`imports`] are what no log has.

mod follow;
mod global;
pub mod import_events;
pub mod imports;
pub mod keys;
mod registry;

use bytes::Bytes;
use pitr_format::place::is_same_place;
use pitr_format::{Class, EncodedRange, Ts};
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_proto::backup::stream_backup_task_security_config::Encryption;

pub use follow::TaskEvent;
pub use registry::TaskRegistry;

use crate::etcd::{EtcdError, MAX_TXN_OPERATIONS};

/// Ranges that a task can have: one transaction writes them and the task itself.
pub const MAX_RANGES: usize = MAX_TXN_OPERATIONS - 1;

/// A task as it stands in the registry.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// Name; the last part of its keys.
    pub name: String,
    /// Storage, start ts and the rest that BR stores.
    pub info: StreamBackupTaskInfo,
    /// Raw (not encoded) `[start, end)`; an empty end is unbounded.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// A key under `pause/` exists.
    pub paused: bool,
}

/// [`Task::is_encrypted`] for a registration.
pub fn is_encrypted(info: &StreamBackupTaskInfo) -> bool {
    let config = info.security_config.as_ref();
    match config.and_then(|config| config.encryption.as_ref()) {
        Some(Encryption::PlaintextDataKey(cipher)) => !cipher.cipher_key.is_empty(),
        Some(Encryption::MasterKeyConfig(master)) => !master.master_keys.is_empty(),
        None => false,
    }
}

impl Task {
    /// Whether only one of them can be registered: both log keys of the same range, or write into the same storage.
    pub fn excludes(&self, other: &Task) -> bool {
        let storages = self.info.storage.as_ref().zip(other.info.storage.as_ref());
        let same_storage = storages.is_some_and(|(own, other)| is_same_place(own, other));
        same_storage || self.overlaps(other)
    }

    /// Whether both tasks log keys of the same range.
    pub fn overlaps(&self, other: &Task) -> bool {
        self.logs_any_of(&other.encoded_ranges())
    }

    /// Whether it names a key. As in TiKV, an empty key or an empty list of master keys is none.
    pub fn is_encrypted(&self) -> bool {
        is_encrypted(&self.info)
    }

    /// Whether it is the same log as an earlier registration, with other credentials or keys at most: it goes on from the
    /// same checkpoint.
    pub fn continues(&self, earlier: &Task) -> bool {
        let without_storage = |task: &Task| StreamBackupTaskInfo {
            storage: None,
            security_config: None,
            ..task.info.clone()
        };
        let storages = self
            .info
            .storage
            .as_ref()
            .zip(earlier.info.storage.as_ref());
        storages.is_some_and(|(now, before)| is_same_place(now, before))
            && self.is_encrypted() == earlier.is_encrypted()
            && without_storage(self) == without_storage(earlier)
            && self.encoded_ranges() == earlier.encoded_ranges()
    }

    /// Whether it logs keys of these ranges.
    pub fn logs_any_of(&self, ranges: &[EncodedRange]) -> bool {
        let shares = |own: &EncodedRange| ranges.iter().any(|range| own.intersect(range).is_some());
        self.encoded_ranges().iter().any(shares)
    }

    /// Where the log ends; [`Ts::MAX`] for one that goes on until it is stopped.
    pub fn end_ts(&self) -> Ts {
        match self.info.end_ts {
            0 => Ts::MAX,
            end => Ts::new(end),
        }
    }

    /// The ranges as encoded keys, as regions have them, ascending.
    pub fn encoded_ranges(&self) -> Vec<EncodedRange> {
        EncodedRange::of_user_keys(&self.ranges)
    }
}

/// Failure of an operation on the registry.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TaskError {
    /// etcd failed.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// A task of that name, or with keys of the ranges asked for.
    #[error(
        "task {existing:?} is already registered with that name or with overlapping key ranges; stop it first \
         (`tikv-pitr log stop -u PD:2379 --task-name {existing}`)"
    )]
    Exists {
        /// The task that is in the way.
        existing: String,
    },
    /// Data may have come in past the change stream while the start was under way.
    #[error("an import or a restore began while the log was being started")]
    Imported,
    /// No such task, or it was stopped meanwhile.
    #[error("task {name:?} is not registered")]
    NotFound {
        /// The name asked for.
        name: String,
    },
    /// A name that cannot be part of a key.
    #[error("task name {name:?} is not usable: it must not be empty and not contain '/' or NUL")]
    BadName {
        /// The name given.
        name: String,
    },
    /// A value in the registry is not what it must be.
    #[error("the value of {key:?} in PD is damaged: {reason}")]
    Damaged {
        /// The key.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// Others changed the key all the time.
    #[error("{key:?} in PD is being changed concurrently; try again")]
    Contended {
        /// The key.
        key: String,
    },
}

impl TaskError {
    /// What the caller can do.
    pub fn class(&self) -> Class {
        match self {
            TaskError::Etcd(error) => error.class(),
            TaskError::Contended { .. } => Class::Retry,
            TaskError::Exists { .. }
            | TaskError::Imported
            | TaskError::NotFound { .. }
            | TaskError::BadName { .. }
            | TaskError::Damaged { .. } => Class::Permanent,
        }
    }
}
