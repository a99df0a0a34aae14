//! `log flush`: returns when the archive has everything that was committed before the call.

use pitr_buckets::StorageUrl;
use pitr_buckets::storage::open_archive_of;
use pitr_buckets::storage_url::environment;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::SharedStorage;
use pitr_tasks::log::{find_task, flush};
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};
use super::present_args::WaitArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log flush -u PD:2379
  tikv-pitr log flush --wait 30s -u PD:2379 -s s3://BUCKET/prod

This asks the stores to flush, and reads the archive until it covers the time of the call. The exit
code is 75 if the log is paused, or does not get there in time. It is 22 or 23 if a restore to that
time would be refused or unverified.";

/// Arguments of `log flush`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Wait only for this task. Default: all that have not reached their end time.
    #[arg(long, value_name = "NAME")]
    task_name: Option<String>,
    /// Wait only for the archive at this URL. Default: the storage of each task.
    #[arg(short = 's', long, value_name = "URL", conflicts_with = "task_name")]
    storage: Option<StorageUrl>,
    #[command(flatten)]
    limit: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of a flush.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The time of the call, which each archive now covers.
    at: time::Shown,
    /// The archives.
    archives: Vec<Flushed>,
}

/// An archive that covers the time of the call.
#[derive(Debug, Serialize, JsonSchema)]
struct Flushed {
    /// Its URL, without credentials.
    storage: String,
    /// The end of its log.
    checkpoint: time::Shown,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.pd.connect().await?;
    let (at, limit) = (cluster.now().await?, args.limit.max_wait);
    let mut archives = Vec::new();
    let storages = storages(&args, &cluster, at).await?;
    for storage in &storages {
        archives.push(Flushed {
            storage: storage.uri(),
            checkpoint: time::show(flush::reach(&cluster, storage, at, limit).await?),
        });
    }
    for storage in &storages {
        flush::require_exact(storage, at).await?;
    }

    let at = time::show(at);
    let report = Report { at, archives };
    args.output.show(&report, || {
        let line = |it: &Flushed| format!("{} has the log up to {}", it.storage, it.checkpoint);
        Vec::from_iter(report.archives.iter().map(line)).join("\n")
    })?;
    Ok(Exit::Ok)
}

async fn storages(args: &Args, cluster: &Cluster, now: Ts) -> Result<Vec<SharedStorage>, Failure> {
    let tasks = match (&args.storage, &args.task_name) {
        (Some(url), _) => return Ok(vec![url.open_existing()?]),
        (None, Some(name)) => vec![find_task(cluster, name).await?],
        (None, None) => {
            let (mut tasks, _) = cluster.tasks.list().await?;
            tasks.retain(|task| task.end_ts() >= now);
            tasks
        }
    };
    if tasks.is_empty() {
        let what = "the cluster has no log task that covers the present";
        return Err(Failure::new(Code::TaskNotFound, what));
    }
    tasks
        .iter()
        .map(|task| Ok(open_archive_of(&task.info, &environment())?))
        .collect()
}
