//! `log truncate`: removes what of an archive no kept moment needs. Needs the storage alone.

use pitr_operations::failure::Exit;
use pitr_operations::retention::{Keep, Retention, RetentionReport};
use pitr_operations::time;
use pitr_operations::time::local_now;
use pitr_operations::timeline::checkpoint_or;

use super::args::{OutputArgs, StorageArgs, point};
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};
use crate::storage;

/// Arguments of `log truncate`.
#[derive(Debug, clap::Args)]
#[group(id = "keep", required = true, args = ["until", "keep_daily"])]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// Keep every moment from this one on: a TSO, `2026-11-22 20:48`, or `-7d`, which counts back from the end of the log.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Keep the newest snapshot of each of the last N days that have one, and every moment since the oldest of them. With N above 1, a
    /// history of less than N days is not shortened.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep_daily: Option<u16>,
    /// Do it, after reading the snapshots that take the place of what goes. Without this flag the plan is printed, and nothing is removed.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb. Given again after it was ended, it goes on.
pub async fn run(args: Args) -> Outcome {
    let until = args.until.as_deref().map(point).transpose()?;
    let archive = storage::open_existing(&args.storage.storage)?;
    let timeline = storage::timeline(archive, args.room.env(), args.room.temp_dir()).await?;
    // Not from now: a log that was stopped would lose one more day each night.
    let end = timeline.info().log_max.unwrap_or_else(local_now);
    let keep = match args.keep_daily {
        Some(days) => Keep::Daily(days.into()),
        None => Keep::Since(checkpoint_or(timeline.archive(), until.as_ref(), end)?),
    };
    let bar = progress::spinner("reading metadata");
    let planned = Retention::plan(timeline, keep).await;
    bar.finish_and_clear();
    let planned = planned?;
    let report = match args.yes {
        true => {
            let bar = progress::counter("flushes removed");
            planned.carry_out(|| bar.inc(1)).await?
        }
        false => planned.report().clone(),
    };
    args.output.show(&report, || text(&report))?;
    if !report.done {
        output::say("nothing was removed yet: give the same command with `--yes`");
    }
    Ok(Exit::Ok)
}

fn text(report: &RetentionReport) -> String {
    let list = |moments: &[time::Shown]| match moments {
        [] => "none".to_owned(),
        _ => {
            let shown = moments.iter().map(|at| at.local.clone());
            shown.collect::<Vec<_>>().join(", ")
        }
    };
    let moment = |at: &Option<time::Shown>, none: &str| {
        at.as_ref().map_or(none.to_owned(), |at| at.local.clone())
    };
    let mut text = format!(
        "restorable from:   {}\nlog begins:        {}\nsnapshots kept:    {}\nsnapshots removed: {}\nlog removed:       {} in {} \
         files of {} flushes",
        moment(
            &report.restorable_from,
            "no moment without a full copy from elsewhere"
        ),
        moment(&report.log_begins, "as before"),
        list(&report.snapshots_kept),
        list(&report.snapshots_removed),
        output::bytes(report.log_bytes),
        report.log_files,
        report.flushes
    );
    if report.files_kept > 0 {
        text.push_str(&format!(
            "\nsnapshot files:    {} in {} files of removed snapshots stay, because newer ones use them",
            output::bytes(report.bytes_kept),
            report.files_kept
        ));
    }
    if let Some(note) = &report.note {
        text.push_str(&format!("\nnote: {note}"));
    }
    text
}
