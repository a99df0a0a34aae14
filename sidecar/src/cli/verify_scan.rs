//! `verify scan`: the digest over what a running cluster shows at one ts. Two clusters that show
//! the same have the same digest: that is how a restore is compared with its source.

use pitr_operations::cluster::scan;
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::time::{self, Point};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs, RangeArgs, optional_point};
use super::{Outcome, progress};

/// Arguments of `verify scan`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// The moment: TSO, time, `-10m`. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    ranges: RangeArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// What a cluster shows at one moment.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Id of the cluster.
    cluster_id: u64,
    /// The moment.
    at: time::Shown,
    /// Visible keys.
    keys: u64,
    /// Digest over (user key, value) of all of them.
    digest: String,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let point = optional_point(args.at.as_deref())?;
    let wanted = args.ranges.sorted_or_everything()?;
    let cluster = args.pd.connect().await?;
    let now = cluster.now().await?;
    let at = point.unwrap_or(Point::Tso(now)).resolve(now, Some(now));
    let at = at.map_err(|error| Failure::from_error(Code::BadTime, &error))?;
    if at > now {
        // A read ahead of PD's clock can abort a TiKV.
        return Err(Failure::new(
            Code::BadTime,
            format!("{} lies in the future", time::line(at)),
        )
        .at(format!("PD's now is {}", time::line(now))));
    }
    let digest = {
        let bar = progress::counter("keys read");
        scan::digest(&cluster, &wanted, at, |page| bar.inc(page.len() as u64)).await?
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
