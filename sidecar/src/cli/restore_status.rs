//! `restore status` and `restore abort`: how far a restore is, and the end of one that is not wanted any more.

use pitr_failure::Exit;
use pitr_restore::ledger::progress::{self, RestoreProgress};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::progress::{spinner, ticked};
use super::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr restore status -u PD:2379";

/// Arguments of `restore status`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    output: OutputArgs,
}

const ABORT_EXAMPLES: &str = "\
Examples:
  tikv-pitr restore abort -u PD:2379
  tikv-pitr restore abort --yes -u PD:2379

Data already written remains in the cluster.";

/// Arguments of `restore abort`.
#[derive(Debug, clap::Args)]
#[command(after_help = ABORT_EXAMPLES)]
pub struct AbortArgs {
    #[command(flatten)]
    pd: PdArgs,
    /// Abort the restore. Without this flag, only show its progress.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of `restore abort`.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Aborted {
    /// Whether the restore was aborted; false without `--yes`.
    aborted: bool,
    /// Progress of the restore. Data already written remains in the target.
    restore: RestoreProgress,
}

/// Runs `restore status`.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    if let Some((progress, completion)) = RestoreProgress::read_completed(&cluster).await? {
        args.output.show(&progress, || {
            format!(
                "archive:   {}\nrestored:  to {}\nstarted:   {}\nstate:     {}; to check that the target has not changed since, repeat the restore",
                progress.archive,
                progress.restored.local,
                progress.began.local,
                completion.summary()
            )
        })?;
        return completion.problem().map_or(Ok(Exit::Ok), Err);
    }
    let progress = RestoreProgress::read(&cluster).await?;
    args.output
        .show(&progress, || text(&progress, args.output.verbose))?;
    Ok(Exit::Ok)
}

/// Runs `restore abort`.
pub async fn abort(args: AbortArgs) -> Outcome {
    let cluster = args.pd.connect().await?;
    let restore = if args.yes {
        let waiting = spinner("waiting for the restore processes to stop");
        ticked(progress::abort(&cluster), || waiting.tick()).await?
    } else {
        RestoreProgress::read(&cluster).await?
    };
    let aborted = Aborted {
        aborted: args.yes,
        restore,
    };
    args.output
        .show(&aborted, || text(&aborted.restore, args.output.verbose))?;
    output::say(if args.yes {
        "the restore was aborted. The cluster contains partial data: do not use it, and restore into a new, empty cluster"
    } else {
        "nothing was changed yet: run the command again with `--yes`"
    });
    Ok(Exit::Ok)
}

fn text(progress: &RestoreProgress, verbose: bool) -> String {
    let parts = if verbose {
        format!(
            "{} of {} parts, ",
            progress.partitions_done, progress.partitions
        )
    } else {
        String::new()
    };
    let left = progress
        .seconds_left
        .map_or("unknown".to_owned(), |seconds| {
            let left = std::time::Duration::from_secs(seconds as u64);
            humantime::format_duration(left).to_string()
        });
    let processes = match progress.processes {
        0 => "none; run the restore command again to resume".to_owned(),
        count => count.to_string(),
    };
    format!(
        "archive:   {}\nrestoring: to {}\nstarted:   {}\ndone:      {:.0} % ({parts}{:.1} MB)\ntime left: {left}\nprocesses: {processes}",
        progress.archive,
        progress.restored.local,
        progress.began.local,
        progress.done * 100.0,
        progress.bytes_written as f64 / 1e6,
    )
}
