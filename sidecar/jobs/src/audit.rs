//! Has the cluster confirm the log: by each of its snapshots, or by a comparison of all keys if none does. Fails while neither has for too long.

use std::time::Duration;

use pitr_checks::audit::{self, Outcome};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::upkeep::Reading;
use pitr_format::finding::FindingKind;
use pitr_notation::time;
use pitr_recovery_window::last_runs::{self, Kind, LastRun};
use pitr_storage::SharedStorage;

use crate::confirmation::Confirmation;
use crate::host::{on_timeline, read_catalog};
use crate::key_checks::{self, Division};
use crate::parts::{self, Part};
use crate::{CHECK_INTERVAL, Host, Job, Load, Workspace, backoff};

const DAY_MS: u64 = 24 * 3600 * 1000;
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
        let catalog = read_catalog(host).await?;
        let now = host.now().await?;

        let settled = now.earlier(self.settling_time.as_millis() as u64);
        if audit::newest_pending(&catalog, settled).is_some() {
            // Without the summary of the new snapshot, the audit would read that too.
            drop(host.summary_turn().await);
            audit_snapshots(host, settled).await?;
        }

        let cluster = host.cluster().filter(|_| self.may_read_cluster);
        let checkpoint = host.checkpoint().await?.filter(|_| cluster.is_some());
        let mut confirmation = read_confirmation(host, checkpoint).await?;
        if let Some(checkpoint) = checkpoint.filter(|_| confirmation.is_live_due()) {
            compare_all_keys(host, checkpoint).await?;
            confirmation = read_confirmation(host, Some(checkpoint)).await?;
        }

        self.is_unconfirmed = confirmation.is_overdue();
        if self.is_unconfirmed {
            let reporting = move |workspace| report_overdue(storage, confirmation, workspace);
            return host.execute(Load::Metadata, reporting).await;
        }
        Ok(())
    }
}

async fn audit_snapshots(host: &impl Host, settled: Ts) -> Result<(), Failure> {
    let (task, min_bytes) = (host.task_name(), host.min_part_bytes());
    loop {
        let planning = on_timeline(host, Load::Metadata, async move |timeline| {
            audit::plan_next(&timeline, settled, min_bytes).await
        });
        let Some(plan) = planning.await? else {
            return Ok(());
        };
        let completed = parts::complete(
            host,
            "audit",
            plan.parts.iter().cloned().map(Part::Audit).collect(),
        )
        .await;
        let reading = Reading {
            began: completed.as_ref().map_or(Ts::ZERO, |(_, began)| *began),
            audited: host.now().await?,
        };
        let (snapshot, results) = (
            time::line(plan.snapshot.at),
            completed.map(|(results, _)| results),
        );
        let finishing = on_timeline(host, Load::Metadata, async move |timeline| {
            plan.finish(&timeline, results, reading).await.map(Some)
        });
        let Some(outcome) = finishing.await? else {
            return Ok(());
        };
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
    host: &impl Host,
    checkpoint: Option<Ts>,
) -> Result<Confirmation, Failure> {
    let catalog = read_catalog(host).await?;
    let runs = last_runs::read(&host.open_archive()?).await?;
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

/// Records its result as that of a `verify live`. With a known defect, the log remains unconfirmed, which the job reports.
async fn compare_all_keys(host: &impl Host, checkpoint: Ts) -> Result<(), Failure> {
    let midnight = Ts::compose(checkpoint.physical_ms() / DAY_MS * DAY_MS, 0);
    let Some(Division { parts, read }) = key_checks::divide(host, midnight).await? else {
        return Ok(());
    };
    let Some(checked) = key_checks::run(
        host,
        "comparison",
        parts.into_iter().map(Part::Compare).collect(),
    )
    .await?
    else {
        return Ok(());
    };

    let (at, based_on) = (checked.check.restored, Ts::new(checked.based_on));
    let difference = checked
        .difference
        .map(|what| Failure::new(Code::ClusterDiffers, what));
    if difference.is_none() {
        on_timeline(host, Load::Metadata, async move |timeline| {
            audit::confirm_live(timeline.archive(), at, Some(based_on)).await;
            Ok(())
        })
        .await?;
    } else if !read_catalog(host)
        .await?
        .findings()
        .iter()
        .any(|found| found.kind == FindingKind::Difference && found.to >= at)
    {
        // A recorded change explains it. The snapshot that follows is audited.
        return Ok(());
    }
    let keys = difference.as_ref().map_or(Ok(checked.keys), Err);
    key_checks::record(host, LastRun::of(Kind::Live, at, read, checked.took, keys)).await
}
