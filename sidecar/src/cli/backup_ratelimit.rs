//! `backup ratelimit`: slows down the snapshots that are being taken, or lets them go on faster.

use pitr_failure::Exit;
use pitr_foundation::cluster::rate::{self, Limited};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr backup ratelimit 50 -u PD:2379
  tikv-pitr backup ratelimit 0 -u PD:2379";

/// Arguments of `backup ratelimit`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Maximum write rate of each store in MiB/s, from its next region on. 0 means no limit.
    #[arg(value_name = "MIB")]
    rate: u32,
    #[command(flatten)]
    output: OutputArgs,
}

/// The new rate limit.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// MiB/s for each store; 0 means no limit.
    ratelimit: u32,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    rate::change(&cluster, Limited::Snapshots, u64::from(args.rate) << 20).await?;
    let report = Report {
        ratelimit: args.rate,
    };
    args.output.show(&report, || match args.rate {
        0 => "running snapshots: no limit".to_owned(),
        rate => format!("running snapshots: {rate} MiB/s for each store"),
    })?;
    Ok(Exit::Ok)
}
