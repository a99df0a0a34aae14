//! `archive find`: every record of one key, or of all keys with a text in them, in the order in which the archive
//! got them.

use std::time::Duration;

use pitr_archive::inspect::{self, Keys, Wanted};
use pitr_archive::{Archive, Env};
use pitr_catalog::{When, archive};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_juicefs::bursts::{Earlier, Start};
use pitr_juicefs::folder_deletions::FolderDeletions;
use pitr_notation::time::{self, Point};

use super::super::args::{OutputArgs, StorageArgs};
use super::super::{Outcome, output, progress};
use super::key::{self, KeyTextError};
use super::printer::Printer;
use super::record::Record;
use super::window::WindowArgs;
use crate::cli::key_args::KeyArgs;
use crate::cli::present_args::PresentArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr archive find user-0001 -s s3://BUCKET/prod
  tikv-pitr archive find --contains photos --since -2h -s s3://BUCKET/prod

JuiceFS stores each file or folder name in its own key. The second example shows when an entry
named `photos` was created (put) and when it was deleted or renamed (delete). For a folder that
was deleted with its files, it also prints the last point in time at which the folder was
complete.";

/// The newest deleted folders that are named.
const MAX_FOLDERS_SHOWN: usize = 5;

/// Arguments of `archive find`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The key: plain text, text with `\xFD` escapes as `scan` prints it, `hex:6B6579`, or `encoded:` followed by an encoded key in hex.
    #[arg(required_unless_present = "contains")]
    key: Option<String>,
    /// Find all keys that contain this text, or these `hex:` bytes. This reads every log file in the time range.
    #[arg(long, value_name = "TEXT", conflicts_with = "key")]
    contains: Option<String>,
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    #[command(flatten)]
    window: WindowArgs,
    #[command(flatten)]
    present: PresentArgs,
    #[command(flatten)]
    crypter: KeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let keys = keys(&args).map_err(|error| Failure::from_error(Code::BadArguments, &error))?;
    let url = args.crypter.attach_to(&args.storage.storage)?;
    let storage = url.open_existing()?;
    let span = args.window.resolve(&storage).await?;
    // The advice on deleted folders would otherwise name an earlier deletion. A damaged head does not prevent the search.
    if args.contains.is_some()
        && let Ok(archive) = Archive::open(storage.clone(), Env::default()).await
    {
        let until = When::given((span.to < Ts::MAX).then_some(Point::Tso(span.to)));
        Box::pin(args.present.wait_or_warn(&archive, &until)).await?;
    }
    let (text, searched) = match keys {
        // Records of other keys tell what was in a folder with this text in its name.
        Keys::With(text) => (Some(text), Keys::With(Vec::new())),
        one => (None, one),
    };
    let mut folders = text.clone().map(FolderDeletions::with);
    let mut found = 0;
    let bar = progress::counter("metas read");
    let mut printer = Printer::new(args.output.json, bar, |out, record| {
        if let (Some(folders), Some(write)) = (&mut folders, &record.write) {
            folders.add(&record.key, write, record.ts);
        }
        match &text {
            Some(text) if !contains(&record.key, text) => return Ok(()),
            _ => out.print(&Record::from(record))?,
        }
        found += 1;
        Ok(())
    });
    let (from, to) = (span.from, span.to);
    let wanted = Wanted {
        keys: searched,
        span,
    };
    let searched = inspect::search(&storage, &Env::default(), &wanted, &mut printer).await;
    searched.map_err(|error| super::failure(error, storage.uri()))?;
    let damages = printer.end()?;
    if found == 0 && !damages.any() {
        let what = if text.is_none() {
            "the log has no record of the key in that time"
        } else {
            "the log has no record of a key with this text in that time"
        };
        let end = archive::info(storage.as_ref()).await?.log_max;
        let failure = not_found(what, end, to, time::local_now()).at(storage.uri());
        let given = args.contains.as_deref().or(args.key.as_deref());
        return Err(key::with_spelling_hint(failure, given.unwrap_or_default()));
    }
    if let Some(folders) = &folders {
        // The records were printed even if the head of the archive is unreadable.
        let (first, is_truncated) = match archive::info(storage.as_ref()).await {
            Ok(info) => (info.log_min(), !info.truncate_safepoint.is_zero()),
            Err(_) => (Ts::ZERO, false),
        };
        show_deleted(folders, Start::in_log(from, first, is_truncated));
    }
    damages.judge(&storage.uri())
}

/// The failure of a search that found nothing. `end`: up to when the archive has changes; `to`: up to when they were searched.
fn not_found(what: &str, end: Option<Ts>, to: Ts, now: Ts) -> Failure {
    let failure = Failure::new(Code::KeyNotInLog, what);
    let Some(end) = end else {
        return failure
            .effect("the archive contains no changes yet")
            .action("wait for the first flush, and search again");
    };
    if to <= end {
        return failure;
    }
    let behind = humantime::format_duration(Duration::from_secs(time::lag(now, end).as_secs()));
    failure
        .effect(format!(
            "the archive ends at {}, {behind} ago: later changes are not in it yet",
            time::show(end).local
        ))
        .action(
            "if the key was changed after that, wait for the next flush, and search again. Otherwise check its form (raw text, \
             `hex:`, `encoded:`) and the times",
        )
}

/// Says to which moment a deleted folder comes back with everything that was in it.
fn show_deleted(folders: &FolderDeletions, start: Start) {
    let found = folders.found();
    for folder in found.iter().rev().take(MAX_FOLDERS_SHOWN).rev() {
        let may_be_cut = start.earlier != Earlier::Unarchived && folder.may_begin_before(start.at);
        let remedy = if folder.was_written {
            output::advice(advice![
                "Files were added in between, so no single point in time may have all of it: ",
                command!["volumes history", "--bursts", Archive],
                " lists the deletions separately"
            ])
        } else if may_be_cut {
            format!(
                "To recover what it contained then, use `--at {}`",
                time::argument(folder.whole_until())
            )
        } else {
            format!(
                "To recover all of it, use `--at {}`",
                time::argument(folder.whole_until())
            )
        };
        output::say(&format!(
            "note: the folder {:?} of the JuiceFS volume {:?} was deleted at {}; the deletion of its contents started at {}. {remedy}",
            folder.name,
            folder.volume,
            time::show(folder.deleted).local,
            time::show(folder.first).local
        ));
        if may_be_cut {
            let (warning, advice) = (start.warning("the deletion"), start.advice());
            output::say(&format!("warning: {warning}; {advice}"));
        }
    }
    if found.len() > MAX_FOLDERS_SHOWN {
        let more = found.len() - MAX_FOLDERS_SHOWN;
        output::say(&format!(
            "note: {more} more folders with this text were deleted earlier"
        ));
    }
    if folders.is_cut() {
        output::say(
            "note: not all deleted folders were examined: narrow the time range with `--since` and `--until`",
        );
    }
}

fn contains(key: &[u8], text: &[u8]) -> bool {
    text.is_empty() || key.windows(text.len()).any(|part| part == text)
}

fn keys(args: &Args) -> Result<Keys, KeyTextError> {
    match (&args.contains, &args.key) {
        (Some(text), _) => key::parse_part(text).map(Keys::With),
        (None, key) => key::parse(key.as_deref().unwrap_or_default()).map(Keys::One),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_right_after_an_accident_says_how_far_the_archive_reaches() {
        let at = |second: u64| Ts::compose(second * 1000, 0);
        let failure = not_found("nothing", Some(at(100)), Ts::MAX, at(115));
        assert!(failure.effect.contains("15s ago"), "{failure}");
        assert!(failure.action.contains("next flush"), "{failure}");
        let older = not_found("nothing", Some(at(100)), at(90), at(115));
        assert!(!older.action.contains("next flush"), "{older}");
        assert!(
            not_found("nothing", None, Ts::MAX, at(1))
                .action
                .contains("first flush")
        );
    }
}
