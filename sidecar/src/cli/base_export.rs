//! `base export`: a copy of a snapshot that needs no other files.

use std::sync::atomic::Ordering::Relaxed;

use indicatif::ProgressBar;
use pitr_archive::Archive;
use pitr_operations::failure::Exit;
use pitr_operations::snapshot::snapshot_export::{Copied, Export, ExportedSnapshot};
use pitr_operations::time;
use pitr_operations::timeline::checkpoint_or;

use super::args::{OutputArgs, StorageArgs, optional_point};
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};
use crate::storage;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr base export -s s3://BUCKET/daily --to s3://OTHER/copy
  tikv-pitr base export --at -7d -s s3://BUCKET/daily --to local:///backup/copy

`br restore txn` and `tikv-pitr restore txn` restore the copy. After an interruption, give the same command again.";

/// Arguments of `base export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Copy the newest snapshot up to this moment: TSO, Unix time, `2026-11-22T09:10:28+08:00`, `-10m`. Default: the newest one.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    storage: StorageArgs,
    /// The storage of the copy, which has to be empty: `s3://bucket/prefix`, `local:///directory`.
    #[arg(long, value_name = "URL")]
    to: String,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb. Given again after it was ended, it goes on.
pub async fn run(args: Args) -> Outcome {
    let point = optional_point(args.at.as_deref())?;
    let archive = Archive::open(
        storage::open_existing(&args.storage.storage)?,
        args.room.env(),
    )
    .await?;
    let at = match &point {
        Some(point) => Some(checkpoint_or(&archive, Some(point), time::local_now())?),
        None => None,
    };
    let export = Export {
        archive: archive.clone(),
        at,
        to: storage::open(&args.to)?,
        temp_dir: args.room.temp_dir(),
        env: archive.env().clone(),
    };
    let copied = Copied::default();
    let draw = |bar: &ProgressBar| {
        bar.set_message("copying");
        bar.set_length(copied.total.load(Relaxed));
        bar.set_position(copied.bytes.load(Relaxed));
    };
    let exported = progress::drawn(export.run(&copied), progress::bytes(), draw).await?;
    args.output.show(&exported, || text(&exported))?;
    Ok(Exit::Ok)
}

fn text(exported: &ExportedSnapshot) -> String {
    let there = match exported.files_there {
        0 => String::new(),
        files => format!("; {files} were there already"),
    };
    format!(
        "copy:   {}\nof:     the snapshot of {} in {}\nstored: {} in {} files{there}\ntime:   {:.1} s",
        exported.copy,
        exported.at,
        exported.archive,
        output::bytes(exported.stored_bytes),
        exported.files,
        exported.seconds
    )
}
