//! Maintains the second copy of the archive that `storage.url` names, and records its state in PD for `status`.

use std::time::Duration;

use pitr_buckets::storage::uri_of_task;
use pitr_cluster::tasks::Task;
use pitr_copy::{Copier, CopyReport, Options, Schedule};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::object_name::BACKUP_META;
use pitr_jobs::{Job, backoff};
use pitr_notation::time;
use pitr_storage::SharedStorage;
use pitr_tasks::log::plaintext::encryption_at_rest::{
    COPY_CHOICES, is_encrypted_by_server, require_choice,
};
use pitr_tasks::status::copies::{self, CopyRecord};

use super::host::TaskHost;
use super::upkeep::Upkeep;
use crate::config::{ByteSize, Config, StorageUrl};
use crate::storage;

const FIRST_RUN_DELAY: Duration = Duration::from_secs(1);
/// Without `copy.url`, the job only removes the record of an earlier configuration.
const IDLE_PAUSE: Duration = Duration::from_secs(24 * 3600);

pub(super) struct CopyJob {
    pause: Duration,
    max_retry_pause: Duration,
    retention: Option<Duration>,
}

impl CopyJob {
    pub fn new(config: &Config, task: &Task, retention: Option<Duration>) -> Option<Self> {
        config.protects(task).then(|| CopyJob {
            pause: FIRST_RUN_DELAY,
            retention,
            max_retry_pause: config.copy.interval.get(),
        })
    }
}

impl Job<TaskHost> for CopyJob {
    const FAILURE: &'static str = "the archive is not copied";
    // After the metrics exist, so that they show a copy that cannot begin.
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, failures: u32) -> Duration {
        backoff(FIRST_RUN_DELAY, failures).min(self.max_retry_pause)
    }

    async fn run(&mut self, host: &TaskHost) -> Result<(), Failure> {
        let TaskHost { runner, task, .. } = host;
        let (config, archive) = (runner.config.copy.clone(), uri_of_task(&task.info));
        let Some(url) = config.url else {
            copies::forget(&runner.cluster, &archive).await?;
            host.results.remove(Upkeep::Copy);
            self.pause = IDLE_PAUSE;
            return Ok(());
        };
        let uri = String::from(url.clone());
        let record = copies::recorded(&runner.cluster, &archive)
            .await?
            .filter(|record| record.copy == uri)
            .unwrap_or_else(|| CopyRecord::new(uri));
        let (host, retention) = (host.clone(), self.retention);
        runner
            .memory
            .run_continuously(async move |workspace| {
                let TaskHost { runner, task, .. } = &host;
                let series = runner.reports.metrics.copy.show(record);
                let interval = config.interval.get();
                let report = async |pass: Result<CopyReport, Failure>| {
                    note_pass(&host, &pass, interval);
                    let updated = series.update(&pass);
                    if let Err(failure) = copies::record(&runner.cluster, &archive, &updated).await
                    {
                        tracing::debug!(
                            reason = failure.one_line(),
                            "the state of the copy was not recorded"
                        );
                    }
                };
                let options = Options {
                    env: workspace.env,
                    temp_dir: workspace.temp_dir,
                    concurrency: Options::CONCURRENCY,
                    bytes_per_second: config.rate_limit.map_or(0, ByteSize::get),
                };
                let schedule = Schedule {
                    interval,
                    retention,
                    by_serve: true,
                };
                copies::record(&runner.cluster, &archive, &series.record()).await?;
                loop {
                    let opened = async {
                        host.check_owner().await?;
                        let copy = storage::copy_environment().open(url.location()?)?;
                        Box::pin(require_encryption_choice(&host, &url, &copy)).await?;
                        let cache = storage::cache_file(&copy.uri());
                        Ok(
                            Copier::new((runner.open_storage)(&task.info)?, copy, options.clone())
                                .with_cache(cache),
                        )
                    };
                    match opened.await {
                        Ok(copier) => match copier.follow(schedule, &report).await {},
                        Err(failure) => report(Err(failure)).await,
                    }
                    tokio::time::sleep(schedule.interval).await;
                }
            })
            .await
    }
}

/// Server-side encryption does not pass from an archive to its copy. A copy that exists is continued as it is.
async fn require_encryption_choice(
    host: &TaskHost,
    url: &StorageUrl,
    copy: &SharedStorage,
) -> Result<(), Failure> {
    let TaskHost { runner, task, .. } = host;
    let backend = task.info.storage.as_ref();
    if task.is_encrypted() || !backend.is_some_and(is_encrypted_by_server) {
        return Ok(());
    }
    if let Ok(Some(_)) = copy.head(BACKUP_META).await {
        return Ok(());
    }

    let clouds = storage::environment_of(&runner.config.storage);
    let keys = runner.config.encryption.load(clouds)?;
    let destination = url.location()?.to_backend()?;
    require_choice(&runner.cluster, &destination, &keys, COPY_CHOICES).await
}

/// The job never returns, so each of its passes counts as an attempt. The next one starts after `interval`.
fn note_pass(host: &TaskHost, pass: &Result<CopyReport, Failure>, interval: Duration) {
    let result = pass
        .as_ref()
        .map_err(Clone::clone)
        .and_then(CopyReport::judge);
    let now = time::local_now();
    host.results.finish(Upkeep::Copy, &result, now);

    let next = Ts::compose(now.physical_ms() + interval.as_millis() as u64, 0);
    host.results.start(Upkeep::Copy, next);
}
