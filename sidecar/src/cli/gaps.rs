//! `gaps`: whether an archive holds every change, by its metadata alone. Needs the storage alone.

use pitr_archive::Env;
use pitr_archive::verdict::Grade;
use pitr_catalog::When;
use pitr_daemon::storage;
use pitr_failure::{Code, Exit, Failure, NextCommand};
use pitr_reader::Consent;
use pitr_recovery_window::assessment;

use super::args::{OutputArgs, StorageArgs, point_at};
use super::completeness_report::{self, CompletenessReport};
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr gaps -s s3://BUCKET/prod
  tikv-pitr gaps --at -1h -s s3://BUCKET/prod

This reads only metadata. `verify data` also checks the contents of every object.";

/// Arguments of `gaps`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    /// Check only up to this point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix
    /// time, a TSO, `latest`, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(
        long,
        visible_alias = "restored-ts",
        value_name = "TIME",
        allow_hyphen_values = true
    )]
    at: Option<String>,
    /// Exit with 0 although the point in time is unproven, as in a log that only BR has run.
    #[arg(long, hide_short_help = true)]
    accept_doubts: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let url = &args.storage.storage;
    let point = point_at(url, args.at.as_deref()).await?;
    let timeline = storage::timeline(url, Env::default(), std::env::temp_dir()).await?;
    let bar = progress::spinner("reading metadata");
    let found = assessment::find_gaps(&timeline, &When::given(point)).await;
    bar.finish_and_clear();
    let found = &found?;
    args.output.show(&CompletenessReport::of(found), || {
        completeness_report::text(found)
    })?;
    args.output.warn(&timeline.info().warnings());
    if found.has_earlier_losses() {
        output::say(&format!(
            "warning: parts of the archive are missing or damaged. Points in time that need them cannot be restored, unless the \
             objects are recovered with {} or from an older version of the bucket",
            output::advice(NextCommand::archive_repair())
        ));
    }
    found.completeness.require()?;
    // The log may be complete, and still be of no use without the snapshot before it.
    if let Some(lost) = found.archive.damaged_snapshots.last()
        && found.grade() == Grade::Refused
    {
        let what = format!(
            "no usable snapshot precedes this point in time: {}",
            lost.what
        );
        return Err(Failure::new(Code::ArchiveDamaged, what).at(&timeline.info().uri));
    }
    let consent = Consent {
        doubts: args.accept_doubts,
        ..Consent::default()
    };
    found.trust(&timeline, consent).require().map_err(|failure| {
        let failure = failure.effect("a restore to this point in time would exit with 23");
        match failure.code {
            Code::Unproven => failure.action("choose an earlier time or one after the next snapshot, or accept this one with `--accept-doubts`"),
            _ => failure.action("choose an earlier time, or one after the next snapshot"),
        }
    })?;
    Ok(Exit::Ok)
}
