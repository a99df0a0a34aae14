//! `log stop`: removes a task and the safepoints that held GC for it.

use pitr_failure::Exit;
use pitr_operations::log;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, TaskArgs};
use super::unsafe_version_args::UnsafeVersionArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log stop --task-name pitr -u PD:2379

Later changes are not logged. To suspend the log without losing changes, use `log pause`.";

/// Arguments of `log stop`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    task: TaskArgs,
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
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.task.pd.connect().await?;
    let released = log::stop::stop(
        &cluster,
        &args.task.task_name,
        args.unsafe_version.exceptions(),
    )
    .await?;
    let report = Report {
        task: args.task.task_name,
        released,
    };
    args.output.show(&report, || {
        format!(
            "task {} is stopped and no longer blocks GC; its archive is unchanged",
            report.task
        )
    })?;
    Ok(Exit::Ok)
}
