//! Passes the parts of this process's jobs through [PD](pitr_restore::ledger::shared), and works on those of other processes within `job-cpu-limit`.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use pitr_authority::archive_identity;
use pitr_buckets::json;
use pitr_buckets::storage::uri_of_task;
use pitr_catalog::ListingCache;
use pitr_failure::{Code, Failure};
use pitr_jobs::{Answer, Host, Load, Part};
use pitr_restore::ledger::shared::{CALLS, Call, Helper, Owner, offers};
use pitr_tikv::Source;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::JobRunner;
use super::host::TaskHost;
use crate::serve::key_cache::{self, CachedKeys};
use crate::serve::stop::stopped;

/// How often a helper looks for parts that another one has given up.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// After this, a helper gives its part back, so that the job does not wait for one that hangs.
const PART_TIME_LIMIT: Duration = Duration::from_secs(2 * 3600);
/// How long a helper avoids work on which it has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(600);
/// Every process watches the calls, and a missed one only delays its help.
const RELIST_PER_CALL: Duration = Duration::from_secs(300);
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

impl TaskHost {
    pub(super) async fn share(&self, job: &str, parts: Vec<Part>) -> Result<Vec<Answer>, Failure> {
        let listings = ListingCache::default();
        if parts.len() < 2 {
            let run = |part: Part| part.run(self, Load::Data, listings.clone());
            return try_join_all(parts.into_iter().map(run)).await;
        }
        let (archive, daemon) = (&uri_of_task(&self.task.info), &self.runner.daemon());
        let owner = Owner {
            etcd: &self.runner.cluster.etcd,
            archive,
            job,
            daemon,
        };
        let parts = parts.iter().map(|part| json::encode(part).into()).collect();
        let answers = owner
            .complete(parts, |part| self.run_part(part, Load::Data, &listings))
            .await?;
        answers
            .iter()
            .map(|answer| serde_json::from_slice(answer).map_err(Failure::internal))
            .collect()
    }

    async fn run_part(
        &self,
        encoded: Bytes,
        load: Load,
        listings: &ListingCache,
    ) -> Result<Bytes, Failure> {
        let part: Part = serde_json::from_slice(&encoded).map_err(Failure::internal)?;
        Ok(json::encode(&part.run(self, load, listings.clone()).await?).into())
    }
}

/// The work for the jobs of all processes. It ends when this is dropped.
pub(in crate::serve) struct Help {
    stop: watch::Sender<bool>,
    running: JoinHandle<()>,
}

impl Help {
    /// Ends it, and withdraws its offer.
    pub async fn leave(self) {
        self.stop.send_replace(true);
        // Otherwise the offer expires.
        let _ = timeout(STOP_TIMEOUT, self.running).await;
    }
}

impl JobRunner {
    /// Offers the processors of this process.
    pub fn start_help(&self) -> Help {
        let (stop, stopping) = watch::channel(false);
        Help {
            stop,
            running: tokio::spawn(self.clone().help(stopping)),
        }
    }

    fn daemon(&self) -> String {
        self.reports.board.snapshot().daemon
    }

    async fn help(self, mut stop: watch::Receiver<bool>) {
        let (etcd, percent) = (&self.cluster.etcd, self.config.job_cpu_percent());
        let (cache, calls) = watch::channel(CachedKeys::new());
        let processors = (0..percent.div_ceil(100)).map(|number| {
            self.work(
                calls.clone(),
                number == 0,
                (percent - 100 * number).min(100),
            )
        });
        let offering = async {
            while let Err(failure) = offers::offer(etcd, percent, stopped(&mut stop)).await {
                tracing::debug!(reason = failure.one_line(), "cannot offer processors");
                if timeout(RETRY_INTERVAL, stopped(&mut stop)).await.is_ok() {
                    break;
                }
            }
        };
        tokio::select! {
            () = offering => {}
            () = key_cache::follow(etcd, CALLS, RELIST_PER_CALL, cache) => {}
            _ = join_all(processors) => {}
        }
    }

    /// The loop of one processor, which is busy for `percent` of the time. The jobs of this process use the first one themselves.
    async fn work(&self, mut calls: watch::Receiver<CachedKeys>, is_first: bool, percent: u32) {
        let mut helpers: Vec<(Helper, ListingCache)> = Vec::new();
        let mut failed: Vec<(Call, Instant)> = Vec::new();
        loop {
            let mut open: Vec<_> = calls
                .borrow_and_update()
                .iter()
                .filter_map(|key| Call::decode(&key.value))
                .collect();
            if is_first && open.iter().any(|call| call.daemon == self.daemon()) {
                open.clear();
            }
            failed.retain(|(_, at)| at.elapsed() < FAILURE_PAUSE);
            open.retain(|call| failed.iter().all(|(other, _)| other != call));
            helpers.retain(|(helper, _)| open.contains(helper.call()));
            for call in open {
                if helpers.iter().all(|(helper, _)| *helper.call() != call) {
                    let helper = Helper::new(self.cluster.etcd.clone(), call);
                    helpers.push((helper, ListingCache::default()));
                }
            }

            let mut has_worked = false;
            for (helper, listings) in &mut helpers {
                // Capture comes first.
                if self.config.source == Source::Cdc && self.memory.is_scarce() {
                    break;
                }
                let (call, began) = (helper.call().clone(), Instant::now());
                match helper
                    .help(|part| self.run_for(&call.archive, part, listings))
                    .await
                {
                    Ok(has_taken) => has_worked |= has_taken,
                    Err(failure) => {
                        tracing::warn!(
                            reason = failure.one_line(),
                            action = &*failure.action,
                            "a part of a job is left to other processes"
                        );
                        failed.push((call, Instant::now()));
                    }
                }
                sleep(began.elapsed() * (100 - percent) / percent).await;
            }
            if !has_worked {
                // Either end of the wait is as good as the other.
                let _ = timeout(RETRY_INTERVAL, calls.changed()).await;
            }
        }
    }

    async fn run_for(
        &self,
        archive: &str,
        part: Bytes,
        listings: &ListingCache,
    ) -> Result<Bytes, Failure> {
        let running = async {
            let (tasks, _) = self.cluster.tasks.list().await?;
            let task = tasks
                .into_iter()
                .find(|task| uri_of_task(&task.info) == archive)
                .ok_or_else(|| {
                    Failure::new(Code::TaskNotFound, "no task writes to the archive").at(archive)
                })?;
            let host = TaskHost::new(self.clone(), task, None, Vec::new());
            // The same path may be an empty directory on this machine, in which no file would be found damaged.
            archive_identity::check_presence(&host.open_archive()?).await?;
            host.check_owner().await?;
            host.run_part(part, Load::Help, listings).await
        };
        let ended = timeout(PART_TIME_LIMIT, Box::pin(running)).await;
        ended.unwrap_or_else(|_| {
            Err(Failure::new(
                Code::StorageUnreachable,
                "a part of a job did not end within two hours",
            )
            .at(archive))
        })
    }
}
