//! `volumes hide`: hides contents again that `volumes undelete` showed.

use pitr_buckets::storage_url::environment;
use pitr_failure::Exit;
use pitr_juicefs::contents::hide::{HiddenAgain, hide};
use pitr_notation::plural::counted;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes hide --volume vol -u PD:2379

Objects that the live volume uses remain visible. Deleting a volume that `volumes undelete`
restored with `--as` also hides its contents.";

/// Arguments of `volumes hide`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The live volume, named by the path in its metadata URL.
    #[arg(long = "volume", value_name = "NAME")]
    name: String,
    /// Hide only the objects that `volumes undelete` restored with this `--as` name. Default: only those restored without `--as`.
    #[arg(long = "as", value_name = "NAME")]
    copy: Option<String>,
    /// Bucket URL, in the format of `--storage`. Default: the bucket in the settings of the volume.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    bucket: Option<String>,
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The objects that were hidden.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The bucket, without credentials.
    bucket: String,
    /// Objects that are hidden again.
    objects: u64,
    /// Objects that remain visible because a volume uses them.
    used: u64,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    let (copy, bucket, clouds) = (args.copy.as_deref(), args.bucket.as_deref(), environment());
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
            used => format!(
                "; {} in use by a volume stayed visible",
                counted(used, "object")
            ),
        };
        format!(
            "hid {} in {} again{stay}",
            counted(objects, "object"),
            report.bucket
        )
    })?;
    Ok(Exit::Ok)
}
