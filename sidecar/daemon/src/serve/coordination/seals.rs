//! Seals the archive of a task that TiKV logs, and reacts to a loss that this finds: `status` shows it, and a snapshot follows.

use std::sync::Arc;
use std::time::Duration;

use pitr_archive::Env;
use pitr_archive::seals::Sealer;
use pitr_authority::archive_identity;
use pitr_buckets::storage::uri_of_task;
use pitr_capture::OpenStorage;
use pitr_catalog::{Timeline, When, catalog};
use pitr_cluster::tasks::Task;
use pitr_coordinator::witness::{SealOutcome, Sealers};
use pitr_failure::Failure;
use pitr_format::seal::{Loss, Round};
use pitr_notation::time;
use pitr_recovery_window::assessment;
use pitr_snapshots::request::{self, REPEATED_SNAPSHOT_INTERVAL, SnapshotDue};
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::serve::own_thread::on_own_thread;

/// Pause after a failure. The next seal makes up for the time.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Stores write a new checkpoint into the archive within this time. Only then does a gap lie before its end.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(15);

/// For the coordinator.
pub(super) fn sealers(cluster: &Cluster, open_storage: OpenStorage) -> Sealers {
    let cluster = cluster.clone();
    Arc::new(move |task| {
        let sealer = Arc::new(Mutex::new(TaskSealer {
            cluster: cluster.clone(),
            open_storage: open_storage.clone(),
            task: task.clone(),
            open: None,
            failed_at: None,
            loss_reported_at: None,
            assessment: JoinSet::new(),
        }));
        Box::new(move |round| {
            let sealer = sealer.clone();
            Box::pin(async move {
                let sealing =
                    on_own_thread(async move || Ok(sealer.lock().await.run(&round).await));
                sealing.await.unwrap_or_else(|failure| {
                    tracing::error!(reason = failure.one_line(), "the log is not sealed");
                    SealOutcome::Failed
                })
            })
        })
    })
}

struct TaskSealer {
    cluster: Cluster,
    open_storage: OpenStorage,
    task: Task,
    open: Option<(SharedStorage, Sealer)>,
    failed_at: Option<Instant>,
    loss_reported_at: Option<Instant>,
    assessment: JoinSet<()>,
}

impl TaskSealer {
    async fn run(&mut self, round: &Round) -> SealOutcome {
        if self
            .failed_at
            .is_some_and(|at| at.elapsed() < RETRY_INTERVAL)
        {
            return SealOutcome::Failed;
        }
        let sealed = self.seal(round).await;
        if let (Err(failure), None) = (&sealed, self.failed_at) {
            let (task, reason) = (&self.task.name, failure.one_line());
            tracing::warn!(
                task,
                reason,
                "the log is not sealed; if this lasts, its completeness becomes unknown"
            );
        }
        self.failed_at = sealed.is_err().then(Instant::now);
        sealed.unwrap_or(SealOutcome::Failed)
    }

    async fn seal(&mut self, round: &Round) -> Result<SealOutcome, Failure> {
        let (storage, sealer) = match &mut self.open {
            Some(open) => open,
            closed => {
                let storage = (self.open_storage)(&self.task.info)?;
                catalog::maintain(&storage, &self.task.name, &self.task.ranges).await?;
                closed.insert((storage.clone(), Sealer::new(storage, Env::default())))
            }
        };
        // Where a directory is not mounted, every meta would seem to be lost.
        archive_identity::check_presence(storage).await?;
        let Some(losses) = sealer.try_seal(round).await? else {
            return Ok(SealOutcome::Recount);
        };
        if let Some(loss) = losses.first() {
            let storage = storage.clone();
            self.report(storage, loss).await?;
        }
        Ok(SealOutcome::Sealed(round.candidate))
    }

    async fn report(&mut self, storage: SharedStorage, loss: &Loss) -> Result<(), Failure> {
        let reason = format!(
            "a flush of store {} after {} is missing from the archive",
            loss.store,
            time::line(loss.from)
        );
        tracing::error!(task = self.task.name, reason, "the log has a gap");
        let is_repeated = self
            .loss_reported_at
            .is_some_and(|at| at.elapsed() < REPEATED_SNAPSHOT_INTERVAL);
        if !is_repeated {
            self.loss_reported_at = Some(Instant::now());
            while self.assessment.try_join_next().is_some() {}
            self.assessment.spawn(assess(storage));
        }
        let due = SnapshotDue {
            after: loss.to.get(),
            may_be_ddl: false,
            reason,
            is_repeated,
        };
        request::require(&self.cluster, &uri_of_task(&self.task.info), &due).await
    }
}

/// Runs `gaps`, whose result `status` shows.
async fn assess(storage: SharedStorage) {
    sleep(CHECKPOINT_DELAY).await;
    let assessed = on_own_thread(async move || {
        let timeline = Timeline::open(storage, Env::default()).await?;
        assessment::find_gaps(&timeline, &When::default())
            .await
            .map(drop)
    });
    if let Err(failure) = assessed.await {
        tracing::warn!(
            reason = failure.one_line(),
            "the gaps of the archive are not known"
        );
    }
}
