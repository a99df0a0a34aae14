//! Starts or continues the log in `storage.url`, once per process: a log that is stopped later stays stopped. Its snapshots, retention and
//! verification are [jobs](super::jobs).

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use pitr_catalog::archive::{self, Found};
use pitr_cluster::tasks::Task;
use pitr_cluster::tls::Security;
use pitr_encryption::{KeyError, Keys, rotation};
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_tasks::log::notes::Note;
use pitr_tasks::log::start::{self, Request, Started};
use pitr_tikv::cluster::Cluster;

use super::reporting::Reports;
use super::startup::startup_retry::{StepError, retry_step};
use crate::config::{Config, StorageUrl};
use crate::storage;

/// The name of a new task without `task-name`.
const DEFAULT_TASK: &str = "pitr";
/// What the status page waits for meanwhile.
const STEP: &str = "the start of the log";
/// How long a new log waits for access to its key and its storage. Nothing shows yet that its settings are right.
const NEW_LOG_WAIT: Duration = Duration::from_secs(60);

/// Returns once the log is registered, or without `storage.url` once the keys are readable. Waits for a cluster, a storage or a key that is
/// unavailable.
pub(super) async fn start_log(
    config: &Config,
    security: &Security,
    reports: &Reports,
) -> Result<(), Failure> {
    let first_denial = OnceLock::new();
    let show = |reason: &str| reports.board.set_log_start(reason);
    retry_step(STEP, show, || attempt(config, security, &first_denial)).await?;
    show("");
    if config.storage.url.is_none() {
        return Ok(());
    }
    match config.retention {
        Some(period) => tracing::info!("data is retained for {period}"),
        None => tracing::info!("nothing is deleted, because `--retention` is not set"),
    }
    Ok(())
}

async fn attempt(
    config: &Config,
    security: &Security,
    first_denial: &OnceLock<Instant>,
) -> Result<(), StepError> {
    let Some(url) = &config.storage.url else {
        return load_keys(config).map(drop);
    };
    let cluster = Cluster::connect(&config.pd_endpoints, security).await?;
    let (tasks, _) = cluster.tasks.list().await?;
    let running = tasks.into_iter().find(|task| config.protects(task));
    let is_running = running.is_some();
    let denied_for = || first_denial.get_or_init(Instant::now).elapsed();
    register(config, url, &cluster, running)
        .await
        .map_err(|error| classify(error, is_running, denied_for))
}

/// Decides whether to wait for access. A running log always does: without this process its checkpoint stops, and a service manager does not
/// restart after such an exit.
fn classify(
    error: StepError,
    is_running: bool,
    denied_for: impl FnOnce() -> Duration,
) -> StepError {
    let denial = match error {
        StepError::Temporary(failure) if failure.code == Code::BadKeyFile => failure,
        StepError::Fatal(failure)
            if matches!(failure.code, Code::StorageDenied | Code::ObjectNotFound) =>
        {
            failure
        }
        // The URL has worked before, so a file with credentials is probably missing.
        StepError::Fatal(failure) if is_running && failure.code == Code::BadStorageUrl => failure,
        other => return other,
    };
    if is_running || denied_for() < NEW_LOG_WAIT {
        StepError::Temporary(denial)
    } else {
        StepError::Fatal(denial)
    }
}

fn load_keys(config: &Config) -> Result<Keys, StepError> {
    config
        .encryption
        .load(storage::environment_of(&config.storage))
        .map_err(key_error)
}

fn key_error(error: KeyError) -> StepError {
    match error {
        KeyError::Unavailable(_) => StepError::Temporary(error.into()),
        _ => error.into(),
    }
}

async fn register(
    config: &Config,
    url: &StorageUrl,
    cluster: &Cluster,
    running: Option<Task>,
) -> Result<(), StepError> {
    let mut request = configured_log(config, url.clone().with_keys(load_keys(config)?));
    let Some(running) = running else {
        let archive = request.clouds.open(request.storage_url.location()?)?;
        if let Found::Archive(info) = archive::look(&archive).await?
            && let Some(ranges) = info.logged_ranges()
        {
            request.ranges = ranges;
        }
        let name = request.task.clone();
        let keys = request.storage_url.keys().clone();
        let started = start::start(cluster, request).await;
        let started = match started {
            Err(failure) if is_lost_race(config, cluster, &failure).await? => {
                let action = "another process is starting the log, and this one will join it";
                return Err(StepError::Temporary(failure.action(action)));
            }
            other => other,
        };
        // The failure does not distinguish a wrong key from a KMS that denies access.
        if started
            .as_ref()
            .is_err_and(|failure| failure.code == Code::BadKeyFile)
        {
            rotation::check(&archive, &keys).await.map_err(key_error)?;
        }
        let started = started.map_err(advise)?;
        warn_of_ranges(&name, &started.ranges);
        report(&name, &started);
        return Ok(());
    };
    let end = Ts::new(running.info.end_ts);
    if !end.is_zero() && end <= cluster.now().await? {
        let what = format!(
            "task {:?} writes to this storage, and ended at {}",
            running.name,
            time::line(end)
        );
        return Err(Failure::new(Code::TaskExists, what)
            .effect("new writes are not protected")
            .action(advice![
                "run ",
                NextCommand::log_stop(&running.name),
                ", then start `serve` again"
            ])
            .into());
    }
    warn_of_ranges(&running.name, &running.ranges);
    if config.task_name.is_some() && request.task != running.name {
        tracing::warn!(
            task = running.name,
            "`task-name` has no effect: this task already writes to the storage"
        );
    }
    request.task.clone_from(&running.name);
    request.ranges.clone_from(&running.ranges);
    if !request.storage_url.keys().is_empty() {
        check_keys(config, &running, request.storage_url.keys()).await?;
    }
    match start::compare(cluster, &request, &running).await {
        Ok(started) => started
            .iter()
            .for_each(|started| report(&running.name, started)),
        Err(failure) => tracing::warn!(
            task = running.name,
            reason = failure.one_line(),
            "the task continues with the settings that it was started with; to change them, run {} and start `serve` again",
            NextCommand::log_stop(&running.name)
        ),
    }
    Ok(())
}

/// Sidecars that start together all try to create the task. The next attempt adopts it, or refuses an archive that another cluster has won.
async fn is_lost_race(
    config: &Config,
    cluster: &Cluster,
    failure: &Failure,
) -> Result<bool, StepError> {
    if failure.code == Code::ArchiveClaimed {
        return Ok(true);
    }
    let (tasks, _) = cluster.tasks.list().await?;
    Ok(tasks.iter().any(|task| config.protects(task)))
}

/// Fails unless the configured keys protect what a running task writes: the user would rely on a key that opens nothing.
async fn check_keys(config: &Config, task: &Task, keys: &Keys) -> Result<(), StepError> {
    if !task.is_encrypted() {
        return Err(Failure::new(
            Code::TaskExists,
            format!(
                "task {:?} writes to this storage without encryption",
                task.name
            ),
        )
        .effect("`serve` does not run, because it was configured to encrypt")
        .action(advice![
            "run ",
            NextCommand::log_stop(&task.name),
            ", then start `serve` again, which continues the archive with encryption"
        ])
        .into());
    }
    rotation::check(&storage::opener(config)(&task.info)?, keys)
        .await
        .map_err(key_error)
}

fn warn_of_ranges(task: &str, logged: &[RawRange]) {
    if logged != [ranges::everything()] {
        tracing::warn!(
            task,
            "only these keys are protected, because the archive was started for them: {}. To protect all keys, use an empty storage",
            ranges::show_all_as_text(logged)
        );
    }
}

/// The log that the configuration describes.
pub(super) fn configured_log(config: &Config, storage_url: StorageUrl) -> Request {
    let clouds = storage::environment_of(&config.storage);
    Request {
        task: config
            .task_name
            .as_deref()
            .unwrap_or(DEFAULT_TASK)
            .to_owned(),
        storage_url,
        clouds,
        start: None,
        end: None,
        ranges: vec![ranges::everything()],
        source: config.source,
        exceptions: config.exceptions(),
        take_over: false,
        same_history: false,
        sends_credentials: config.storage.send_credentials_to_tikv,
        metadata_urls: config.metadata_urls(),
    }
}

/// The advice of a refused start may name flags that only `log start` has.
fn advise(failure: Failure) -> Failure {
    if !failure.action.contains("`--")
        || matches!(
            failure.code,
            Code::NoOwnLogBackup | Code::UnsafeTikvVersion | Code::EncryptionNotChosen
        )
    {
        return failure;
    }
    let stop = if failure.action.ends_with('.') {
        ""
    } else {
        "."
    };
    let action = advice![
        &failure.action,
        "{stop} A flag that `serve` lacks belongs to `tikv-pitr log start`: run that once with the same storage, then start `serve` again"
    ];
    failure.action(action)
}

fn report(task: &str, started: &Started) {
    let action = if started.restarted {
        "continues"
    } else {
        "has started"
    };
    tracing::info!(
        task,
        storage = started.storage,
        start = time::line(started.start_ts),
        "the log {action}"
    );
    // The first snapshot covers the data from before the log.
    let is_useful = |note: &&Note| !matches!(note, Note::OlderData | Note::AlreadyRunning);
    for note in started.notes.iter().filter(is_useful) {
        tracing::info!(task, "note: {note}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_log_waits_for_access_without_a_limit() {
        let waits = |error: fn() -> StepError| {
            [
                (true, NEW_LOG_WAIT),
                (false, Duration::ZERO),
                (false, NEW_LOG_WAIT),
            ]
            .map(|(is_running, waited)| {
                matches!(
                    classify(error(), is_running, || waited),
                    StepError::Temporary(_)
                )
            })
        };
        assert_eq!(
            waits(|| Failure::new(Code::StorageDenied, "").into()),
            [true, true, false]
        );
        assert_eq!(
            waits(|| key_error(KeyError::Unavailable(String::new()))),
            [true, true, false]
        );
        assert_eq!(
            waits(|| key_error(KeyError::Wrong(String::new()))),
            [false; 3]
        );
        assert_eq!(
            waits(|| Failure::new(Code::StorageUnreachable, "").into()),
            [true; 3]
        );
    }
}
