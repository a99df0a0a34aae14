//! `log pause`: the sidecars stop tailing and the checkpoint stays, as `br log pause` does. GC is
//! held for as long as `--gc-ttl` says.

use std::time::Duration;

use pitr_failure::Exit;
use pitr_notation::time;
use pitr_tasks::log;
use pitr_tikv::cluster::pause_key::Pause;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, TaskArgs};
use super::unsafe_version_args::UnsafeVersionArgs;
use super::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log pause -u PD:2379
  tikv-pitr log pause --task-name pitr --gc-ttl 48h --message maintenance -u PD:2379";

/// Arguments of `log pause`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    task: TaskArgs,
    /// How long to block GC for the paused task. Resume the task within this time.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = crate::cli::args::duration)]
    gc_ttl: Duration,
    /// Reason for the pause, shown by `status`.
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    unsafe_version: UnsafeVersionArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A task that was paused.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Its name.
    task: String,
    /// The archive can be restored up to here.
    checkpoint: time::Shown,
    /// Seconds for which GC is blocked at the checkpoint. Resume the task within this time.
    gc_held_seconds: u64,
    /// The pause record in PD.
    pause: Pause,
    /// The task was already paused. GC is blocked for the full duration from now.
    was_paused: bool,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.task.pd.connect().await?;
    let name = args.task.find(&cluster).await?.name;
    let paused = log::pause::pause(
        &cluster,
        &name,
        args.gc_ttl,
        args.message.as_deref(),
        args.unsafe_version.exceptions(),
    )
    .await?;
    if let Some(min) = paused.kept_after {
        output::say(&format!(
            "note: GC may have passed the checkpoint already: PD retains only versions after {}",
            time::line(min)
        ));
    }
    let report = Report {
        task: name,
        checkpoint: time::show(paused.checkpoint),
        gc_held_seconds: args.gc_ttl.as_secs(),
        pause: paused.pause,
        was_paused: paused.was_paused,
    };
    args.output.show(&report, || {
        let already = if report.was_paused {
            format!(" already, {}", report.pause.one_line())
        } else {
            String::new()
        };
        format!(
            "task {} is paused{already}\ncheckpoint: {}\nGC is blocked for {}; resume the task within that time",
            report.task,
            report.checkpoint,
            humantime::format_duration(args.gc_ttl)
        )
    })?;
    Ok(Exit::Ok)
}
