//! The reasons for which a state cannot be opened.

use std::error::Error;

use pitr_archive::fetch::FetchError;
use pitr_archive::snapshots::folders::list_path;
use pitr_archive::snapshots::{FEWER_KEYS, ListError, Snapshot};
use pitr_archive::verdict::Gap;
use pitr_archive::{Archive, ArchiveError, Damage, PlanError};
use pitr_format::Ts;
use pitr_storage::StorageError;

use crate::state::State;

/// Why a state cannot be opened. The variants have the details that a command needs for its advice.
pub enum OpenError {
    /// The log cannot be planned.
    Plan(PlanError),
    /// The metadata of the archive cannot be read.
    Archive(ArchiveError),
    /// The head of a snapshot cannot be read.
    Head(FetchError),
    /// The log does not cover the requested keys.
    NotLogged,
    /// The latest time is unknown, because the newest checkpoint or snapshot is lost.
    LostEnd {
        /// The loss.
        gap: Box<Gap>,
        /// The last time that the archive still reaches.
        last: Option<Ts>,
    },
    /// The time is between the end of the log and a later snapshot.
    AfterLog {
        /// The requested time.
        time: Ts,
        /// The time of that snapshot.
        snapshot: Ts,
    },
    /// The log began with data in the cluster, which only a later snapshot has.
    BeforeFirstSnapshot {
        /// The requested time.
        time: Ts,
        /// The time of that snapshot.
        first: Ts,
    },
    /// The log has only changes, and this snapshot, the newest before the time, is damaged.
    NoUsableSnapshot(Box<Snapshot>),
    /// The file list of the chosen snapshot cannot be read.
    UnreadableSnapshot(Box<Snapshot>, ListError),
    /// The requested long-term state no longer exists.
    ExpiredState,
    /// The snapshot and the log are of different clusters.
    OtherCluster {
        /// The storage of the snapshot.
        uri: String,
        /// The cluster of the snapshot.
        of_snapshot: u64,
        /// The cluster of the log.
        of_log: u64,
    },
    /// The snapshot lacks some of the requested keys.
    FewerKeys {
        /// The storage of the snapshot.
        uri: String,
        /// Its folder there.
        folder: String,
    },
    /// Because of this gap, the verdict on the state is worse than the request tolerates.
    Refused(Box<Gap>, Box<State>),
    /// A hook has failed.
    Hook(Box<dyn Error + Send + Sync>),
}

impl OpenError {
    /// Converts it into the error that embedders get.
    pub fn into_plan_error(self, archive: &Archive) -> PlanError {
        let info = &archive.info;
        let outside = |asked| PlanError::OutsideWindow {
            what: "restored-ts",
            asked,
            min: info.log_min(),
            max: info.log_max.unwrap_or_default(),
        };
        let unsupported = |what| PlanError::Unsupported {
            object: info.uri.clone(),
            what,
        };
        match self {
            OpenError::Plan(error) => error,
            OpenError::Archive(error) => error.into(),
            OpenError::Head(FetchError::Damage(damage)) => damage.into(),
            OpenError::Head(FetchError::Storage(error))
            | OpenError::UnreadableSnapshot(_, ListError::Storage(error)) => error.into(),
            OpenError::UnreadableSnapshot(snapshot, error) => {
                Damage::new(list_path(&snapshot.folder), error).into()
            }
            OpenError::NotLogged => unsupported("the log does not cover the requested keys"),
            OpenError::LostEnd { .. } => PlanError::NoCheckpoint {
                uri: info.uri.clone(),
            },
            OpenError::AfterLog { time, .. } => outside(time),
            OpenError::BeforeFirstSnapshot { time, .. } if time < info.log_min() => outside(time),
            OpenError::BeforeFirstSnapshot { .. } => PlanError::NotProvenEmpty {
                start: info.log_min(),
            },
            OpenError::NoUsableSnapshot(snapshot) => {
                Damage::new(&snapshot.folder, snapshot.damage().unwrap_or_default()).into()
            }
            OpenError::ExpiredState => unsupported("the long-term state has expired"),
            OpenError::OtherCluster { .. } => {
                unsupported("the snapshot and the log belong to different clusters")
            }
            OpenError::FewerKeys { folder, .. } => Damage::new(folder, FEWER_KEYS).into(),
            OpenError::Refused(gap, _) => PlanError::of_gap(&info.uri, *gap),
            OpenError::Hook(error) => Damage::new(&info.uri, error).into(),
        }
    }
}

impl From<PlanError> for OpenError {
    fn from(error: PlanError) -> Self {
        OpenError::Plan(error)
    }
}

impl From<ArchiveError> for OpenError {
    fn from(error: ArchiveError) -> Self {
        OpenError::Archive(error)
    }
}

impl From<StorageError> for OpenError {
    fn from(error: StorageError) -> Self {
        OpenError::Archive(error.into())
    }
}
