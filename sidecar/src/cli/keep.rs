//! `keep` and `release`: hold a moment of an archive against `log truncate`, and let go of it.

use pitr_archive::{Archive, Env};
use pitr_operations::failure::Exit;
use pitr_operations::time::local_now;
use pitr_operations::timeline::checkpoint_or;
use pitr_operations::timeline::holds::{self, Hold};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, StorageArgs, optional_point};
use crate::storage;

/// Arguments of `keep`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    /// What to call it. Without a name all that is held is listed.
    name: Option<String>,
    /// The first moment that has to stay restorable: a TSO, `2026-11-22 20:48`, `-7d`. Default: `latest`.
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

/// Arguments of `release`.
#[derive(Debug, clap::Args)]
pub struct ReleaseArgs {
    #[command(flatten)]
    storage: StorageArgs,
    /// What it was called.
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

/// What both print.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// All that is held now, earliest first.
    held: Vec<Hold>,
}

/// Runs `keep`.
pub async fn run(args: Args) -> Outcome {
    let storage = storage::open_existing(&args.storage.storage)?;
    let archive = Archive::open(storage, Env::default()).await?;
    if let Some(name) = &args.name {
        let at = optional_point(args.at.as_deref())?;
        let at = checkpoint_or(&archive, at.as_ref(), local_now())?;
        holds::keep(&archive, name, at).await?;
    }
    show(archive.storage(), args.output).await
}

/// Runs `release`.
pub async fn release(args: ReleaseArgs) -> Outcome {
    let archive = Archive::open(
        storage::open_existing(&args.storage.storage)?,
        Env::default(),
    )
    .await?;
    holds::release(&archive, &args.name).await?;
    show(archive.storage(), args.output).await
}

async fn show(storage: &pitr_storage::SharedStorage, output: OutputArgs) -> Outcome {
    // With the catalog as it is now.
    let archive = Archive::open(storage.clone(), Env::default()).await?;
    let report = Report {
        held: holds::list(&archive).await?,
    };
    output.show(&report, || match &report.held[..] {
        [] => "nothing is held".to_owned(),
        held => {
            let line = |hold: &Hold| format!("{}: every moment from {} on", hold.name, hold.at);
            held.iter().map(line).collect::<Vec<_>>().join("\n")
        }
    })?;
    Ok(Exit::Ok)
}
