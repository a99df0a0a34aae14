//! `backup ratelimit` and `restore ratelimit`: change the rate of running snapshots or restores.

use pitr_failure::Exit;
use pitr_tikv::cluster::rate::{self, Limited};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  tikv-pitr backup ratelimit 50 -u PD:2379
  tikv-pitr backup ratelimit 0 -u PD:2379";

pub(super) const RESTORE_EXAMPLES: &str = "\
Examples:
  tikv-pitr restore ratelimit 50 -u PD:2379
  tikv-pitr restore ratelimit 0 -u PD:2379";

/// Arguments of both commands.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Maximum rate in MiB/s at which each store writes a snapshot, from its next region on, or each restore process sends to each store. 0 means no limit.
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
pub async fn run(limited: Limited, args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    rate::change(&cluster, limited, u64::from(args.rate) << 20).await?;
    let report = Report {
        ratelimit: args.rate,
    };

    let (subject, stores) = match limited {
        Limited::Snapshots => ("snapshots", "for each store"),
        Limited::Restores => ("restores", "to each store"),
    };
    args.output.show(&report, || match args.rate {
        0 => format!("running {subject}: no limit"),
        rate => format!("running {subject}: {rate} MiB/s {stores}"),
    })?;
    Ok(Exit::Ok)
}
