//! `estimate`: what an archive costs in a month, and about how long a restore takes. Needs the storage alone.

use std::time::Duration;

use pitr_operations::failure::Exit;
use pitr_operations::timeline::archive_cost::ArchiveCost;

use super::args::{OutputArgs, StorageArgs};
use super::{Outcome, output, progress};
use crate::storage;

/// Arguments of `estimate`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let storage = storage::open_existing(&args.storage.storage)?;
    let bar = progress::spinner("listing the archive");
    let cost = ArchiveCost::read(&storage).await;
    bar.finish_and_clear();
    let cost = cost?;
    args.output.show(&cost, || text(&cost))?;
    Ok(Exit::Ok)
}

fn lasting(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

fn text(cost: &ArchiveCost) -> String {
    let stored = &cost.stored_bytes;
    let monthly = cost.monthly.map_or_else(
        || "unknown: the log has just begun".to_owned(),
        |monthly| {
            format!(
                "{} more, {} write requests, if the log goes on as in its last {}",
                output::bytes(monthly.log_bytes),
                monthly.write_requests,
                lasting(cost.measured_seconds)
            )
        },
    );
    let restore = cost.restore_seconds.map_or_else(
        || "unknown: run `verify restore`, which measures it".to_owned(),
        |seconds| format!("about {} to the present", lasting(seconds)),
    );
    format!(
        "stored:  {} of log, {} of snapshots, {} of indexes\nmonthly: {monthly}\nrestore: {restore}",
        output::bytes(stored.log),
        output::bytes(stored.snapshots),
        output::bytes(stored.indexes)
    )
}
