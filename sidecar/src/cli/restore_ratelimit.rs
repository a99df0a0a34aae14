//! `restore ratelimit`: slows down restores that run, or lets them send more.

use pitr_operations::failure::Exit;
use pitr_operations::snapshot::backup::rate::{self, Limited};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

/// Arguments of `restore ratelimit`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// MiB a second that each process may send to each store; 0: as fast as it can.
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
    rate::change(&cluster, Limited::Restores, u64::from(args.rate) << 20).await?;
    let report = Report {
        ratelimit: args.rate,
    };
    args.output.show(&report, || match args.rate {
        0 => "restores that run: no limit".to_owned(),
        rate => format!("restores that run: {rate} MiB/s to each store"),
    })?;
    Ok(Exit::Ok)
}
