//! Why this process must not write, or cannot know whether it may.

use std::time::Duration;

use pitr_archive::ArchiveError;
use pitr_cluster::etcd::EtcdError;
use pitr_cluster::tasks::TaskError;
use pitr_format::backup_meta::BackupMetaError;
use pitr_format::claim::ClaimError;
use pitr_format::{Class, Ts};
use pitr_storage::StorageError;

use crate::seat::SeatError;

/// A refusal, or the failure of a question.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// Another process serves the store, or PD does not answer.
    #[error(transparent)]
    Seat(#[from] SeatError),
    /// PD's etcd failed.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The registry of tasks failed.
    #[error(transparent)]
    Task(#[from] TaskError),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// An object that describes the archive cannot be understood.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// `backupmeta` cannot be understood.
    #[error("{error}")]
    Head {
        /// Its name and the storage.
        place: String,
        /// Why.
        error: BackupMetaError,
    },
    /// A claim has no JSON form.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    /// The archive reaches further than the log of this cluster ever did.
    #[error("the archive holds a history that this cluster does not have")]
    Forked {
        /// The archive.
        uri: String,
        /// How far it reaches.
        reached: Ts,
        /// How far the log of this cluster reached.
        known: Ts,
        /// The log was stopped in order, so that another tool may have written there since.
        was_stopped: bool,
    },
    /// The archive says itself that no log continues it.
    #[error("the archive holds a history that was discarded")]
    Closed {
        /// The archive.
        uri: String,
        /// How far it reaches.
        reached: Ts,
    },
    /// PD lost history while the log ran.
    #[error(
        "PD was set back to an older copy while the log ran; the archive holds the history from before"
    )]
    SetBack {
        /// The archive.
        uri: String,
        /// How far it reaches.
        reached: Ts,
    },
    /// Another cluster has written into the archive since this one did: a copy with the same addresses, or this cluster itself
    /// before its disks were set back.
    #[error("the archive holds data that this cluster did not write, or no longer has")]
    WrittenByOthers {
        /// The archive.
        uri: String,
        /// Where it stood when they began.
        since: Ts,
    },
    /// Another cluster has the archive.
    #[error("the archive belongs to the cluster whose PD is at {}", pd.join(", "))]
    OtherPd {
        /// The archive.
        uri: String,
        /// Where that PD answers.
        pd: Vec<String>,
    },
    /// Another process of the same PD may still write into the archive.
    #[error(
        "another process may still write into the archive, for {} s unless it renews its claim",
        left.as_secs()
    )]
    MayStillWrite {
        /// The archive.
        uri: String,
        /// For how long at most, if nothing changes.
        left: Duration,
    },
    /// The archive still has the claim that was granted to this process, but the grant has expired.
    #[error("this cluster's claim on the archive was not renewed in time")]
    GrantExpired {
        /// The archive.
        uri: String,
    },
    /// Others changed the claim, or what PD remembers of it, at the same time.
    #[error("{what}")]
    Contended {
        /// The archive.
        uri: String,
        /// What was changed.
        what: &'static str,
    },
    /// The archive is that of another cluster.
    #[error("the archive belongs to cluster {found}, this cluster is {own}")]
    OtherCluster {
        /// The archive.
        uri: String,
        /// Whose it is.
        found: u64,
        /// Who asks.
        own: u64,
    },
    /// The head of the archive is missing.
    #[error("there is no `backupmeta` in the task's storage: is it mounted?")]
    NoBackupMeta {
        /// The storage.
        uri: String,
    },
    /// The task was stopped, or registered anew.
    #[error("the task was stopped or registered again in the meantime")]
    TaskReplaced,
}

impl AuthorityError {
    /// Whether the archive turned out to hold another history than the cluster: no log continues it.
    pub fn is_other_history(&self) -> bool {
        matches!(
            self,
            AuthorityError::Forked { .. }
                | AuthorityError::Closed { .. }
                | AuthorityError::SetBack { .. }
                | AuthorityError::WrittenByOthers { .. }
        )
    }

    /// Whether somebody else has the archive.
    pub fn is_held_by_others(&self) -> bool {
        matches!(
            self,
            AuthorityError::OtherPd { .. } | AuthorityError::MayStillWrite { .. }
        )
    }

    /// Whether what was read until now must not be written any more: it has to be read again, if ever.
    pub fn ends_session(&self) -> bool {
        let is_replaced = matches!(self, AuthorityError::Seat(SeatError::Taken { .. }));
        let is_unmounted = matches!(self, AuthorityError::NoBackupMeta { .. });
        is_replaced || is_unmounted || self.is_other_history()
    }

    /// What the caller can do.
    pub fn class(&self) -> Class {
        match self {
            AuthorityError::Seat(error) => error.class(),
            AuthorityError::Etcd(error) => error.class(),
            AuthorityError::Task(error) => error.class(),
            AuthorityError::Storage(error) => error.class(),
            AuthorityError::Archive(error) => error.class(),
            AuthorityError::MayStillWrite { .. }
            | AuthorityError::GrantExpired { .. }
            | AuthorityError::Contended { .. }
            | AuthorityError::TaskReplaced => Class::Retry,
            _ => Class::Permanent,
        }
    }
}
