//! Keeps the credentials in the task equal to those that this process is given, also after their files have changed.
//!
//! Several processes may have different ones. Each replaces those of the task once, when it gets its own, and after that only if the storage
//! refuses those of the task. So the newest win, and no two processes take turns.

use std::time::Duration;

use pitr_authority::process::host_name;
use pitr_cluster::backoff::Backoff;
use pitr_cluster::tasks::{Task, TaskEvent};
use pitr_failure::{Code, Failure, advice};
use pitr_format::Ts;
use pitr_proto::backup::StorageBackend;
use pitr_tasks::log::already_running;
use pitr_tasks::log::new_credentials::{self, Renewal};
use pitr_tasks::log::reason::Reason;
use pitr_tasks::log::start::Request;
use pitr_tikv::cluster::Cluster;
use tokio::time::{Instant, sleep, timeout};

use super::protection::configured_log;
use super::reporting::{BackgroundTask, Reports};
use crate::config::{Config, StorageUrl};

/// How often the files with the credentials are read.
const READ_INTERVAL: Duration = Duration::from_secs(2);
/// The longest delay before credentials that have failed are tried again. New keys of a cloud need some seconds to become valid.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// While the task has the credentials of another process, they are tried whenever its checkpoint has stood for this long.
const STANDSTILL: Duration = Duration::from_secs(15);

/// Runs until the result is dropped. `None` without `storage.url`.
pub(super) fn watch(
    config: &Config,
    cluster: &Cluster,
    reports: &Reports,
) -> Option<BackgroundTask> {
    let watcher = Watcher {
        url: config.storage.url.clone()?,
        config: config.clone(),
        cluster: cluster.clone(),
        reports: reports.clone(),
        delivered: None,
        last_check: None,
        switched: None,
        has_withheld: false,
    };
    Some(BackgroundTask::spawn(watcher.run()))
}

struct Watcher {
    config: Config,
    url: StorageUrl,
    cluster: Cluster,
    reports: Reports,
    /// The storage of the task when it last had the credentials of this process.
    delivered: Option<StorageBackend>,
    /// When the checkpoint was read last, and its value.
    last_check: Option<(Instant, Option<Ts>)>,
    /// When the task got new credentials, until its checkpoint has passed that time.
    switched: Option<Ts>,
    /// Whether it was logged that a task without credentials stays so.
    has_withheld: bool,
}

impl Watcher {
    async fn run(mut self) {
        let mut events = self.cluster.tasks.events();
        let mut backoff = Backoff::new(Duration::from_millis(500), MAX_RETRY_DELAY, 19);
        let mut task = None;
        let mut reported = String::new();
        loop {
            match timeout(READ_INTERVAL, events.recv()).await {
                Ok(Some(TaskEvent::Added(added))) if self.config.protects(&added) => {
                    task = Some(added);
                }
                Ok(Some(TaskEvent::Removed(name))) => drop(task.take_if(|task| task.name == name)),
                Ok(None) => return,
                Ok(Some(_)) | Err(_) => {}
            }
            let Some(task) = &task else { continue };

            let request = self.request();
            let Err(failure) = self.update(task, &request).await else {
                backoff.reset();
                reported.clear();
                let applied = self.require_progress(task).await;
                let applied = applied
                    .and_then(|()| already_running::require_options(task, &request))
                    .and_then(|()| new_credentials::require_same_keys(task, &request));
                self.show(task, applied.err());
                continue;
            };
            let delay = backoff.next_delay();
            // The first attempts may precede the election of this process.
            if delay > READ_INTERVAL {
                if reported != failure.what {
                    tracing::warn!(
                        task = task.name,
                        reason = failure.one_line(),
                        "the task keeps its credentials; the configured ones are tried again"
                    );
                    reported.clone_from(&failure.what);
                }
                self.show(task, Some(keeps_old_credentials(failure)));
            }
            sleep(delay).await;
        }
    }

    fn show(&self, task: &Task, difference: Option<Failure>) {
        let problem = difference.map(|mut failure| {
            failure.what = format!("`serve` on {}: {}", host_name(), failure.what);
            failure.one_line()
        });
        let board = &self.reports.board;
        board.task(&task.name, |status| status.settings_problem = problem);
    }

    /// `known` may be outdated. PD is asked only if it lacks the credentials of this process.
    async fn update(&mut self, known: &Task, request: &Request) -> Result<(), Failure> {
        if Renewal::of_configuration(known, 0, request)?.is_none() {
            self.delivered.clone_from(&known.info.storage);
            return Ok(());
        }
        let found = self.cluster.tasks.find(&known.name).await?;
        let Some((task, registered)) = found.filter(|(task, _)| self.config.protects(task)) else {
            return Ok(());
        };
        let Some(renewal) = Renewal::of_configuration(&task, registered, request)? else {
            return Ok(());
        };

        if renewal.is_premature(&self.cluster, request).await? {
            if !std::mem::replace(&mut self.has_withheld, true) {
                tracing::info!(
                    task = task.name,
                    "the task gets no credentials while the stores work without them"
                );
            }
            return Ok(());
        }
        if self.delivered == Some(renewal.storage()) {
            let is_needed = self.has_stalled(&task).await?
                && renewal.is_current_refused(&request.clouds).await?;
            if !is_needed {
                return Ok(());
            }
        }
        Box::pin(renewal.apply(&self.cluster, request)).await?;
        tracing::info!(
            task = task.name,
            "the task continues with the new credentials"
        );
        self.delivered = Some(renewal.storage());
        self.switched = Some(self.cluster.now().await?);
        Ok(())
    }

    /// Fails until the log has been written with the new credentials. A policy may admit them only from the machine of this process.
    async fn require_progress(&mut self, task: &Task) -> Result<(), Failure> {
        let Some(switched) = self.switched else {
            return Ok(());
        };
        let checkpoint = self.cluster.tasks.global_checkpoint(&task.name).await;
        if checkpoint.is_ok_and(|checkpoint| checkpoint > Some(switched)) {
            self.switched = None;
            return Ok(());
        }
        let what = "the log has not been written with the new credentials yet";
        Err(Failure::new(Code::NotReady, what).action(
            "do not revoke the old credentials yet; if the stores cannot use the new ones, give `serve` the old ones again",
        ))
    }

    /// The URL is parsed again, because it may name a file with the credentials.
    fn request(&self) -> Request {
        let url = StorageUrl::from(self.url.with_credentials().to_owned());
        configured_log(&self.config, url)
    }

    /// Returns true at most once in [`STANDSTILL`].
    async fn has_stalled(&mut self, task: &Task) -> Result<bool, Failure> {
        if self
            .last_check
            .is_some_and(|(at, _)| at.elapsed() < STANDSTILL)
        {
            return Ok(false);
        }
        let checkpoint = self.cluster.tasks.global_checkpoint(&task.name).await?;
        let last = self.last_check.replace((Instant::now(), checkpoint));
        Ok(last.is_some_and(|(_, before)| before == checkpoint))
    }
}

fn keeps_old_credentials(failure: Failure) -> Failure {
    let reason = Reason::of(&format!("{}: {}", failure.code, failure.what));
    let action = match reason.fault {
        Some(_) => "correct the credentials of that `serve`, or their permissions".into(),
        None => failure.action,
    };
    let what = format!("its credentials cannot be given to the task: {reason}");
    Failure::new(Code::BadConfig, what)
        .action(advice!["do not revoke the old credentials yet; ", action])
}
