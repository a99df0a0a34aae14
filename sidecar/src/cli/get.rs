//! `get`: the value that a key had.

use std::io::{self, Write};

use pitr_failure::{Code, Exit, Failure};
use pitr_notation::time;
use pitr_queries::Access;
use pitr_queries::key_reader::KeyReader;
use pitr_reader::{KeySelection, Purpose};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::past_args::PastArgs;
use super::versions::{Version, parse_key};
use super::{Outcome, archive, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr get user-0001 --at -10m -s s3://BUCKET/prod
  tikv-pitr get 'vol\\xFDsetting' --at 20:48 --raw -s s3://BUCKET/prod";

/// Arguments of `get`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The key: plain text, text with `\xFD` escapes as `scan` prints it, `hex:6B6579`, or `encoded:` followed by an encoded key in hex.
    key: String,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO,
    /// `latest`, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Print only the raw bytes of the value. By default, non-printable bytes are escaped as `\xFD`.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The value of a key at a point in time.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The key, hex.
    key: String,
    /// The point in time.
    at: time::Shown,
    /// The value at that time.
    #[serde(flatten)]
    version: Version,
    /// Whether the data is proven to be exact.
    verified: bool,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let key = parse_key(&args.key)?;
    let mut source = args
        .past
        .source(args.past.point(args.at.as_deref()).await?)
        .await?;
    source.keys = KeySelection::key(&key);
    let bar = progress::spinner("reading the archive");
    let options = args.past.options().with_access(Access::Lookups);
    let data = KeyReader::open(source, options).await?;
    let at = data.plan().restored;
    let found = data.get(&key).await?;
    bar.finish_and_clear();
    output::warn_of(&data.plan().warnings());
    let trust = data.plan().trust(Purpose::Keys);
    let version = match found {
        Some(found) if found.value.is_some() => Version::from(found),
        _ => {
            let what = format!(
                "the key {} had no value at {}",
                archive::key::printed(&key),
                time::line(at)
            );
            let failure = Failure::new(Code::KeyHadNoValue, what).at(&data.plan().slices.uri);
            return Err(trust.absence(archive::key::with_spelling_hint(failure, &args.key)));
        }
    };
    let value = version.value.clone().unwrap_or_default();
    if args.raw {
        output::written(io::stdout().lock().write_all(&value));
        return trust.require().map(|()| Exit::Ok);
    }
    let report = Report {
        key: hex::encode(&key),
        at: time::show(at),
        version,
        verified: trust.is_exact(),
    };
    args.output
        .show(&report, || archive::key::readable(&value))?;
    trust.require().map(|()| Exit::Ok)
}
