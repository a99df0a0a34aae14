//! `volumes`: the JuiceFS volumes of a cluster, or those of an archive.

use std::sync::Arc;

use pitr_archive::Env;
use pitr_buckets::StorageUrl;
use pitr_buckets::storage_url::environment;
use pitr_daemon::storage;
use pitr_failure::{Exit, Failure};
use pitr_reader::{Begin, LogSource, Policy, Purpose, Trust};
use pitr_recovery_window::ArchiveFacts;
use pitr_restore_worker::Progress;
use pitr_tasks::volumes::{self, Role, Volume};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::key_args::KeyArgs;
use super::reading::reading;
use super::{
    Outcome, interruptible, output, progress, volumes_check, volumes_find, volumes_hide,
    volumes_history, volumes_ls, volumes_own, volumes_recover, volumes_undelete, volumes_undo,
};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes -u PD:2379
  tikv-pitr volumes --count -u PD:2379
  tikv-pitr volumes --metadata-only vol -u PD:2379
  tikv-pitr volumes -s s3://BUCKET/prod";

/// Arguments of `volumes`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    pd: PdArgs,
    /// List the volumes in this archive instead of a cluster. This reads and sorts the whole archive, like a restore, and counts all keys.
    #[arg(
        short = 's',
        long = "storage",
        value_name = "URL",
        conflicts_with = "pd"
    )]
    storage: Option<StorageUrl>,
    /// With `--storage`: continue even if changes are missing from the archive.
    #[arg(long, requires = "storage", hide_short_help = true)]
    accept_gaps: bool,
    /// With `--storage`: continue even if a volume was destroyed and formatted again. The keys of both volumes are counted.
    #[arg(long, requires = "storage", hide_short_help = true)]
    accept_destroyed: bool,
    /// With `--storage`: exit with 0 although the archive is unproven.
    #[arg(long, requires = "storage", hide_short_help = true)]
    accept_doubts: bool,
    /// Count the keys of each volume. This reads all of its metadata.
    #[arg(long)]
    count: bool,
    /// Protect only the metadata of this volume: `status` no longer requires its trash or its bucket to cover the retention period. The choice
    /// is stored in PD.
    #[arg(long, value_name = "NAME", conflicts_with = "storage")]
    metadata_only: Option<String>,
    /// Take `--metadata-only` back.
    #[arg(long, requires = "metadata_only", hide_short_help = true)]
    revoke: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// What can be done with one of them.
#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// List a folder at a point in time.
    Ls(volumes_ls::Args),
    /// Find paths by a pattern, including deleted ones.
    Find(volumes_find::Args),
    /// List the versions of a file, or the bursts of destructive changes in a folder.
    History(volumes_history::Args),
    /// Copy a deleted folder or file from a point in time into a directory.
    Recover(volumes_recover::Args),
    /// Undo a burst of deletions, overwrites, renames or permission changes in a mounted volume.
    Undo(volumes_undo::Args),
    /// Check whether the bucket still has the contents of the files at a point in time.
    Check(volumes_check::Args),
    /// Restore deleted file contents in a bucket that retains deleted objects.
    Undelete(volumes_undelete::Args),
    /// Hide the objects that `undelete` restored.
    Hide(volumes_hide::Args),
    /// Let a restored volume delete contents in its bucket, once it replaces the original.
    Own(volumes_own::Args),
}

/// The volumes.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// By path.
    volumes: Vec<Volume>,
    /// Whether the archive is proven to be exact; absent for a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    verified: Option<bool>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    match args.verb {
        Some(Verb::Ls(args)) => {
            interruptible(|| reading(args.volume.past.url(), volumes_ls::run(args))).await
        }
        Some(Verb::Find(args)) => {
            interruptible(|| reading(args.volume.past.url(), volumes_find::run(args))).await
        }
        Some(Verb::History(args)) => {
            interruptible(|| reading(args.volume.past.url(), volumes_history::run(args))).await
        }
        Some(Verb::Recover(args)) => {
            let url = args.past.url();
            interruptible(|| reading(url, volumes_recover::run(args))).await
        }
        Some(Verb::Undo(args)) => {
            let url = args.past.url();
            interruptible(|| reading(url, volumes_undo::run(args))).await
        }
        Some(Verb::Check(args)) => {
            let url = args.volume.past.url();
            interruptible(|| reading(url, volumes_check::run(args))).await
        }
        // A restore may be a part of it, which ends in order at a signal.
        Some(Verb::Undelete(args)) => volumes_undelete::run(args).await,
        Some(Verb::Hide(args)) => interruptible(|| volumes_hide::run(args)).await,
        Some(Verb::Own(args)) => interruptible(|| volumes_own::run(args)).await,
        None => interruptible(|| list(args)).await,
    }
}

async fn list(args: Args) -> Outcome {
    let (volumes, trust) = match &args.storage {
        Some(url) => {
            let (volumes, trust) = of_archive(url, &args).await?;
            (volumes, Some(trust))
        }
        None => {
            let cluster = args.pd.connect().await?;
            if let Some(volume) = &args.metadata_only {
                volumes::metadata_only::set(&cluster, volume, !args.revoke).await?;
            }
            let bar = progress::counter("keys read");
            let volumes =
                volumes::list(&cluster, args.count, &environment(), |keys| bar.inc(keys)).await?;
            bar.finish_and_clear();
            (volumes, None)
        }
    };
    let report = Report {
        volumes,
        verified: trust.as_ref().map(Trust::is_exact),
    };
    args.output.show(&report, || text(&report.volumes))?;
    trust.as_ref().map_or(Ok(()), Trust::require)?;
    Ok(Exit::Ok)
}

async fn of_archive(url: &StorageUrl, args: &Args) -> Result<(Vec<Volume>, Trust), Failure> {
    let archive = args.keys.attach_to(url)?;
    let timeline = storage::timeline(&archive, Env::default(), std::env::temp_dir()).await?;
    let facts = ArchiveFacts::read(&timeline).await?;
    let log_only = facts
        .recoverable
        .as_ref()
        .is_some_and(|window| window.needs_full_copy);
    let log_min = timeline.info().log_min();
    let source = LogSource {
        policy: Policy {
            begin: Begin::of(None, log_only),
            accept_gaps: args.accept_gaps,
            accept_destroyed: args.accept_destroyed,
            accept_doubts: args.accept_doubts,
            ..Policy::default()
        },
        ..LogSource::whole(timeline)
    };
    let state = source.open().await?;
    output::warn_of(&state.warnings());
    let progress = Arc::new(Progress::default());
    let reading = volumes::of_archive(&state, log_min, std::env::temp_dir(), progress.clone());
    let volumes = progress::restoring(reading, &progress).await?;
    Ok((volumes, state.trust(Purpose::Keys)))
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
        match volume.role {
            Some(Role::MetadataOnly) => line.push_str("  metadata only"),
            Some(Role::Copy) => line.push_str("  restored copy"),
            Some(Role::Owner) | None => {}
        }
        for warning in &volume.warnings {
            line.push_str(&format!("\n  warning: {warning}"));
        }
        line
    });
    lines.collect::<Vec<_>>().join("\n")
}
