//! Starts or continues the log in `storage.url`, once per process: a log that is stopped later stays stopped. Its snapshots, retention and
//! verification are [jobs](super::jobs).

use pitr_cluster::tasks::Task;
use pitr_cluster::tls::Security;
use pitr_encryption::{Keys, rotation};
use pitr_format::Ts;
use pitr_operations::cluster::Cluster;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::log::notes::Note;
use pitr_operations::log::start::{self, Request, Started};
use pitr_operations::ranges::{self, RawRange};
use pitr_operations::timeline::archive::{self, Found};
use pitr_operations::{juicefs, time};
use pitr_storage::Location;

use super::reporting::Reports;
use super::startup::startup_retry::retry_startup;
use crate::config::{Config, StorageUrl};
use crate::storage;

/// The name of a new task without `task-name`.
const DEFAULT_TASK: &str = "pitr";
/// What the status page waits for meanwhile.
const STEP: &str = "the start of the log";

/// Returns once the log is registered, or at once without `storage.url`. Waits for a cluster or a storage that is unavailable.
pub(super) async fn start_log(
    config: &Config,
    security: &Security,
    reports: &Reports,
) -> Result<(), Failure> {
    let Some(url) = &config.storage.url else {
        return Ok(());
    };
    let attempt = || register(config, url, security);
    retry_startup(STEP, &reports.board, attempt).await?;
    reports.board.update(|page| {
        if page.waiting_for.starts_with(STEP) {
            page.waiting_for.clear();
        }
    });
    match config.retention {
        Some(period) => tracing::info!("data is retained for {period}"),
        None => tracing::info!("nothing is deleted, because `--retention` is not set"),
    }
    Ok(())
}

async fn register(config: &Config, url: &StorageUrl, security: &Security) -> Result<(), Failure> {
    let cluster = &Cluster::connect(&config.pd_endpoints, security).await?;
    let (tasks, _) = cluster.tasks.list().await?;
    let mut request = new_log(config, url)?;
    let Some(running) = tasks.into_iter().find(|task| config.protects(task)) else {
        let archive = request
            .clouds
            .open(&Location::parse(&request.storage_url)?)?;
        if let Found::Archive(info) = archive::look(&archive).await?
            && let Some(ranges) = archive::ranges_of(&info)
        {
            request.ranges = ranges;
        }
        let name = request.task.clone();
        let started = start::start(cluster, request).await.map_err(advise)?;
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
            .action(format!(
                "run `tikv-pitr log stop -u PD:2379 --task-name {}`, then start `serve` again",
                running.name
            )));
    }
    if !request.keys.is_empty() {
        check_keys(config, &running, &request.keys).await?;
    }
    warn_of_ranges(&running.name, &running.ranges);
    if config.task_name.is_some() && request.task != running.name {
        tracing::warn!(
            task = running.name,
            "`task-name` has no effect: this task already writes to the storage"
        );
    }
    request.task.clone_from(&running.name);
    request.ranges = running.ranges;
    // The registration is not changed: a URL that omits its credentials or its encryption options must not remove them.
    match start::compare(cluster, &request).await {
        Ok(started) => started
            .iter()
            .for_each(|started| report(&running.name, started)),
        Err(failure) => tracing::warn!(
            task = running.name,
            reason = failure.one_line(),
            "the task continues with the settings that it was started with; to change them, run `tikv-pitr log stop -u PD:2379 \
             --task-name {}` and start `serve` again",
            running.name
        ),
    }
    Ok(())
}

/// Fails unless the configured keys protect what a running task writes: the user would rely on a key that opens nothing.
async fn check_keys(config: &Config, task: &Task, keys: &Keys) -> Result<(), Failure> {
    if !task.is_encrypted() {
        return Err(Failure::new(Code::TaskExists, format!("task {:?} writes to this storage without encryption", task.name))
            .effect("`serve` does not run, because it was configured to encrypt")
            .action(format!(
                "run `tikv-pitr log stop -u PD:2379 --task-name {}`, then start `serve` again, which continues the archive with encryption",
                task.name
            )));
    }
    Ok(rotation::check(&storage::opener(config)(&task.info)?, keys).await?)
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

fn new_log(config: &Config, url: &StorageUrl) -> Result<Request, Failure> {
    let security = &config.security;
    let certificates = [&security.ca_path, &security.cert_path, &security.key_path];
    let parameters = ["ca", "cert", "key"]
        .into_iter()
        .zip(certificates)
        .filter_map(|(name, file)| Some((name, file.as_ref()?.display().to_string())));
    let clouds = storage::environment_of(&config.storage);
    Ok(Request {
        task: config
            .task_name
            .as_deref()
            .unwrap_or(DEFAULT_TASK)
            .to_owned(),
        storage_url: url.with_credentials().to_owned(),
        keys: config.encryption.load(clouds.clone())?,
        clouds,
        start: None,
        end: None,
        ranges: vec![ranges::everything()],
        source: config.source,
        exceptions: config.exceptions(),
        take_over: false,
        same_history: false,
        sends_credentials: config.storage.send_credentials_to_tikv,
        metadata_urls: juicefs::MetadataUrls::new(&config.pd_endpoints, parameters.collect()),
    })
}

/// The advice of a refused start may name flags that only `log start` has.
fn advise(failure: Failure) -> Failure {
    if !failure.action.contains("`--") || failure.code == Code::NoOwnLogBackup {
        return failure;
    }
    let action = format!(
        "{}. A flag that `serve` lacks belongs to `tikv-pitr log start`: run that once with the same storage, then start `serve` again",
        failure.action.trim_end_matches('.')
    );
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
