//! `backup ratelimit`: slows down the snapshots that are being taken, or lets them go on faster.

use pitr_operations::failure::Exit;
use pitr_operations::snapshot::backup::rate::{self, Limited};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

/// Arguments of `backup ratelimit`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// MiB a second that each store may write from its next region on; 0: as fast as it can.
    #[arg(value_name = "MIB")]
    rate: u32,
    #[command(flatten)]
    output: OutputArgs,
}

/// What the verb prints.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// MiB a second for each store; 0 = no limit.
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
        0 => "snapshots that are being taken: no limit".to_owned(),
        rate => format!("snapshots that are being taken: {rate} MiB/s for each store"),
    })?;
    Ok(Exit::Ok)
}
