//! What the parts of one leadership share: the task coordinators, and whoever moves GC.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use pitr_authority::election::LeaderAuthority;
use pitr_cluster::etcd::EtcdClient;
use pitr_cluster::pd::PdClient;
use pitr_cluster::tasks::{Task, TaskRegistry};
use pitr_format::{EncodedRange, Ts};
use pitr_proto::etcdserverpb as pb;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::coordinator::Options;
use crate::directory::Endpoint;
use crate::pacing::PacedArchives;
use crate::policy::Need;
use crate::status::CoordinatorStatus;
use crate::task_loads::TaskLoads;

/// Why a task is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseCause {
    /// Somebody asked for it, or the cause does not go away by itself. The task stays paused until somebody resumes it.
    Operator,
    /// A store could not reach PD, another store or the storage.
    TemporaryFailure,
    /// The checkpoint was too far behind.
    Lag,
    /// The task has got new credentials, and the stores have to [load it again](crate::renewal).
    Renewal,
}

/// A checkpoint that GC has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostHistory {
    /// Changes after it may be gone.
    pub checkpoint: Ts,
    /// How far GC is.
    pub safe_point: Ts,
    /// Whether the task is paused, so that nobody has read what came after the checkpoint.
    pub is_paused: bool,
}

/// What a coordinator needs to bring a task back by itself. It knows neither the form of pause keys nor archives.
pub trait TaskRecovery: Send + Sync {
    /// Makes the value of a pause key from a reason.
    fn pause_value(&self, reason: &str) -> Vec<u8>;

    /// Reads from the value of a pause key why the task is paused.
    fn pause_cause(&self, value: &[u8]) -> PauseCause;

    /// Fails, with the reason, if a store could abort when it unloads the task, or loads it without its archive.
    fn check_safe_change<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<(), String>>;

    /// Returns whether the archive of the task can be written now.
    fn is_archive_writable<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, bool>;

    /// Prepares the log to continue after history that GC has removed, and returns from which ts on. `None`: it must
    /// stay where it is, or no loss has been reported yet.
    fn skip_lost_history<'a>(
        &'a self,
        task: &'a Task,
        lost: LostHistory,
    ) -> BoxFuture<'a, Result<Option<Ts>, String>>;

    /// Records what has bypassed the log up to a checkpoint that is about to be stored. Must return within seconds.
    fn record_losses_until<'a>(&'a self, _task: &'a Task, _checkpoint: Ts) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Without its archive, a task that lagged would only hold GC again, and an unsafe one would abort the stores.
pub(crate) async fn is_safe_to_resume(
    recovery: &dyn TaskRecovery,
    task: &Task,
    cause: PauseCause,
) -> bool {
    let needs_archive = cause == PauseCause::Lag || recovery.check_safe_change(task).await.is_err();
    !needs_archive || recovery.is_archive_writable(task).await
}

/// Resolves locks of ranges up to a ts.
pub type Locks =
    Arc<dyn Fn(Vec<EncodedRange>, Ts) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Runs beside the coordinator of each task, and ends with it.
pub type Beside = Arc<dyn Fn(Coordinated) -> BoxFuture<'static, ()> + Send + Sync>;

/// A task that this process coordinates.
pub struct Coordinated {
    /// The task.
    pub task: Task,
    /// Revision of its registration.
    pub registered: i64,
    /// Where the stores' log backup services are.
    pub endpoints: watch::Receiver<Arc<Vec<Endpoint>>>,
    /// Why the checkpoint must not rise now; empty if it may, which has to be said once.
    pub hold: watch::Sender<String>,
}

/// Shared by all parts of one leadership; gone with it.
pub(crate) struct Leadership {
    pub began: Instant,
    pub pd: Arc<PdClient>,
    pub etcd: Arc<EtcdClient>,
    /// Pauses and resumes tasks only while this process leads.
    pub tasks: TaskRegistry,
    /// Allows this process to raise checkpoints while it leads.
    pub authority: LeaderAuthority,
    pub options: Options,
    pub archives: Option<Arc<dyn PacedArchives>>,
    /// Holds in a transaction only while this process leads.
    pub condition: pb::Compare,
    pub endpoints: watch::Receiver<Arc<Vec<Endpoint>>>,
    pub status: watch::Sender<CoordinatorStatus>,
    /// What each task needs of GC.
    pub needs: Mutex<BTreeMap<String, Need>>,
    /// What the stores that write the log themselves have loaded.
    pub loads: Arc<Mutex<TaskLoads>>,
    /// A write was refused: do we still lead?
    pub doubt: mpsc::Sender<()>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_recovery::FixedRecovery;

    #[tokio::test]
    async fn a_task_that_can_abort_a_store_is_resumed_only_with_its_archive() {
        let task = Task {
            name: "t".to_owned(),
            info: Default::default(),
            ranges: Vec::new(),
            paused: true,
        };
        for (cause, can_abort, has_archive, expected) in [
            (PauseCause::TemporaryFailure, true, false, false),
            (PauseCause::TemporaryFailure, true, true, true),
            (PauseCause::TemporaryFailure, false, false, true),
            (PauseCause::Lag, false, false, false),
            (PauseCause::Lag, false, true, true),
        ] {
            let recovery = FixedRecovery {
                can_abort,
                has_archive,
            };
            assert_eq!(
                is_safe_to_resume(&recovery, &task, cause).await,
                expected,
                "{cause:?} {can_abort} {has_archive}"
            );
        }
    }
}
