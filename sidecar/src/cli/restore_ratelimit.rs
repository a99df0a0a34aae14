//! `restore ratelimit`: slows down restores that run, or lets them send more.

use pitr_failure::Exit;
use pitr_foundation::cluster::rate::{self, Limited};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr restore ratelimit 50 -u PD:2379
  tikv-pitr restore ratelimit 0 -u PD:2379";

/// Arguments of `restore ratelimit`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Maximum rate at which each restore process sends to each store, in MiB/s. 0 means no limit.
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
    rate::change(&cluster, Limited::Restores, u64::from(args.rate) << 20).await?;
    let report = Report {
        ratelimit: args.rate,
    };
    args.output.show(&report, || match args.rate {
        0 => "running restores: no limit".to_owned(),
        rate => format!("running restores: {rate} MiB/s to each store"),
    })?;
    Ok(Exit::Ok)
}
