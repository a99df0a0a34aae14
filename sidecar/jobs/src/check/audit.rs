//! Has each new snapshot of the cluster confirm the log before it.

use std::time::Duration;

use pitr_checks::audit::{self, Outcome, Plan};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::evidence::Reading;
use pitr_notation::time;

use super::Context;
use crate::host::on_timeline;
use crate::parts::{self, Part};
use crate::{Host, Load};

/// An audit that still fails so long after its snapshot is given up, which leaves its log unproven.
const GIVE_UP_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

pub(super) async fn run(context: &Context<'_, impl Host>) -> Result<bool, Failure> {
    let Context { host, now, .. } = *context;
    let settled = now.earlier(context.settling_time.as_millis() as u64);
    if audit::newest_pending(&context.catalog, settled).is_none() {
        return Ok(false);
    }
    // Without the summary of the new snapshot, the audit would read that too.
    drop(host.summary_turn().await);

    let min_bytes = host.min_part_bytes();
    // The earlier failures were those of the first snapshot.
    let mut is_last_attempt = context.is_last_attempt();
    loop {
        let planning = on_timeline(host, Load::Metadata, async move |timeline| {
            audit::plan_next(&timeline, settled, min_bytes).await
        });
        let Some(plan) = planning.await? else {
            return Ok(true);
        };
        let at = plan.snapshot.at;
        let may_give_up =
            is_last_attempt && time::lag(now, plan.snapshot.read_until) >= GIVE_UP_AGE;
        if let Some(outcome) = compare(host, plan, may_give_up).await? {
            log(host.task_name(), at, &outcome);
        }
        is_last_attempt = false;
    }
}

/// Returns `None` if one of the two snapshots has turned out to be damaged.
async fn compare(
    host: &impl Host,
    plan: Plan,
    may_give_up: bool,
) -> Result<Option<Outcome>, Failure> {
    let work = plan.parts.iter().cloned().map(Part::Audit).collect();
    let completed = parts::complete(host, "audit", work).await;
    let reading = Reading {
        began: completed.as_ref().map_or(Ts::ZERO, |(_, began)| *began),
        audited: host.now().await?,
    };
    let results = completed.map(|(results, _)| results);
    on_timeline(host, Load::Metadata, async move |timeline| {
        match plan.finish(&timeline, results, reading).await {
            Err(failure) if may_give_up => plan.give_up(&timeline, &failure).await.map(Some),
            finished => finished,
        }
    })
    .await
}

fn log(task: &str, at: Ts, outcome: &Outcome) {
    let snapshot = time::line(at);
    match outcome {
        Outcome::Confirmed => tracing::info!(task, snapshot, "a snapshot confirms the log"),
        Outcome::NotCompared(reason) => {
            tracing::info!(
                task,
                snapshot,
                reason,
                "a snapshot was not compared with the log"
            );
        }
        Outcome::Differs(findings) => {
            let reason = findings.first().map(|finding| finding.detail.as_str());
            tracing::error!(task, reason, "the log lacks changes of the cluster");
        }
    }
}
