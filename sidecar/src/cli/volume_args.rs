//! Flags and output that `volumes ls`, `find` and `history` share.

use std::sync::OnceLock;

use pitr_buckets::storage::quoted;
use pitr_catalog::doubts;
use pitr_failure::{Code, Failure};
use pitr_juicefs::bursts::Start;
use pitr_juicefs::diff::Differences;
use pitr_juicefs::model::volumes;
use pitr_juicefs::search::Archived;
use pitr_notation::time;
use pitr_queries::Access;
use pitr_reader::{KeySelection, LogSource, Trust};
use pitr_tikv::juicefs::range_of;

use super::args::OutputArgs;
use super::diff::FileType;
use super::past_args::PastArgs;
use super::present_args::PresentArgs;
use super::{Outcome, output};

/// A volume in an archive.
#[derive(Debug, clap::Args)]
pub(super) struct ArchivedVolume {
    /// The volume, named by the path in its metadata URL. Default: the only volume in the archive.
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    #[command(flatten)]
    pub past: PastArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl ArchivedVolume {
    /// Returns the name of the volume, and the source with only its keys.
    pub async fn select(&self, mut source: LogSource) -> Result<(String, LogSource), Failure> {
        let volume = match &self.volume {
            Some(volume) => volume.clone(),
            None => volumes::only(source.clone(), &self.past.options()).await?,
        };
        source.keys = KeySelection::of(vec![range_of(&volume)]);
        Ok((volume, source))
    }
}

/// The time that is searched.
#[derive(Debug, clap::Args)]
pub(super) struct Interval {
    /// Start of the search: a date and time, `20:48`, `-10m`, `yesterday`, Unix time, a TSO. Default: the earliest restorable time.
    #[arg(long = "since", value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// End of the search. Default: now.
    #[arg(
        long = "until",
        value_name = "TIME",
        allow_hyphen_values = true,
        hide_short_help = true
    )]
    to: Option<String>,
    #[command(flatten)]
    present: PresentArgs,
    /// Set if a gap has kept the search from reading the whole period.
    #[arg(skip)]
    skipped_gap: OnceLock<Failure>,
}

impl Interval {
    /// Returns the name of the volume, its log, and where that starts.
    pub async fn open(
        &self,
        volume: &ArchivedVolume,
        access: Access,
    ) -> Result<(String, Differences, Start), Failure> {
        let since = match &self.from {
            Some(from) => Some(volume.past.start_point(from).await?),
            None => None,
        };
        let until = volume.past.point(self.to.as_deref()).await?;
        let whole = volume.past.source(until).await?;
        let (name, source) = volume.select(self.present.catch_up(whole).await?).await?;
        let archived = Archived::read(&source).await?;
        let asked = since
            .as_ref()
            .map(|from| from.resolve(source.when.now, Some(archived.end)))
            .transpose()?;
        let from = asked.unwrap_or_default().max(archived.first());
        if asked.is_some_and(|asked| asked < from) {
            let mut start = source.clone();
            start.when.point = since;
            if matches!(start.is_before_log().await, Ok(true)) {
                output::say(&format!(
                    "warning: only the time since {} is searched, because `--since` is a long-term state; `--until` searches such a state",
                    time::line(from)
                ));
            }
        }
        let log = archived
            .open_since(from, &volume.past.options().with_access(access))
            .await?;
        output::warn_of(log.warnings());
        if log.data().plan().long_term().is_some() {
            output::say(
                "warning: only the long-term state is searched; the changes that led to it are not known",
            );
        }
        if let Some(warning) = archived.unflushed() {
            output::say(&format!("warning: {warning}"));
        }
        if log.moments()[0] > from {
            output::say(&format!(
                "warning: only the time since {} is searched, because changes are missing before it; `--until` selects an earlier period",
                time::line(log.moments()[0])
            ));
            if !volume.past.accepts_doubts() {
                self.skipped_gap
                    .get_or_init(|| doubts::skipped_gap(log.moments()[0]));
            }
        }
        let start = archived.start_of(&log, from);
        Ok((name, log, start))
    }

    /// Returns the outcome of a search in `log`, which has to cover the whole requested period.
    pub fn judge(&self, volume: &ArchivedVolume, log: &Differences, searched: Outcome) -> Outcome {
        let end = log.moments()[1];
        let reached = match self.skipped_gap.get() {
            Some(failure) => Err(failure.clone()),
            None => self
                .present
                .require_reached(end, volume.past.accepts_doubts()),
        };
        match judge(&log.trust_at(end), searched) {
            Ok(exit) => reached.map(|()| exit),
            Err(failure) => Err(absence(failure, reached)),
        }
    }
}

/// What was not found may be among the latest changes, if the archive has not `reached` those. Other failures stay.
pub(super) fn absence(failure: Failure, reached: Result<(), Failure>) -> Failure {
    match reached {
        Err(behind) if failure.code == Code::KeyNotInLog => Failure {
            what: format!("{}; {}", failure.what, behind.what),
            ..behind
        },
        _ => failure,
    }
}

/// Returns the outcome of a command that has printed what it has read, or has found nothing.
pub(super) fn judge(trust: &Trust, read: Outcome) -> Outcome {
    match read {
        Ok(exit) => trust.require().map(|()| exit),
        Err(absent) if absent.code == Code::KeyNotInLog => Err(trust.absence(absent)),
        failed => failed,
    }
}

/// Prints the notes of a lookup: why the stored path differs from the typed one.
pub(super) fn say_notes(notes: &[String]) {
    for note in notes {
        output::say(&format!("note: {note}"));
    }
}

/// Returns a path as an argument for a shell, with a trailing slash for a folder.
pub(super) fn path_argument(path: &str, file_type: FileType) -> String {
    quoted(&format!(
        "{path}{}",
        if file_type == FileType::Folder {
            "/"
        } else {
            ""
        }
    ))
}
