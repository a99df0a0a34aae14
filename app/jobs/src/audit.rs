//! Has the cluster confirm the log: by each of its snapshots, or by a slow `verify live` if none does.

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
use pitr_timeline::last_runs::{self, Kind};

use crate::{CHECK_INTERVAL, Host, Job, Load, Workspace};

/// The cluster is read if no snapshot has confirmed the log for so long. This is longer than the longest default `snapshot-interval`.
const LIVE_PERIOD: Duration = Duration::from_secs(8 * 24 * 3600);
/// The bytes a second at which it is read then.
const LIVE_RATE: u64 = 32 << 20;
/// The least time that the coordinator gets to record a range delete or an ingest during a snapshot.
const MIN_SETTLING_TIME: Duration = Duration::from_secs(300);
const MIN_PAUSE: Duration = Duration::from_secs(30);

/// The audit of the log.
pub struct Audit {
    pause: Duration,
    settling_time: Duration,
    may_read_cluster: bool,
}

impl Audit {
    /// `unlogged_check_interval` is the time between two checks for range deletes and ingests.
    pub fn new(unlogged_check_interval: Duration, may_read_cluster: bool) -> Self {
        Audit {
            pause: CHECK_INTERVAL,
            settling_time: MIN_SETTLING_TIME.max(2 * unlogged_check_interval),
            may_read_cluster,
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

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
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

        if let Some(cluster) = host.cluster().filter(|_| self.may_read_cluster)
            && is_live_due(&storage, now).await?
        {
            let archive = storage.clone();
            let verifying = move |workspace| verify_live(archive, cluster, workspace);
            let verified = host.execute(Load::Throttled, verifying).await;
            host.report_verifications(last_runs::read(&storage).await?);
            verified?;
        }
        Ok(())
    }
}

async fn read_catalog(storage: &SharedStorage) -> Result<Catalog, Failure> {
    let stored = pitr_archive::catalog::read(storage.as_ref(), &SystemClock::new()).await?;
    Ok(stored.catalog)
}

/// Only the coordinator runs the audit, so a pin that exists before a run was left by an interrupted one.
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

/// Returns whether the cluster is to be read. This remains true during that reading.
pub(crate) async fn is_live_due(storage: &SharedStorage, now: Ts) -> Result<bool, Failure> {
    let catalog = read_catalog(storage).await?;
    let Some(start) = &catalog.start else {
        return Ok(false);
    };
    let is_old = |last: Ts| time::lag(now, last) >= LIVE_PERIOD;
    let is_pending = audit::newest_pending(&catalog, Ts::MAX).is_some();
    if is_pending || !is_old(catalog.audit.confirmed.max(start.start_ts)) {
        return Ok(false);
    }

    let runs = last_runs::read(storage).await?;
    let mut live = runs.iter().filter(|run| run.kind == Kind::Live);
    Ok(live.all(|run| is_old(run.moment.ts())))
}

async fn verify_live(
    storage: SharedStorage,
    cluster: Cluster,
    workspace: Workspace,
) -> Result<(), Failure> {
    let timeline = workspace.timeline(storage).await?;
    // A known defect would explain any difference, and has its own alert.
    if timeline
        .inventory(Some(Ts::MAX))
        .await?
        .facts
        .present()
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
