//! `volumes hide`: hides contents again that `volumes undelete` showed.

use pitr_juicefs::contents::hide::{HiddenAgain, hide};
use pitr_operations::failure::Exit;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};
use crate::storage;

const EXAMPLES: &str = "\
Example:
  tikv-pitr volumes hide --volume vol -u PD

What the live volume uses stays. Removing the volume that `volumes undelete --as NAME` restored hides its contents too.";

/// Arguments of `volumes hide`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The live volume, by the path in its metadata URL.
    #[arg(long = "volume", value_name = "NAME")]
    name: String,
    /// Only what `volumes undelete --as NAME` showed. Default: only what it showed without `--as`.
    #[arg(long = "as", value_name = "NAME")]
    copy: Option<String>,
    /// Where the bucket is, as a URL like that of an archive. Default: where the settings of the volume say.
    #[arg(long, value_name = "URL")]
    bucket: Option<String>,
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// What was hidden.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The bucket, without credentials.
    bucket: String,
    /// Objects that are hidden again.
    objects: u64,
    /// Objects that stay, because a volume uses them.
    used: u64,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    let (copy, bucket, clouds) = (
        args.copy.as_deref(),
        args.bucket.as_deref(),
        storage::environment(),
    );
    let HiddenAgain {
        objects,
        used,
        bucket,
    } = hide(&cluster, &args.name, copy, bucket, &clouds).await?;
    let report = Report {
        bucket,
        objects,
        used,
    };
    args.output.show(&report, || {
        let stay = match used {
            0 => String::new(),
            used => format!("; {used} stay, because a volume uses them"),
        };
        format!(
            "{objects} objects in {} are hidden again{stay}",
            report.bucket
        )
    })?;
    Ok(Exit::Ok)
}
