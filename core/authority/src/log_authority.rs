//! The authority of a process over the log of one task: it has to serve the store, and the archive has to be that of its cluster.
//!
//! The coordinator regularly grants the claim on the archive for some time ([`GrantedClaims`]). Without a grant, the claim is read from
//! the archive: some clusters do not run our coordinator. A claim whose holder is gone, or has given it up, then
//! keeps nobody from writing. Nor does an archive without any claim: until the coordinator has made the first one, seconds after the
//! start of the log, a copy of the cluster could write there, too.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::tasks::{Task, TaskRegistry};
use pitr_format::claim::short_name;
use pitr_format::object_name::checkpoint_path;
use pitr_storage::SharedStorage;
use tokio::time::{Instant, sleep};

use crate::checkpoints::CheckpointPermit;
use crate::claim::grants::GrantedClaims;
use crate::claim::{ClaimObserver, ClaimState, Periods, object};
use crate::error::AuthorityError;
use crate::guarded_archive::{GuardedArchive, UnguardedArchive, WritePermit};
use crate::store_authority::StoreAuthority;
use crate::{PdIdentity, archive_identity, history};

/// How long to wait for a grant of a coordinator that has just been elected, or has just found this sidecar.
const GRANT_TIMEOUT: Duration = Duration::from_secs(3);
/// Poll interval while waiting for it.
const GRANT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a [`LogAuthority`] asks.
#[derive(Clone)]
pub struct Sources {
    /// Identifies the PD of this cluster.
    pub pd: Arc<dyn PdIdentity>,
    /// The tasks of the cluster.
    pub tasks: TaskRegistry,
    /// What the coordinator grants.
    pub grants: Arc<GrantedClaims>,
    /// How long a claim lasts.
    pub periods: Periods,
}

/// For one registration of a task on one store.
pub struct LogAuthority {
    store: Arc<StoreAuthority>,
    sources: Sources,
    task: Task,
    /// Revision of the task's registration.
    registered: i64,
    archive: UnguardedArchive,
    observed: Mutex<Observed>,
}

/// The claim as it was last read from the archive.
struct Observed {
    observer: ClaimObserver,
    began: Instant,
    /// The archive was free when it was asked last, which is relied on until then.
    free_until: Option<Instant>,
}

impl LogAuthority {
    /// For a task that was registered at this revision and logs into `archive`. From now on the archive can only be written to
    /// through [`LogAuthority::archive`].
    pub fn new(
        store: Arc<StoreAuthority>,
        sources: Sources,
        task: Task,
        registered: i64,
        archive: SharedStorage,
    ) -> Arc<Self> {
        Arc::new(LogAuthority {
            store,
            sources,
            task,
            registered,
            archive: UnguardedArchive::new(archive),
            observed: Mutex::new(Observed {
                observer: ClaimObserver::default(),
                began: Instant::now(),
                free_until: None,
            }),
        })
    }

    /// The archive. Every object but log files needs a permit when it is written.
    pub fn archive(self: &Arc<Self>) -> SharedStorage {
        Arc::new(GuardedArchive {
            inner: self.archive.clone(),
            authority: self.clone(),
        })
    }

    /// The claim as metas name it; zero if none was granted.
    pub fn claim(&self) -> u64 {
        let number = self.sources.grants.number(self.registered);
        short_name(&number.unwrap_or_default())
    }

    /// Fails if the archive holds another history than the cluster, and writes the checkpoint of this store again if it is damaged.
    /// Call it before the first change is read.
    pub async fn check_history(self: &Arc<Self>) -> Result<(), AuthorityError> {
        let tasks = &self.sources.tasks;
        let stored = history::checked(tasks, self.archive.reader(), &self.task).await?;

        // The writer never lowers the checkpoint of its store, and would report a damaged one to PD.
        let own = checkpoint_path(self.store.store_id());
        let archive = self.archive();
        stored
            .rewrite_damaged(tasks, &archive, &self.task, |path| path == own)
            .await
    }

    /// Fails unless a flush may begin now. `is_closing`: the task is gone, and its checkpoint in PD with it, so there is no history
    /// to compare.
    pub async fn authorize_flush(&self, is_closing: bool) -> Result<(), AuthorityError> {
        self.store.confirm().await?;
        // What is written next was read before: if PD was set back since, the mark shows it.
        self.store.renew_mark().await?;
        self.authorize_publish().await?;
        // Each object is checked again. This check avoids an upload in vain.
        self.confirm_claim().await?;
        if is_closing {
            return Ok(());
        }
        let (tasks, archive) = (&self.sources.tasks, self.archive.reader());
        history::check_store(tasks, archive, &self.task, self.store.store_id()).await
    }

    /// Fails unless a checkpoint may be published now, or if the archive is gone.
    pub async fn authorize_publish(&self) -> Result<(), AuthorityError> {
        let archive = self.archive.reader();
        if self.store.is_set_back_since(self.registered).await {
            return Err(history::give_up(&self.sources.tasks, archive, &self.task).await);
        }
        archive_identity::check_presence(archive).await
    }

    /// Allows one publication of this store's checkpoint.
    pub async fn checkpoint_permit(&self) -> CheckpointPermit {
        let (task, registered) = (&self.task.name, self.registered);
        self.store.checkpoint_permit(task, registered).await
    }

    /// Allows one object to be written.
    pub(crate) async fn write_permit(&self) -> Result<WritePermit, AuthorityError> {
        let claimed = self.confirm_claim().await?;
        let served = self.store.confirm().await?;
        Ok(WritePermit::until(claimed.min(served)))
    }

    /// Returns until when the archive is certainly that of this cluster.
    async fn confirm_claim(&self) -> Result<Instant, AuthorityError> {
        if let Some(until) = self.known_claim() {
            return Ok(until);
        }
        let asked = Instant::now();
        let Err(refused) = self.ask_archive(asked).await else {
            return Ok(asked + self.sources.periods.write);
        };
        while asked.elapsed() < GRANT_TIMEOUT {
            sleep(GRANT_POLL_INTERVAL).await;
            if let Some(until) = self.known_claim() {
                return Ok(until);
            }
        }
        Err(refused)
    }

    fn known_claim(&self) -> Option<Instant> {
        let now = Instant::now();
        let granted = self.sources.grants.until(self.registered, now);
        let free_until = self.observed.lock().free_until;
        granted.or(free_until.filter(|until| now < *until))
    }

    async fn ask_archive(&self, now: Instant) -> Result<(), AuthorityError> {
        let archive = self.archive.reader();
        let pd = self.sources.pd.member_urls();
        let found = match object::read(archive).await? {
            Some(standing) => Some(standing.claim),
            None => object::of_unknown_holder(archive, &pd, self.sources.periods).await?,
        };
        let claim = found.as_ref();
        let state = {
            let mut observed = self.observed.lock();
            let moment = now - observed.began;
            let state = observed.observer.judge(claim, &pd, None, moment);
            let is_free = state == ClaimState::Free;
            observed.free_until = is_free.then_some(now + self.sources.periods.write);
            state
        };
        let granted = self.sources.grants.number(self.registered);
        match claim {
            // A storage that rejects writes also prevents renewals. That is no sign of another writer.
            Some(claim)
                if matches!(state, ClaimState::Wait(_))
                    && granted.as_ref() == Some(&claim.number) =>
            {
                Err(AuthorityError::GrantExpired { uri: archive.uri() })
            }
            Some(claim) => state.refuse(&archive.uri(), claim),
            None => Ok(()),
        }
    }
}
