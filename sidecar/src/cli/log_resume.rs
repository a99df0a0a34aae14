//! `log resume`: the sidecars read on from the checkpoint, as `br log resume` does. Refused when
//! GC has removed what they would have to read.

use pitr_buckets::storage_url::environment;
use pitr_failure::Exit;
use pitr_notation::time;
use pitr_tasks::log;
use pitr_tikv::cluster::pause_key::Pause;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, TaskArgs};
use super::unsafe_version_args::UnsafeVersionArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log resume -u PD:2379
  tikv-pitr log resume --task-name pitr --accept-gaps -u PD:2379";

/// Arguments of `log resume`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    task: TaskArgs,
    /// Resume even if GC has removed history that the log needs. The log continues from now in the same archive, and `serve` takes a new
    /// snapshot. Points in time in the gap cannot be restored.
    #[arg(long = "accept-gaps")]
    accept_gap: bool,
    #[command(flatten)]
    unsafe_version: UnsafeVersionArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A running task.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Its name.
    task: String,
    /// The log continues from this point in time.
    checkpoint: time::Shown,
    /// The pause that ended; null if the task was not paused.
    pause: Option<Pause>,
    /// Changes after this and up to `checkpoint` are lost: GC had removed them.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_after: Option<time::Shown>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.task.pd.connect().await?;
    let name = args.task.find(&cluster).await?.name;
    let clouds = args.accept_gap.then(environment);
    let resumed = log::resume::resume(
        &cluster,
        &name,
        clouds.as_ref(),
        args.unsafe_version.exceptions(),
    )
    .await?;
    let report = Report {
        task: name,
        checkpoint: time::show(resumed.checkpoint),
        pause: resumed.pause,
        lost_after: resumed.lost_after.map(time::show),
    };
    args.output.show(&report, || {
        let is_resumed = match report.pause {
            Some(_) => "continues",
            None => "is not paused",
        };
        let from = format!(
            "task {} {is_resumed}\nfrom: {}",
            report.task, report.checkpoint
        );
        match &report.lost_after {
            Some(after) => format!("{from}\nlost: all changes between {after} and that time"),
            None => from,
        }
    })?;
    Ok(Exit::Ok)
}
