//! Flags and output that the verbs of `tables` share.

use std::fmt;

use pitr_catalog::{When, doubts};
use pitr_failure::{Advice, Exit, Failure};
use pitr_notation::time::Point;
use pitr_tables::{Catalog, Since, Source};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cli::output;
use crate::cli::past_args::PastArgs;
use crate::cli::present_args::PresentArgs;

/// How many statements a listing reads at a time.
pub(super) const STATEMENTS_PER_READ: usize = 256;

/// The period that is read.
#[derive(Debug, clap::Args)]
pub(super) struct Interval {
    /// Start of the period: a date and time, `20:48`, `-10m`, `yesterday`, Unix time, a TSO, or the name of a pin. Default: the earliest
    /// restorable time.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub since: Option<String>,
    /// End of the period. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub until: Option<String>,
    #[command(flatten)]
    pub present: PresentArgs,
}

/// Reads the catalog at a point in time, or without one in the whole archive.
pub(super) async fn catalog_at(
    past: &PastArgs,
    present: &PresentArgs,
    at: Option<&str>,
) -> Result<Catalog, Failure> {
    let since = at.map_or(Since::Earliest, |_| Since::End);
    catalog(past, present, since, past.point(at).await?).await
}

/// Reads the catalog in a period.
pub(super) async fn catalog_in(past: &PastArgs, interval: &Interval) -> Result<Catalog, Failure> {
    let since = match &interval.since {
        Some(since) => Since::At(past.start_point(since).await?),
        None => Since::Earliest,
    };
    let until = past.point(interval.until.as_deref()).await?;
    catalog(past, &interval.present, since, until).await
}

/// Waits for the changes up to `until`, reads the catalog, and prints its warnings.
pub(super) async fn catalog(
    past: &PastArgs,
    present: &PresentArgs,
    since: Since,
    until: Option<Point>,
) -> Result<Catalog, Failure> {
    let source = match past.br_archive().await? {
        Some(mut archive) => {
            let (log, when) = (archive.timeline().archive(), When::given(until));
            if archive.has_log() && Box::pin(present.wait_or_warn(log, &when)).await? {
                archive = past.br_archive().await?.unwrap_or(archive);
            }
            let archive = Box::new(archive);
            Source::Br { archive, when }
        }
        None => present.catch_up(past.source(until).await?).await?.into(),
    };
    let catalog = Box::pin(Catalog::read(source, since, &past.options())).await?;
    warn(catalog.warnings());
    Ok(catalog)
}

/// Returns the outcome of a command that has printed its result. `doubt` is that of the rows.
pub(super) fn finish(
    doubt: Option<Failure>,
    catalog: &Catalog,
    past: &PastArgs,
    present: &PresentArgs,
) -> Result<Exit, Failure> {
    doubt.map_or(Ok(()), Err)?;
    if catalog.skips_gap() && !past.accepts_doubts() {
        return Err(doubts::skipped_gap(catalog.period()[0]));
    }
    present.require_reached(catalog.period()[1], past.accepts_doubts())?;
    Ok(Exit::Ok)
}

/// One of several documents, with the verdict on all of them.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::cli) struct Judged<T> {
    #[serde(flatten)]
    pub(super) line: T,
    /// Whether the list is proven to be exact.
    pub(super) verified: bool,
}

impl<T: fmt::Display> fmt::Display for Judged<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.line.fmt(f)
    }
}

/// Prints warnings about what is read.
pub(super) fn warn(warnings: &[String]) {
    output::warn_of(warnings.iter().map(|warning| Advice::parse(warning)));
}

/// Escapes the control characters of a name or a statement, which would break the line or affect the terminal.
pub(super) fn one_line(text: &str) -> String {
    let mut line = String::new();
    for character in text.chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let line = one_line("DROP\nTABLE `订单'\x1b`");
        assert_eq!(line, r"DROP\nTABLE `订单'\u{1b}`");
    }
}
