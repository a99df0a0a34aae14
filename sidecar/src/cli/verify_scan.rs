//! `verify scan`: the digest over what a running cluster shows at one ts. Two clusters that show
//! the same have the same digest: that is how a restore is compared with its source.

use bytes::Bytes;
use pitr_catalog::time_gate::Limit;
use pitr_checks::while_gc_is_held;
use pitr_cluster::pd::RegionListing;
use pitr_failure::{Exit, Failure};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_notation::time::{self, Point};
use pitr_tikv::cluster::{Cluster, scan};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs, RangeArgs, point_in_cluster};
use super::{Outcome, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr verify scan -u PD:2379
  tikv-pitr verify scan --at -5m --prefix user- -u PD:2379

Two clusters with the same keys and values have the same digest. The scan blocks GC, and fails if GC has passed its time.";

/// Arguments of `verify scan`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO, or a name
    /// in the archive of the cluster's log. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    ranges: RangeArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The digest of a cluster at a point in time.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Id of the cluster.
    cluster_id: u64,
    /// The point in time.
    at: time::Shown,
    /// Visible keys.
    keys: u64,
    /// Digest over (user key, value) of all of them.
    digest: String,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let wanted = args.ranges.sorted_or_everything()?;
    let point = Box::pin(point_in_cluster(&args.pd, args.at.as_deref())).await?;
    let cluster = args.pd.connect().await?;
    let at = resolve_in_cluster(&cluster, point.unwrap_or(Point::Latest)).await?;
    let digest = {
        let (bar, ends) = (
            progress::steps("regions"),
            region_ends(&cluster, &wanted).await?,
        );
        bar.set_length(ends.len() as u64 + 1);
        let advance = |page: &[(Bytes, Bytes)]| {
            if let Some((last, _)) = page.last() {
                let last = EncodedKey::encode(last);
                bar.set_position(ends.partition_point(|end| end[..] <= *last.as_bytes()) as u64);
            }
        };
        while_gc_is_held(&cluster, at, scan::digest(&cluster, &wanted, at, advance)).await??
    };
    let report = Report {
        cluster_id: cluster.pd.cluster_id(),
        at: time::show(at),
        keys: digest.count(),
        digest: digest.to_string(),
    };
    args.output.show(&report, || {
        format!(
            "at: {}\nkeys: {}\nscan digest: {}",
            time::line(at),
            report.keys,
            report.digest
        )
    })?;
    Ok(Exit::Ok)
}

/// The encoded keys at which a scan of the ranges enters another region, in order.
async fn region_ends(cluster: &Cluster, ranges: &[RawRange]) -> Result<Vec<Bytes>, Failure> {
    let mut ends = Vec::new();
    for range in EncodedRange::of_user_keys(ranges) {
        let mut listing = RegionListing::new([range.clone()]);
        while let Some(page) = listing.next_page(&cluster.pd).await? {
            let starts = page.regions.into_iter().map(|region| region.meta.start_key);
            ends.extend(starts.filter(|start| *start > range.start));
        }
    }
    Ok(ends)
}

/// Resolves a point in time by the clock of PD, and refuses one in the future. `latest` means now.
pub(super) async fn resolve_in_cluster(cluster: &Cluster, point: Point) -> Result<Ts, Failure> {
    let now = cluster.now().await?;
    let at = point.resolve(now, Some(now))?;
    Limit::Clock(now).check(at)?;
    Ok(at)
}
