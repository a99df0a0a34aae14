//! `scan`: the keys and values of a moment.

use std::fmt;

use bytes::Bytes;
use futures::TryStreamExt;
use pitr_failure::Exit;
use pitr_queries::key_reader::KeyReader;
use pitr_reader::{KeySelection, Purpose};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, RangeArgs};
use super::output::{self, Lines};
use super::past_args::PastArgs;
use super::versions::Version;
use super::{Outcome, archive};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr scan --prefix user- --at -10m -s s3://BUCKET/prod
  tikv-pitr scan --range 6B31:6B39 --limit 10 -s s3://BUCKET/prod";

/// Arguments of `scan`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    ranges: RangeArgs,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO,
    /// `latest`, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Print at most this many keys.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A key and its value at a point in time. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Entry {
    /// The key, hex.
    #[serde(serialize_with = "const_hex::serde::no_prefix::serialize")]
    #[schemars(with = "String")]
    key: Bytes,
    /// The value at that time.
    #[serde(flatten)]
    version: Version,
    /// Whether the data is proven to be exact.
    verified: bool,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = archive::key::printed(&self.key);
        write!(f, "{key}  {}", self.version.readable())
    }
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let wanted = args.ranges.sorted_with_escapes()?;
    let mut source = args
        .past
        .source(args.past.point(args.at.as_deref()).await?)
        .await?;
    source.keys = KeySelection::of(wanted.clone());
    let data = KeyReader::open(source, args.past.options()).await?;
    output::warn_of(&data.plan().warnings());
    let ranges = match wanted {
        none if none.is_empty() => vec![pitr_notation::ranges::everything()],
        ranges => ranges,
    };
    let limit = args.limit.unwrap_or(u64::MAX);
    let mut left = limit;
    let mut out = Lines::new(args.output.json);
    let mut pages = data.pages(&ranges);
    while left > 0
        && !output::is_refused()
        && let Some(page) = pages.try_next().await?
    {
        let verified = data.plan().trust(Purpose::Keys).is_exact();
        let most = usize::try_from(left).unwrap_or(usize::MAX);
        for (key, found) in page.into_iter().take(most) {
            left -= 1;
            out.print(&Entry {
                key,
                version: found.into(),
                verified,
            })?;
        }
        out.flush();
    }
    if limit > 0 && left == limit {
        for prefix in &args.ranges.prefixes {
            if let Some(hint) = archive::key::spelling_hint(prefix) {
                output::say(&format!("note: no key starts with `{prefix}`. {hint}"));
            }
        }
    }
    data.plan()
        .trust(Purpose::Keys)
        .require()
        .map(|()| Exit::Ok)
}
