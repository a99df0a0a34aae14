//! `backup txn`: a snapshot of a living cluster, written by its stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use indicatif::ProgressBar;
use pitr_operations::cluster::Cluster;
use pitr_operations::failure::Exit;
use pitr_operations::snapshot::backup::estimate::Estimate;
use pitr_operations::snapshot::backup::{self, Progress, Request, SnapshotReport, folders};
use pitr_operations::timeline::snapshot_head::wanted;

use super::args::{OutputArgs, PdArgs, RangeArgs, StorageArgs};
use super::{Outcome, output, progress};
use crate::storage;

/// Arguments of `backup txn`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    ranges: RangeArgs,
    /// MiB a second that each store may write. Default: as fast as it can.
    #[arg(long, value_name = "MIB", default_value_t = 0)]
    ratelimit: u64,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb. Given again after it was ended, it goes on.
pub async fn run(args: Args) -> Outcome {
    let wanted = args.ranges.sorted()?;
    let (backend, clouds) = storage::for_stores(&args.storage.storage).await?;
    let cluster = args.pd.connect().await?;
    folders::create(&cluster, &backend).await?;
    let request = Request {
        storage: backend,
        clouds,
        ranges: wanted,
        at: None,
        archive: None,
        rate_limit: Arc::new(AtomicU64::new(args.ratelimit << 20)),
        written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
    };
    announce(&cluster, &request).await;
    let how_far = Progress::default();
    let report = shown(backup::take(&cluster, request, &how_far), &how_far).await?;
    output::say("restore it with `br restore txn`, or give it to `tikv-pitr restore point --base`");
    args.output.show(&report, || text(&report))?;
    if report.keys == 0 {
        output::say(
            "WARNING: there was no key in these ranges: nothing can be restored from this snapshot",
        );
    }
    Ok(Exit::Ok)
}

/// Says how much there is to do, and how long that takes at the rate that was asked for.
pub(super) async fn announce(cluster: &Cluster, request: &Request) {
    let ranges = wanted(&request.ranges);
    let Some(estimate) = Estimate::of(cluster, &ranges).await else {
        return;
    };
    let rate = request.rate_limit.load(Relaxed);
    let time = estimate.takes(rate).map_or(String::new(), |takes| {
        let rate = output::bytes(rate);
        format!(
            "; at {rate}/s for each store {} at most",
            humantime::format_duration(takes)
        )
    });
    output::say(&format!(
        "{} in {} regions, by PD's count: all versions, not compressed{time}",
        output::bytes(estimate.bytes),
        estimate.regions
    ));
}

/// Shows how far a snapshot is while it is taken.
pub(super) async fn shown<T>(taking: impl Future<Output = T>, how_far: &Progress) -> T {
    let draw = |bar: &ProgressBar| {
        bar.set_length(how_far.regions.load(Relaxed));
        bar.set_position(how_far.done.load(Relaxed));
    };
    progress::drawn(taking, progress::steps("regions"), draw).await
}

pub(super) fn text(report: &SnapshotReport) -> String {
    let mut text = format!(
        "snapshot:  {}\nof:        {}\nkeys:      {}\nbytes:     {} in {} files ({} of keys and values)\ntime:      {:.1} s",
        report.archive,
        report.at,
        report.keys,
        report.stored_bytes,
        report.files,
        report.bytes,
        report.seconds
    );
    if report.unused_bytes > 0 {
        text.push_str(&format!(
            "\nunused:    {} bytes of files that belong to nothing",
            report.unused_bytes
        ));
    }
    text
}
