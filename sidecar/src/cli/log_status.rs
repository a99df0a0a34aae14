//! `log status`: the tasks and how far their logs reach.

use std::time::Duration;

use pitr_buckets::storage_url::environment;
use pitr_failure::Exit;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_restore::last;
use pitr_tasks::log::lost_history;
use pitr_tasks::log::reason::Reason;
use pitr_tasks::log::status::{self, TaskReport};
use pitr_tasks::status::protection::Protection;
use pitr_tikv::cluster::raw_keys::RawKeys;
use pitr_tikv::cluster::task_state::{self, StateOnStore, TaskState};
use pitr_tikv::cluster::{advancer, gc_holds, members};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log status -u PD:2379
  tikv-pitr log status --max-lag 5m --json -u PD:2379";

/// Arguments of `log status`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Show only this task.
    #[arg(long, value_name = "NAME")]
    task_name: Option<String>,
    /// Exit with code 21 if a task lags by more than this duration.
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::args::duration)]
    max_lag: Option<Duration>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The tasks of a cluster and their progress.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    #[serde(flatten)]
    protection: Protection,
    cluster_id: u64,
    now: u64,
    gc_safe_point: u64,
    tasks: Vec<TaskReport>,
    /// Additional notes for the operator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    let stores = members::stores(&cluster).await?;
    let tasks = status::tasks(&cluster, &stores, args.task_name.as_deref(), &environment()).await?;
    let mut notes: Vec<_> = advancer::note(&cluster).await?.into_iter().collect();
    notes.extend(last::note(&cluster).await?);
    let (now, safe_point) = (cluster.now().await?, cluster.pd.gc_safe_point().await?);
    notes.extend(gc_holds::note_of_future(now, safe_point));
    notes.extend(tasks.iter().flat_map(TaskReport::hazard_notes));
    notes.extend(lost_history::notes(&cluster, &cluster.tasks.list().await?.0).await?);
    let report = Report {
        protection: Protection::of(&tasks, args.max_lag),
        cluster_id: cluster.pd.cluster_id(),
        now: now.get(),
        gc_safe_point: safe_point.get(),
        tasks,
        notes,
    };
    args.output
        .show(&report, || text(&report, args.output.verbose))?;
    report.protection.judge_history_and_lag()?;
    report.protection.judge()?;
    Ok(Exit::Ok)
}

/// Returns a line for each store. Its error is shortened unless `verbose` is set.
pub(super) fn store_table(task: &TaskReport, verbose: bool) -> Vec<String> {
    let mut stores = task.stores.clone();
    for store in &mut stores {
        if let StateOnStore::Known(TaskState::Failing { reason, .. }) = &mut store.state
            && !verbose
        {
            *reason = Reason::of_line(reason).0.to_string();
        }
    }
    let table = task_state::table(&stores);
    table
        .iter()
        .map(|line| super::output::stored(line))
        .collect()
}

fn text(report: &Report, verbose: bool) -> String {
    let mut lines = vec![report.protection.to_string()];
    if report.tasks.is_empty() {
        lines.push("no task is registered".to_owned());
    }
    for task in &report.tasks {
        lines.push(format!("name: {}", task.name));
        lines.push(format!("status: {}", task.status));
        lines.push(format!("start: {}", time::line(Ts::new(task.start_ts))));
        lines.push(format!("storage: {}", task.storage));
        lines.push(format!("ranges: {}", task.shown_ranges));
        let no_keys = task.note_of_no_keys.iter();
        lines.extend(no_keys.map(|note| format!("note: {note}")));
        lines.extend(task.note_of_older_data().map(super::output::advice));
        let note = task.raw_keys.as_ref().and_then(RawKeys::note);
        lines.extend(note.map(|note| format!("note: {note}")));
        lines.push(format!(
            "checkpoint[global]: {}; gap={:.1}s",
            task.checkpoint_time, task.lag_seconds
        ));
        if let Some(pause) = &task.extra_pause_information {
            let mut pause = pause.clone();
            if pause.is_error() && !verbose {
                pause.message = pause.message.map(|why| Reason::of(&why).to_string());
            }
            lines.push(format!("paused: {}", pause.one_line()));
        }
        lines.extend(task.note_of_lost_history().map(super::output::advice));
        for error in &task.last_errors {
            let error = if verbose {
                error.to_string()
            } else {
                error.short_line()
            };
            lines.push(super::output::stored(&format!("error{error}")));
        }
        lines.extend(store_table(task, verbose));
        lines.extend(task_state::holds(&task.stores));
    }
    lines.extend(report.notes.iter().map(|note| format!("note: {note}")));
    lines.join("\n")
}
