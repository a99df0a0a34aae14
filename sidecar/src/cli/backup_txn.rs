//! `backup txn`: a snapshot of a living cluster, written by its stores.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use indicatif::ProgressBar;
use pitr_catalog::snapshot_head::wanted;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_snapshots::backup::estimate::Estimate;
use pitr_snapshots::backup::{self, Progress, Request, SnapshotReport, folders};
use pitr_tasks::log::plaintext::encryption_at_rest::{self, SNAPSHOT_CHOICES};
use pitr_tikv::cluster::Cluster;

use super::args::{OutputArgs, PdArgs, RangeArgs, StorageArgs, point_in_cluster};
use super::key_args::SnapshotKeyArgs;
use super::verify_scan::resolve_in_cluster;
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr backup txn -u PD:2379 -s s3://BUCKET/copy
  tikv-pitr backup txn --at -5m --volume vol -u PD:2379 -s s3://BUCKET/copy

This takes a standalone snapshot. To add a snapshot to the archive of a running log, use
`snapshot create`. After an interruption, run the same command again.";

/// Arguments of `backup txn`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    ranges: RangeArgs,
    /// Point in time of the snapshot: a date and time, `-10m`, a TSO, or a name in the archive of the cluster's log. It must not be before
    /// the GC safepoint. Default: now.
    #[arg(
        long,
        visible_alias = "backupts",
        value_name = "TIME",
        allow_hyphen_values = true
    )]
    at: Option<String>,
    /// Maximum write rate of each store: MiB per second, or a size such as `500KiB`. 0 means no limit.
    #[arg(long, value_name = "RATE", value_parser = super::args::rate, default_value_t = 0)]
    ratelimit: u64,
    #[command(flatten)]
    key: SnapshotKeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb. Given again after it was ended, it goes on.
pub async fn run(args: Args) -> Outcome {
    let wanted = args.ranges.sorted()?;
    let point = Box::pin(point_in_cluster(&args.pd, args.at.as_deref())).await?;
    let url = args.key.attach_to(&args.storage.storage)?;
    let (backend, clouds) = url.for_stores().await?;
    let cluster = args.pd.connect().await?;
    let at = match point {
        Some(point) => Some(snapshot_time(&cluster, point).await?),
        None => None,
    };
    encryption_at_rest::require_choice(&cluster, &backend, url.keys(), SNAPSHOT_CHOICES).await?;
    folders::create(&cluster, &backend).await?;
    let request = Request {
        storage: backend,
        clouds,
        ranges: wanted,
        at,
        archive: None,
        keys: url.keys().clone(),
        rate_limit: Arc::new(AtomicU64::new(args.ratelimit)),
        written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
    };
    announce(&cluster, &request).await;
    let how_far = Progress::default();
    let report = shown(backup::take(&cluster, request, &how_far), &how_far).await?;
    output::say(
        "to restore it, run `tikv-pitr restore txn -u PD:2379 -s URL` or `br restore txn`, or pass it to `restore point` as `--snapshot`",
    );
    args.output
        .show(&report, || text(&report, args.output.verbose))?;
    if at.is_some_and(|at| at != report.at.ts()) {
        output::say(&format!(
            "WARNING: `--at` was ignored: an unfinished snapshot of {} in this storage was completed instead",
            report.at
        ));
    }
    if report.keys == 0 {
        output::say(
            "WARNING: the selected ranges contain no keys: nothing can be restored from this snapshot",
        );
    }
    Ok(Exit::Ok)
}

/// Resolves `--at`. A time that is too old is refused here, before the snapshot occupies the storage.
async fn snapshot_time(cluster: &Cluster, point: Point) -> Result<Ts, Failure> {
    let at = resolve_in_cluster(cluster, point).await?;
    let safe_point = cluster.pd.gc_safe_point().await?;
    if at < safe_point {
        let what = format!(
            "{} is before the GC safepoint, {}",
            time::line(at),
            time::line(safe_point)
        );
        return Err(Failure::new(Code::BadTime, what).action("choose a later time, or omit `--at`"));
    }
    Ok(at)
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
            "; takes at most {} at {rate}/s for each store",
            humantime::format_duration(takes)
        )
    });
    output::say(&format!(
        "{} in {} regions according to PD (all versions, uncompressed){time}",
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

/// The result of a snapshot. `--verbose` adds its counters.
pub(super) fn text(report: &SnapshotReport, verbose: bool) -> String {
    let mut text = format!(
        "snapshot:  {}\nas of:     {}\nkeys:      {}\nsize:      {}\nduration:  {:.1} s",
        report.archive,
        report.at,
        report.keys,
        output::bytes(report.stored_bytes),
        report.seconds
    );
    if verbose {
        text.push_str(&format!(
            "\nbytes:     {} in {} files ({} of keys and values)\nunused:    {} bytes in unreferenced files",
            report.stored_bytes, report.files, report.bytes, report.unused_bytes
        ));
    }
    text
}
