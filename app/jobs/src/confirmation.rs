//! Fails while the cluster has not confirmed the log for too long. The audit itself also succeeds if it cannot compare a snapshot.

use std::time::Duration;

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_foundation::time;
use pitr_operations::verification::audit::newest_pending;
use pitr_timeline::{Timeline, doubts, last_runs};

use crate::audit::is_live_due;
use crate::{CHECK_INTERVAL, Host, Job, Load};

const INTERVAL: Duration = Duration::from_secs(3600);
/// The eight days after which the audit reads the cluster, and two for that reading and its retries.
const MAX_AGE: Duration = Duration::from_secs(10 * 24 * 3600);

/// Checks the age of the last confirmation.
pub struct Confirmation {
    audit_reads_cluster: bool,
}

impl Confirmation {
    /// If the audit may not read the cluster, only a snapshot can confirm the log, and nothing is expected between two snapshots.
    pub fn new(audit_reads_cluster: bool) -> Self {
        Confirmation {
            audit_reads_cluster,
        }
    }
}

impl<H: Host> Job<H> for Confirmation {
    const FAILURE: &'static str = "the log is not confirmed";

    fn pause(&self) -> Duration {
        INTERVAL
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let storage = host.open_archive()?;
        let audit_reads_cluster = self.audit_reads_cluster;

        host.execute(Load::Metadata, async move |workspace| {
            check(&workspace.timeline(storage).await?, audit_reads_cluster).await
        })
        .await
    }
}

async fn check(timeline: &Timeline, audit_reads_cluster: bool) -> Result<(), Failure> {
    let (info, catalog) = (timeline.info(), timeline.archive().catalog());
    let (Some(head), Some(log_end)) = (&info.backup_meta, info.log_max) else {
        return Ok(());
    };

    let runs = last_runs::read(timeline.storage()).await?;
    let since = last_runs::last_confirmed(catalog, &runs).max(head.start_ts);
    // Not the current time: a log that has stopped has nothing new to confirm.
    let until = if audit_reads_cluster {
        log_end
    } else {
        catalog.audit.examined
    };
    if until <= since || time::lag(until, since) < MAX_AGE {
        return Ok(());
    }

    // The audit reports its own failures and delays. It has work to catch up on after an upgrade, and reads a large cluster for days.
    let is_first_pending =
        catalog.audit.examined.is_zero() && newest_pending(catalog, Ts::MAX).is_some();
    if audit_reads_cluster && (is_first_pending || is_live_due(timeline.storage(), log_end).await?)
    {
        return Ok(());
    }

    let what = format!(
        "the cluster has not confirmed the log since {}, because {}",
        time::show(since).to_second(),
        cause(timeline, since).await?
    );
    Err(Failure::new(Code::LogNotProven, what)
        .effect("changes that the log lacks would go unnoticed")
        .action(advice![
            "run ",
            command!["verify live", Cluster, Archive],
            ", or take snapshots more often, so that no range delete or import lies between two of them"
        ]))
}

async fn cause(timeline: &Timeline, since: Ts) -> Result<String, Failure> {
    let facts = timeline.inventory(None).await?.facts;
    let gaps = facts.gaps.iter().filter(|gap| gap.up_to > since);

    Ok(match gaps.max_by_key(|gap| gap.after) {
        Some(gap) => doubts::describe(gap),
        None => "no two snapshots could be compared, and no `verify live` has passed".to_owned(),
    })
}
