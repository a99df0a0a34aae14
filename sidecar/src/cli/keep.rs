//! `keep` and `release`: hold a moment of an archive against `log truncate`, and let go of it.

use pitr_archive::{Archive, Env};
use pitr_failure::Exit;
use pitr_format::Ts;
use pitr_timeline::holds::{self, Hold};
use pitr_timeline::{Timeline, When, resolve};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, StorageArgs, optional_point};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr keep before-upgrade -s s3://BUCKET/prod
  tikv-pitr keep audit --at -3d -s s3://BUCKET/prod
  tikv-pitr keep -s s3://BUCKET/prod

A pin protects its point in time, and all later ones, from `log truncate` and from the retention
period of `serve`.";

/// Arguments of `keep`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// Name of the pin to create. Without a name, all pins are listed.
    name: Option<String>,
    /// Earliest point in time that must remain restorable: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`,
    /// `-10m`, Unix time, a TSO or `latest`. Default: `latest`.
    #[arg(
        long,
        value_name = "TIME",
        allow_hyphen_values = true,
        requires = "name"
    )]
    at: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

const RELEASE_EXAMPLES: &str = "\
Examples:
  tikv-pitr release before-upgrade -s s3://BUCKET/prod

Nothing is deleted until the next truncation.";

/// Arguments of `release`.
#[derive(Debug, clap::Args)]
#[command(after_help = RELEASE_EXAMPLES)]
pub struct ReleaseArgs {
    #[command(flatten)]
    storage: StorageArgs,
    /// Name of the pin to remove.
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

/// The pins of an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// All current pins, earliest first.
    held: Vec<Hold>,
}

/// Runs `keep`.
pub async fn run(args: Args) -> Outcome {
    let storage = args.storage.storage.open_existing()?;
    let archive = Archive::open(storage, Env::default()).await?;
    if let Some(name) = &args.name {
        let at = optional_point(args.at.as_deref())?;
        let inventory = Timeline::of(archive.clone())
            .await?
            .inventory(Some(Ts::MAX))
            .await?;
        let at = resolve(&archive, &inventory.facts, &When::given(at))?;
        let pin = holds::keep(&archive, name, at).await?;
        return show(archive.storage(), args.output, |_| line(&pin)).await;
    }
    show(archive.storage(), args.output, list).await
}

/// Runs `release`.
pub async fn release(args: ReleaseArgs) -> Outcome {
    let archive = Archive::open(args.storage.storage.open_existing()?, Env::default()).await?;
    holds::release(&archive, &args.name).await?;
    let text = |remaining: &[Hold]| format!("released {}\n{}", args.name, list(remaining));
    show(archive.storage(), args.output, text).await
}

async fn show(
    storage: &pitr_storage::SharedStorage,
    output: OutputArgs,
    text: impl FnOnce(&[Hold]) -> String,
) -> Outcome {
    // With the catalog as it is now.
    let archive = Archive::open(storage.clone(), Env::default()).await?;
    let report = Report {
        held: holds::list(&archive).await?,
    };
    output.show(&report, || text(&report.held))?;
    Ok(Exit::Ok)
}

fn line(pin: &Hold) -> String {
    format!(
        "{} protects {} and all later points in time from deletion",
        pin.name, pin.at
    )
}

fn list(pins: &[Hold]) -> String {
    if pins.is_empty() {
        return "the archive has no pins".to_owned();
    }
    pins.iter().map(line).collect::<Vec<_>>().join("\n")
}
