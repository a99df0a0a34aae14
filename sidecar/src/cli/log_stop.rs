//! `log stop`: logs the last commits, and then removes a task and the safepoints that held GC for it.

use pitr_cluster::tasks::Task;
use pitr_failure::{Exit, Failure, NextCommand, advice};
use pitr_foundation::storage::quoted;
use pitr_foundation::storage_url::environment;
use pitr_foundation::time;
use pitr_operations::log::{self, last_flush};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, TaskArgs};
use super::present_args::WaitArgs;
use super::unsafe_version_args::UnsafeVersionArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log stop --task-name pitr -u PD:2379
  tikv-pitr log stop --task-name pitr --wait 0s -u PD:2379

This first does what `log flush` does. If the log does not reach the time of the call, or that time
is known not to be exact, the task remains. `--wait 0s` stops it at once, without its latest changes.

Later changes are not logged. To suspend the log without losing changes, use `log pause`.";

/// Arguments of `log stop`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    task: TaskArgs,
    #[command(flatten)]
    limit: WaitArgs,
    #[command(flatten)]
    unsafe_version: UnsafeVersionArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A task that was removed.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Its name.
    task: String,
    /// Service safepoints that were released.
    released: Vec<String>,
    /// The end of its log. Absent with `--wait 0s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint: Option<time::Shown>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.task.pd.connect().await?;
    let mut flushed = None;
    if !args.limit.max_wait.is_zero() {
        let task = log::find_task(&cluster, &args.task.task_name).await?;
        let clouds = environment();
        let flushing = Box::pin(last_flush::run(
            &cluster,
            &task,
            &clouds,
            args.limit.max_wait,
        ));
        flushed = Some(
            flushing
                .await
                .map_err(|failure| not_stopped(failure, &task))?,
        );
    }

    let released = log::stop::stop(
        &cluster,
        &args.task.task_name,
        args.unsafe_version.exceptions(),
    )
    .await?;
    let report = Report {
        task: args.task.task_name,
        released,
        checkpoint: flushed.as_ref().map(|flushed| time::show(flushed.end)),
    };
    args.output.show(&report, || {
        let archive = match &report.checkpoint {
            Some(end) => format!("its archive has the log up to {end}"),
            None => "its archive lacks the changes after its last checkpoint".to_owned(),
        };
        format!(
            "task {} is stopped and no longer blocks GC; {archive}",
            report.task
        )
    })?;
    flushed
        .and_then(|flushed| flushed.doubt)
        .map_or(Ok(Exit::Ok), Err)
}

fn not_stopped(failure: Failure, task: &Task) -> Failure {
    let stop = NextCommand::log_stop(quoted(&task.name));
    let remedy = match failure.exit() {
        Exit::Unverified => failure.action.clone(),
        _ => "fix the cause".into(),
    };
    failure
        .effect("the task is not stopped, because its latest changes could not be restored exactly")
        .action(advice![
            &remedy,
            ", and run this command again. To stop the log without these changes, run ",
            stop
        ])
}
