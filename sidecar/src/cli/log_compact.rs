//! `log compact`: sorts the log of an archive. Needs the storage alone.

use pitr_archive::Archive;
use pitr_archive::sorted::pace::Limits;
use pitr_daemon::config::Percent;
use pitr_failure::Exit;
use pitr_tasks::log::compact::{self, CompactReport};

use super::args::{OutputArgs, StorageArgs};
use super::key_args::KeyArgs;
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log compact -s s3://BUCKET/prod
  tikv-pitr log compact --ratelimit 50MiB -s s3://BUCKET/prod

`serve` does this in the background if `log-sorting.enable` is set.";

/// Arguments of `log compact`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// CPU limit as a share of one core, for example `50%`. Default: no limit.
    #[arg(long, value_name = "SHARE")]
    cpu_limit: Option<Percent>,
    /// Limit on the average data transferred per second: a number of MiB, or a size such as `500KiB`. Default: no limit.
    #[arg(long, value_name = "RATE", value_parser = crate::cli::args::rate)]
    ratelimit: Option<u64>,
    /// Limit on storage requests per second. Default: no limit.
    #[arg(long, value_name = "N", hide_short_help = true)]
    max_requests: Option<u32>,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb. Given again after it was ended, it sorts the rest.
pub async fn run(args: Args) -> Outcome {
    let url = args.keys.attach_to(&args.storage.storage)?;
    let archive = Archive::open(url.open_existing()?, args.room.env()).await?;
    let limits = Limits {
        cpu_percent: args.cpu_limit.map_or(0, Percent::get),
        bytes_per_second: args.ratelimit.unwrap_or_default(),
        requests_per_second: args.max_requests.unwrap_or_default(),
    };
    let bar = progress::steps("flushes");
    let sorting = compact::compact(&archive, args.room.temp_dir(), limits, |(done, total)| {
        bar.set_length(total);
        bar.set_position(done);
    });
    let sorted = sorting.await;
    bar.finish_and_clear();
    let report = sorted?;
    args.output
        .show(&report, || text(&report, args.output.verbose))?;
    Ok(Exit::Ok)
}

fn text(report: &CompactReport, verbose: bool) -> String {
    let Some(until) = &report.until else {
        return "there is nothing to sort".to_owned();
    };
    let mut text = format!(
        "sorted:  {} of the log, up to {until}\nstored:  {}",
        output::bytes(report.read_bytes),
        output::bytes(report.stored_bytes)
    );
    if verbose {
        text.push_str(&format!(
            "\nflushes: {}\nparts:   {} written, {} obsolete ones deleted",
            report.flushes, report.parts, report.removed_parts
        ));
    }
    text
}
