//! `snapshot create`: a new snapshot in an archive, of the cluster or from the archive itself.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pitr_buckets::StorageUrl;
use pitr_buckets::storage::keys_of_task;
use pitr_buckets::storage_url::environment_with;
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_snapshots::backup::{Progress, Request};
use pitr_snapshots::due;
use pitr_tasks::log;
use pitr_tikv::cluster::Cluster;

use super::args::{OutputArgs, PdArgs};
use super::key_args::KeyArgs;
use super::verify_restore::RoomArgs;
use super::{Outcome, backup_txn, snapshot_from_archive};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr snapshot create -u PD:2379
  tikv-pitr snapshot create --from-archive -s s3://BUCKET/prod --at -7d

Restores to a later time begin with the new snapshot. After an interruption, run the command again.";

/// Arguments of `snapshot create`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// The task whose archive gets the snapshot. Default: the only task.
    #[arg(long, value_name = "NAME")]
    task_name: Option<String>,
    /// The archive that gets the snapshot.
    #[arg(short = 's', long, value_name = "URL")]
    storage: Option<StorageUrl>,
    /// Build the snapshot from the previous one and the log, without the cluster. It lacks changes that are in no log.
    #[arg(long, requires = "storage", conflicts_with_all = ["pd", "task_name", "ratelimit"])]
    from_archive: bool,
    /// With `--from-archive`: the point in time of the snapshot. Default: `latest`.
    #[arg(
        long,
        value_name = "TIME",
        allow_hyphen_values = true,
        requires = "from_archive"
    )]
    at: Option<String>,
    /// Maximum write rate of each store: MiB per second, or a size such as `500KiB`. Default: no limit.
    #[arg(long, value_name = "RATE", value_parser = super::args::rate)]
    ratelimit: Option<u64>,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    room: RoomArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    if let Some(url) = args.storage.as_ref().filter(|_| args.from_archive) {
        let archive = args.keys.attach_to(url)?;
        let making =
            snapshot_from_archive::make(&archive, args.at.as_deref(), &args.room, args.output);
        return Box::pin(making).await;
    }
    let cluster = args.pd.connect().await?;
    let task = choose_task(&cluster, &args).await?;
    let rate_limit = args.ratelimit.unwrap_or_default();
    let clouds = environment_with(args.storage.as_ref());
    let request = Request {
        keys: keys_of_task(&task.info, &args.keys.read()?)?,
        storage: clouds
            .with_working_keys(task.info.storage.unwrap_or_default())
            .await,
        clouds,
        ranges: task.ranges,
        at: None,
        archive: None,
        rate_limit: Arc::new(AtomicU64::new(rate_limit)),
        written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
    };
    backup_txn::announce(&cluster, &request).await;
    let progress = Progress::default();
    // No snapshot is younger than no time at all, so one is always due.
    let taking = due::protect(
        &cluster,
        request,
        Some(Duration::ZERO),
        Duration::ZERO,
        &progress,
    );
    if let Some(report) = backup_txn::shown(taking, &progress).await? {
        args.output
            .show(&report, || backup_txn::text(&report, args.output.verbose))?;
    }
    Ok(Exit::Ok)
}

/// The only task that matches `--task-name` and `-s`.
async fn choose_task(cluster: &Cluster, args: &Args) -> Result<Task, Failure> {
    let mut tasks = match &args.task_name {
        Some(name) => vec![log::find_task(cluster, name).await?],
        None => cluster.tasks.list().await?.0,
    };
    let mut missing = "no log is running".to_owned();
    if let Some(url) = &args.storage {
        missing = format!("no such task writes to {}", url.location()?.uri());
        tasks.retain(|task| url.is_storage_of(task));
    }
    if tasks.len() > 1 {
        let names: Vec<_> = tasks.iter().map(|task| &task.name).collect();
        let what = format!("the cluster has several tasks: {names:?}");
        return Err(Failure::new(Code::BadArguments, what).action("choose one with `--task-name`"));
    }
    tasks.pop().ok_or_else(|| {
        Failure::new(Code::TaskNotFound, missing).action(advice![
            command!["serve", Cluster, Archive],
            " starts a log with a snapshot; ",
            command!["backup txn", Cluster, Archive],
            " takes a snapshot without a log"
        ])
    })
}
