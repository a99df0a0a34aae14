//! `volumes own`: makes a restored JuiceFS volume the owner of its bucket.

use pitr_failure::Exit;
use pitr_tikv::juicefs::{EMPTY_CACHES, ownership};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes own --volume vol -u NEW_PD:2379

A restored volume shares its bucket with the original, and deletes nothing there: `juicefs destroy`
and `juicefs gc` refuse it, and it never empties its trash. Run this command once the original is
permanently out of use. An original in the same cluster must be unmounted, and gets these
restrictions instead. One in another cluster cannot be detected.";

/// Arguments of `volumes own`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The restored volume, named by the path in its metadata URL.
    #[arg(long = "volume", value_name = "NAME")]
    name: String,
    #[command(flatten)]
    pd: PdArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The new owner of a bucket.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// False if it could already delete contents.
    was_copy: bool,
    /// The volumes of the same cluster that can no longer delete these contents.
    former_owners: Vec<String>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    let taken = ownership::take(&cluster, &args.name).await?;
    let report = Report {
        volume: args.name,
        was_copy: taken.was_guarded,
        former_owners: taken.former_owners,
    };
    args.output.show(&report, || text(&report))?;
    if report.was_copy {
        output::say(EMPTY_CACHES);
    }
    Ok(Exit::Ok)
}

fn text(report: &Report) -> String {
    let when = if report.was_copy { "now" } else { "already" };
    let mut text = format!("the volume {:?} {when} owns its bucket", report.volume);
    for owner in &report.former_owners {
        text.push_str(&format!(
            "\nthe volume {owner:?} no longer deletes contents"
        ));
    }
    text
}
