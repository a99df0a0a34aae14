//! Has the cluster confirm the log: by each of its snapshots, or by a slow `verify live` if none does. Fails while neither has for too long.

use std::sync::Arc;
use std::time::Duration;

use pitr_archive::verdict::Grade;
use pitr_env::SystemClock;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::time;
use pitr_operations::verification::audit::{self, Outcome};
use pitr_operations::verification::{self, Live, audit_pin};
use pitr_storage::SharedStorage;
use pitr_timeline::LogSource;
use pitr_timeline::last_runs;

use crate::confirmation::Confirmation;
use crate::{CHECK_INTERVAL, Host, Job, Load, Workspace, backoff};

/// The bytes a second at which the cluster is read.
const LIVE_RATE: u64 = 32 << 20;
/// The least time that the coordinator gets to record a range delete or an ingest during a snapshot.
const MIN_SETTLING_TIME: Duration = Duration::from_secs(300);
const MIN_PAUSE: Duration = Duration::from_secs(30);

/// The audit of the log.
pub struct Audit {
    pause: Duration,
    settling_time: Duration,
    may_read_cluster: bool,
    /// The last run has done its work, and failed only to report that the log is not confirmed.
    is_unconfirmed: bool,
}

impl Audit {
    /// `unlogged_check_interval` is the time between two checks for range deletes and ingests.
    pub fn new(unlogged_check_interval: Duration, may_read_cluster: bool) -> Self {
        Audit {
            pause: CHECK_INTERVAL,
            settling_time: MIN_SETTLING_TIME.max(2 * unlogged_check_interval),
            may_read_cluster,
            is_unconfirmed: false,
        }
    }

    /// Makes it keep pace with snapshots that are taken at this interval, unless that is zero.
    #[must_use]
    pub fn with_snapshot_interval(mut self, interval: Duration) -> Self {
        if !interval.is_zero() {
            self.pause = (interval / 4).clamp(MIN_PAUSE, CHECK_INTERVAL);
        }
        self
    }
}

impl<H: Host> Job<H> for Audit {
    const FAILURE: &'static str = "the log was not compared with the cluster";

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, failures: u32) -> Duration {
        if self.is_unconfirmed {
            self.pause
        } else {
            backoff(self.pause, failures)
        }
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        self.is_unconfirmed = false;
        let storage = host.open_archive()?;
        let catalog = read_catalog(&storage).await?;
        let now = host.now().await?;

        if audit_pin::exists(&catalog) {
            let archive = storage.clone();
            let releasing = move |workspace| release_abandoned_pins(archive, workspace);
            host.execute(Load::Metadata, releasing).await?;
        }

        let settled = now.earlier(self.settling_time.as_millis() as u64);
        if audit::newest_pending(&catalog, settled).is_some() {
            let (archive, task) = (storage.clone(), host.task_name().to_owned());
            let auditing = move |workspace| audit_snapshots(archive, task, settled, workspace);
            host.execute(Load::Data, auditing).await?;
        }

        let cluster = host.cluster().filter(|_| self.may_read_cluster);
        let checkpoint = host.checkpoint().await?.filter(|_| cluster.is_some());
        let mut confirmation = read_confirmation(&storage, checkpoint).await?;
        if let Some(cluster) = cluster.filter(|_| confirmation.is_live_due()) {
            let archive = storage.clone();
            let verifying = move |workspace| verify_live(archive, cluster, workspace);
            let verified = host.execute(Load::Throttled, verifying).await;
            host.report_verifications(last_runs::read(&storage).await?);
            verified?;

            confirmation = read_confirmation(&storage, checkpoint).await?;
        }

        self.is_unconfirmed = confirmation.is_overdue();
        if self.is_unconfirmed {
            let reporting = move |workspace| report_overdue(storage, confirmation, workspace);
            return host.execute(Load::Metadata, reporting).await;
        }
        Ok(())
    }
}

async fn read_catalog(storage: &SharedStorage) -> Result<Catalog, Failure> {
    let stored = pitr_archive::catalog::read(storage.as_ref(), &SystemClock::new()).await?;
    Ok(stored.catalog)
}

/// Only one process runs the audit, so a pin that exists before a run was left by an interrupted one.
async fn release_abandoned_pins(
    storage: SharedStorage,
    workspace: Workspace,
) -> Result<(), Failure> {
    let timeline = workspace.timeline(storage).await?;
    audit_pin::release_older(timeline.archive(), Duration::ZERO).await;
    Ok(())
}

async fn audit_snapshots(
    storage: SharedStorage,
    task: String,
    settled: Ts,
    workspace: Workspace,
) -> Result<(), Failure> {
    loop {
        let timeline = workspace.timeline(storage.clone()).await?;
        let Some((at, outcome)) = audit::run(&timeline, settled, &workspace.temp_dir).await? else {
            return Ok(());
        };

        let snapshot = time::line(at);
        match outcome {
            Outcome::Confirmed => tracing::info!(task, snapshot, "a snapshot confirms the log"),
            Outcome::NotCompared(reason) => {
                tracing::info!(
                    task,
                    snapshot,
                    reason,
                    "a snapshot was not compared with the log"
                )
            }
            Outcome::Differs(findings) => {
                let reason = findings.first().map(|finding| finding.detail.as_str());
                tracing::error!(task, reason, "the log lacks changes of the cluster");
            }
        }
    }
}

async fn read_confirmation(
    storage: &SharedStorage,
    checkpoint: Option<Ts>,
) -> Result<Confirmation, Failure> {
    let catalog = read_catalog(storage).await?;
    let runs = last_runs::read(storage).await?;
    Ok(Confirmation::of(&catalog, &runs, checkpoint))
}

async fn report_overdue(
    storage: SharedStorage,
    confirmation: Confirmation,
    workspace: Workspace,
) -> Result<(), Failure> {
    let timeline = workspace.timeline(storage).await?;
    Err(confirmation.failure(&timeline).await?)
}

async fn verify_live(
    storage: SharedStorage,
    cluster: Cluster,
    workspace: Workspace,
) -> Result<(), Failure> {
    let timeline = workspace.timeline(storage).await?;
    // A known defect would explain any difference. The log remains unconfirmed, which the job reports.
    if timeline
        .inventory(Some(Ts::MAX))
        .await?
        .facts
        .judge_present()
        .grade
        >= Grade::Inexact
    {
        return Ok(());
    }

    let archive = timeline.archive().clone();
    let (source, live) = (
        LogSource::whole(timeline),
        Live::Audited(&cluster, LIVE_RATE),
    );
    let verifying = verification::run(source, workspace.temp_dir, Some(live), Arc::default());
    match audit_pin::while_pinned(&archive, Box::pin(verifying)).await {
        Err(failure) if failure.code == Code::ClusterDiffers => {
            tracing::error!(
                reason = failure.one_line(),
                "the log lacks changes of the cluster"
            );
            Ok(())
        }
        verified => verified.map(drop),
    }
}
