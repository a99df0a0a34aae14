//! `snapshot export`: a copy of a snapshot that needs no other files.

use std::sync::atomic::Ordering::Relaxed;

use indicatif::ProgressBar;
use pitr_archive::Archive;
use pitr_buckets::StorageUrl;
use pitr_catalog::rounded;
use pitr_catalog::states::with_tso;
use pitr_failure::Exit;
use pitr_notation::time;
use pitr_reader::checkpoint_or;
use pitr_snapshots::snapshot_export::{Copied, Export, ExportEncryption, ExportedSnapshot};

use super::args::{OutputArgs, StorageArgs, point_in};
use super::key_args::{KeyArgs, SnapshotKeyArgs};
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr snapshot export -s s3://BUCKET/prod --to s3://OTHER/copy
  tikv-pitr snapshot export --at -7d -s s3://BUCKET/prod --to local:///backup/copy

Restore the copy with `restore txn` or `br restore txn`. After an interruption, run the same
command again.";

/// Arguments of `snapshot export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Export the newest snapshot at or before this point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset),
    /// `20:48`, `-10m`, Unix time, a TSO. The name or the time of a long-term state exports that state. Default: the newest snapshot.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    #[command(flatten)]
    storage: StorageArgs,
    /// Destination, which must be empty: `s3://BUCKET/copy` or `local:///backup/copy`.
    #[arg(long, value_name = "URL")]
    to: StorageUrl,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    export_key: SnapshotKeyArgs,
    /// Export an encrypted snapshot in plaintext. Otherwise, `--crypter.method` and `--crypter.key-file` must specify a key for the copy.
    #[arg(long, conflicts_with = "snapshot_method", hide_short_help = true)]
    decrypt: bool,
    /// Exit with 0 although the snapshot is unproven.
    #[arg(long, hide_short_help = true)]
    accept_doubts: bool,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb. Given again after it was ended, it goes on.
pub async fn run(args: Args) -> Outcome {
    let url = args.keys.attach_to(&args.storage.storage)?;
    let storage = url.open_existing()?;
    Box::pin(rounded::refuse(&storage, args.at.as_deref())).await?;
    let point = point_in(&storage, args.at.as_deref()).await?;
    let archive = Archive::open(storage, args.room.env()).await?;
    let at = match &with_tso(&archive, point).await? {
        Some(point) => Some(checkpoint_or(&archive, Some(point), time::local_now())?),
        None => None,
    };
    let export = Export {
        archive: archive.clone(),
        at,
        to: args.to.open()?,
        encryption: match args.export_key.read()? {
            Some(key) => ExportEncryption::Key(key),
            None if args.decrypt => ExportEncryption::Plaintext,
            None => ExportEncryption::Unspecified,
        },
        accept_doubts: args.accept_doubts,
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
    exported.doubt.map_or(Ok(Exit::Ok), Err)
}

fn text(exported: &ExportedSnapshot) -> String {
    let there = match exported.files_there {
        0 => String::new(),
        files => format!("; {files} existed already"),
    };
    format!(
        "copy:     {}\nsource:   the snapshot of {} in {}\nsize:     {} in {} files{there}\nduration: {:.1} s",
        exported.copy,
        exported.at,
        exported.archive,
        output::bytes(exported.stored_bytes),
        exported.files,
        exported.seconds
    )
}
