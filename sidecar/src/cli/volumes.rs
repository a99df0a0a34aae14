//! `volumes`: the JuiceFS volumes of a cluster, or those of an archive.

use std::sync::Arc;

use pitr_archive::{Archive, Env};
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::recovery_window::ArchiveFacts;
use pitr_operations::restore::plan::{LogSource, RestorePlan};
use pitr_operations::volumes::{self, Volume};
use pitr_restore_worker::Progress;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::reading::reading;
use super::{Outcome, interruptible, progress, volumes_check, volumes_hide, volumes_undelete};
use crate::storage;

/// Arguments of `volumes`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    pd: PdArgs,
    /// Look into this archive instead. All of it is read and sorted, as by a restore, and every key is counted.
    #[arg(
        short = 's',
        long = "storage",
        value_name = "URL",
        conflicts_with = "pd"
    )]
    storage: Option<String>,
    /// Count the keys of each volume, which reads all of its metadata.
    #[arg(long)]
    count: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// What can be done with one of them.
#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Say which files of a volume could be read as they were: whether the bucket still has their contents.
    Check(volumes_check::Args),
    /// Show contents again that were deleted, in a bucket that keeps them.
    Undelete(volumes_undelete::Args),
    /// Hide again what `undelete` showed.
    Hide(volumes_hide::Args),
}

/// The volumes.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// By path.
    volumes: Vec<Volume>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    match args.verb {
        Some(Verb::Check(args)) => {
            let url = args.volume.past.url();
            interruptible(|| reading(url, volumes_check::run(args))).await
        }
        // A restore may be a part of it, which ends in order at a signal.
        Some(Verb::Undelete(args)) => volumes_undelete::run(args).await,
        Some(Verb::Hide(args)) => interruptible(|| volumes_hide::run(args)).await,
        None => interruptible(|| list(args)).await,
    }
}

async fn list(args: Args) -> Outcome {
    let volumes = match &args.storage {
        Some(url) => of_archive(url).await?,
        None => {
            let cluster = args.pd.connect().await?;
            let bar = progress::counter("keys read");
            let volumes = volumes::list(&cluster, args.count, &storage::environment(), |keys| {
                bar.inc(keys)
            })
            .await?;
            bar.finish_and_clear();
            volumes
        }
    };
    let report = Report { volumes };
    args.output.show(&report, || text(&report.volumes))?;
    Ok(Exit::Ok)
}

async fn of_archive(url: &str) -> Result<Vec<Volume>, Failure> {
    let archive = Archive::open(storage::open_existing(url)?, Env::default()).await?;
    let facts = ArchiveFacts::read(archive.storage(), &archive.info).await?;
    let log_min = archive.info.log_min();
    let source = LogSource {
        log_only: facts
            .state
            .recoverable
            .is_some_and(|window| window.needs_full_copy),
        ..LogSource::whole(archive)
    };
    let plan = RestorePlan::of_log(source).await?;
    let progress = Arc::new(Progress::default());
    let reading = volumes::of_archive(&plan, log_min, std::env::temp_dir(), progress.clone());
    progress::restoring(reading, &progress).await
}

fn text(volumes: &[Volume]) -> String {
    if volumes.is_empty() {
        return "no JuiceFS volume was found".to_owned();
    }
    let lines = volumes.iter().map(|volume| {
        let known = |text: &Option<String>| text.clone().unwrap_or("?".to_owned());
        let mut line = format!(
            "{:?}  name {:?}  uuid {}",
            volume.path,
            known(&volume.name),
            known(&volume.uuid)
        );
        if let (Some(keys), Some(bytes)) = (volume.keys, volume.bytes) {
            line.push_str(&format!("  {keys} keys, {bytes} bytes"));
        }
        for warning in &volume.warnings {
            line.push_str(&format!("\n  warning: {warning}"));
        }
        line
    });
    lines.collect::<Vec<_>>().join("\n")
}
