//! `snapshot create`: a snapshot of the cluster into the archive of a running log.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pitr_operations::failure::Exit;
use pitr_operations::log;
use pitr_operations::snapshot::backup::{Progress, Request};
use pitr_operations::snapshot::due;

use super::args::{OutputArgs, TaskArgs};
use super::{Outcome, backup_txn};
use crate::storage;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr snapshot create -u PD:2379 --task-name daily

A restore to a later time begins with this snapshot, so it needs nothing that the log lacks before. After an interruption, run the same
command again.";

/// Arguments of `snapshot create`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    task: TaskArgs,
    /// MiB a second that each store may write. Default: no limit.
    #[arg(long, value_name = "MIB", default_value_t = 0)]
    ratelimit: u64,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.task.pd.connect().await?;
    let task = log::find_task(&cluster, &args.task.task_name).await?;
    let request = Request {
        storage: task.info.storage.unwrap_or_default(),
        clouds: storage::environment(),
        ranges: task.ranges,
        at: None,
        archive: None,
        rate_limit: Arc::new(AtomicU64::new(args.ratelimit.saturating_mul(1 << 20))),
        written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
    };
    backup_txn::announce(&cluster, &request).await;
    let progress = Progress::default();
    // No snapshot is younger than no time at all, so one is always due.
    let taking = due::protect(&cluster, request, Some(Duration::ZERO), &progress);
    if let Some(report) = backup_txn::shown(taking, &progress).await? {
        args.output.show(&report, || backup_txn::text(&report))?;
    }
    Ok(Exit::Ok)
}
