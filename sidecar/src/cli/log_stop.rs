//! `log stop`: logs the last commits, and then removes a task and the safepoints that held GC for it.

use pitr_authority::history::ARCHIVES;
use pitr_buckets::storage::{quoted, uri_of_task};
use pitr_buckets::storage_url::environment;
use pitr_cluster::tasks::Task;
use pitr_failure::{Exit, Failure, NextCommand, advice};
use pitr_notation::time;
use pitr_snapshots::backup::BEGUN;
use pitr_tasks::log::job_reports::JobRecord;
use pitr_tasks::log::{self, last_flush};
use pitr_tasks::status::copies::COPIES;
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, TaskArgs};
use super::present_args::WaitArgs;
use super::unsafe_version_args::UnsafeVersionArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log stop -u PD:2379
  tikv-pitr log stop --task-name pitr --wait 0s -u PD:2379

This first does what `log flush` does. If the log does not reach the time of the call, or that time
is known not to be exact, the task remains. `--wait 0s` stops it at once, without its latest changes.

Later changes are not logged. To suspend the log without losing changes, use `log pause`.";

/// Arguments of `log stop`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    task: TaskArgs,
    #[command(flatten)]
    limit: WaitArgs,
    #[command(flatten)]
    unsafe_version: UnsafeVersionArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A task that was removed.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// Its name.
    task: String,
    /// Service safepoints that were released.
    released: Vec<String>,
    /// The end of its log. Absent with `--wait 0s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint: Option<time::Shown>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let cluster = args.task.pd.connect().await?;
    let task = match args.task.find(&cluster).await {
        Ok(task) => task,
        Err(failure) => return Err(explain_stopped(&cluster, failure).await),
    };
    let mut flushed = None;
    if !args.limit.max_wait.is_zero() {
        let clouds = environment();
        let flushing = Box::pin(last_flush::run(
            &cluster,
            &task,
            &clouds,
            args.limit.max_wait,
        ));
        flushed = Some(
            flushing
                .await
                .map_err(|failure| not_stopped(failure, &task))?,
        );
    }

    let released = log::stop::stop(&cluster, &task.name, args.unsafe_version.exceptions()).await?;
    if let Err(failure) = remove_reports(&cluster, &task).await {
        tracing::warn!(
            reason = failure.one_line(),
            "the reports of the task remain in PD"
        );
    }
    let report = Report {
        task: task.name,
        released,
        checkpoint: flushed.as_ref().map(|flushed| time::show(flushed.end)),
    };
    args.output.show(&report, || {
        let archive = match &report.checkpoint {
            Some(end) => format!("its archive has the log up to {end}"),
            None => "its archive lacks the changes after its last checkpoint".to_owned(),
        };
        format!(
            "task {} is stopped and no longer blocks GC; {archive}",
            report.task
        )
    })?;
    flushed
        .and_then(|flushed| flushed.doubt)
        .map_or(Ok(Exit::Ok), Err)
}

/// The other keys of an archive stay: a log that continues it needs them to detect a rollback, a clone and unlogged changes.
async fn remove_reports(cluster: &Cluster, task: &Task) -> Result<(), Failure> {
    JobRecord::remove_all(cluster, task).await?;
    let uri = uri_of_task(&task.info);
    for prefix in [COPIES, BEGUN] {
        cluster
            .etcd
            .delete(format!("{prefix}{uri}").as_bytes())
            .await?;
    }
    Ok(())
}

/// Tells a repeated command that the log is stopped. PD keeps the archives of stopped logs, but not the names of their tasks.
async fn explain_stopped(cluster: &Cluster, failure: Failure) -> Failure {
    let stopped = async {
        let (tasks, _) = cluster.tasks.list().await.ok()?;
        let (kept, _) = cluster.etcd.get_prefix(ARCHIVES.as_bytes()).await.ok()?;
        let uri = |key: &[u8]| String::from_utf8_lossy(&key[ARCHIVES.len()..]).into_owned();
        let uris = Vec::from_iter(kept.iter().map(|kv| uri(&kv.key)));
        (tasks.is_empty() && !uris.is_empty()).then(|| uris.join(", "))
    };
    match stopped.await {
        Some(uris) => Failure {
            what: format!("{}: the log in {uris} is already stopped", failure.what),
            ..failure.action("no action is needed")
        },
        None => failure,
    }
}

fn not_stopped(failure: Failure, task: &Task) -> Failure {
    let stop = NextCommand::log_stop(quoted(&task.name));
    let remedy = match failure.exit() {
        Exit::Unverified => failure.action.clone(),
        _ => "fix the cause".into(),
    };
    failure
        .effect("the task is not stopped, because its latest changes could not be restored exactly")
        .action(advice![
            &remedy,
            ", and run this command again. To stop the log without these changes, run ",
            stop
        ])
}
