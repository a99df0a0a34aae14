//! `history`: every value that a key had, with its time.

use std::fmt;

use pitr_failure::{Code, Exit, Failure, advice, command};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::output::{self, Lines};
use super::past_args::PastArgs;
use super::versions::{self, parse_key};
use super::{Outcome, archive};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr history user-0001 -s s3://BUCKET/prod
  tikv-pitr history hex:6B6579 --limit 10 -s s3://BUCKET/prod

Versions are listed newest first. The oldest one may come from a snapshot and predate the log.";

/// Arguments of `history`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The key: plain text, text with `\xFD` escapes as `scan` prints it, `hex:6B6579`, or `encoded:` followed by an encoded key in hex.
    key: String,
    /// Omit versions after this point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`,
    /// Unix time, a TSO, `latest`, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Print at most this many versions.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// One version of a key. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Version {
    #[serde(flatten)]
    version: versions::Version,
    /// Whether the log is proven to have every version.
    verified: bool,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let committed = &self.version.committed;
        write!(
            f,
            "{} {}  {}",
            committed.tso,
            committed.local,
            self.version.readable()
        )
    }
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let key = parse_key(&args.key)?;
    let source = args
        .past
        .source(args.past.point(args.at.as_deref()).await?)
        .await?;
    let uri = source.timeline.info().uri.clone();
    let mut history =
        pitr_queries::history::History::open(source, &key, args.past.options()).await?;
    output::warn_of(&history.warnings());
    if history.is_long_term() {
        output::say(
            "warning: this is a long-term state, so only the version that the key had at its time is known",
        );
    }
    let (limit, mut shown) = (args.limit.unwrap_or(u64::MAX), 0);
    let mut out = Lines::new(args.output.json);
    while shown < limit
        && !output::is_refused()
        && let Some(versions) = history.next().await?
    {
        let verified = history.trust().is_exact();
        let most = usize::try_from(limit - shown).unwrap_or(usize::MAX);
        for found in versions.into_iter().take(most) {
            out.print(&Version {
                version: found.into(),
                verified,
            })?;
            shown += 1;
        }
        out.flush();
    }
    let trust = history.trust();
    if shown == 0 && limit > 0 {
        let what = "the archive has no version of the key";
        let failure = Failure::new(Code::KeyHadNoValue, what).at(uri);
        if args.key.starts_with('/') {
            return Err(failure.action(advice![
                "check the key. For a file of a JuiceFS volume, run ",
                command!["volumes history", "PATH", Archive]
            ]));
        }
        return Err(trust.absence(archive::key::with_spelling_hint(failure, &args.key)));
    }
    trust.require().map(|()| Exit::Ok)
}
