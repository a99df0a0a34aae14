//! The coordinator in this process: a candidate like that of every other store. It ends after the last flush of this store was reported, and
//! gives its place up so that the next one leads at once.

pub(super) mod archive_claims;
mod assigned_jobs;
mod blind_stores;
mod import_gaps;
mod pacing;
mod peers;
mod pending_checkpoints;
mod precedence;
mod registered_imports;
mod replicas;
mod roles;
mod seals;
mod small_objects;
mod task_recovery;
mod unlogged_changes;

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::kv::{LockMode, LockReport, LockResolution};
use pitr_cluster::stores::StoreChannels;
use pitr_coordinator::leadership::{Beside, Locks};
use pitr_coordinator::own_log::MetricsPage;
use pitr_coordinator::{Coordinator, CoordinatorStatus, GcDriver, Options, Policy};
use pitr_format::EncodedKey;
use pitr_tikv::Source;
use pitr_tikv::cluster::Cluster;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use super::jobs::JobRunner;
use super::reporting::Reports;
use crate::config::Config;
use crate::serve::stop::stopped;
use crate::storage;
use archive_claims::ArchiveClaims;
use assigned_jobs::AssignedJobs;
use import_gaps::ImportGaps;
use pending_checkpoints::PendingCheckpoints;
use precedence::Precedence;
use task_recovery::LogRecovery;
use unlogged_changes::with_unlogged_changes;

/// How long leaving the election may take; the lease ends by itself.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A coordinator that runs, or a sidecar that is none.
pub(super) struct Coordination {
    stop: watch::Sender<bool>,
    /// Requests the last check for range deletes and ingested files.
    leaving: watch::Sender<bool>,
    running: Option<JoinHandle<()>>,
    claims: Arc<ArchiveClaims>,
}

impl Coordination {
    /// Stands for election as `daemon`, if the configuration wants it.
    pub fn start(
        config: &Config,
        cluster: &Cluster,
        daemon: &str,
        claims: Arc<ArchiveClaims>,
        jobs: JobRunner,
        reports: &Reports,
    ) -> Self {
        let (stop, inbox) = watch::channel(false);
        let leaving = watch::Sender::new(false);
        if !config.coordinator {
            return Coordination {
                stop,
                leaving,
                running: None,
                claims,
            };
        }
        let builtin = config.source == Source::Builtin;
        // Sidecars resolve the locks of the regions that they tail.
        let resolves_locks = config.source != Source::Cdc;
        let pending = PendingCheckpoints::default();
        let options = Options {
            id: daemon.to_owned(),
            policy: Policy {
                flush_interval: config.log_backup.flush_interval(),
                lag_limit: config.pause_lag_limit.get(),
                standstill: resolves_locks.then(|| config.lock_standstill.get()),
            },
            recovery: Arc::new(LogRecovery {
                cluster: cluster.clone(),
                open_storage: storage::opener(config),
                open_as_writer: if builtin {
                    storage::opener_of_stores(config)
                } else {
                    storage::opener(config)
                },
                pending: pending.clone(),
            }),
            locks: resolves_locks.then(|| {
                locks(
                    cluster,
                    LockMode::LeaveAlive,
                    builtin.then(|| reports.clone()),
                )
            }),
            metrics: metrics_page(cluster),
            beside: Some(with_import_gaps(
                cluster,
                config,
                with_unlogged_changes(cluster, config, leaving.clone(), pending, claims.beside()),
            )),
            history_unwatched: builtin,
            sealers: builtin.then(|| seals::sealers(cluster, storage::opener(config))),
            gc_driver: config.gc_driver.enable.then(|| GcDriver {
                life_time: config.gc_driver.life_time.get(),
                run_interval: config.gc_driver.run_interval.get(),
                locks: locks(cluster, LockMode::GcRollback, None),
            }),
        };
        let archives = Arc::new(pacing::Archives {
            cluster: cluster.clone(),
            open_storage: storage::opener(config),
            shortens_standstill: !config.is_standstill_given,
        });
        let precedence = Precedence::new(config, cluster, daemon);
        let jobs = AssignedJobs {
            etcd: cluster.etcd.clone(),
            daemon: daemon.to_owned(),
            runner: jobs,
            roles: precedence.roles(),
        };
        let (cluster, reports) = (cluster.clone(), reports.clone());
        let running = tokio::spawn(async move {
            let announcing = precedence.run(inbox.clone());
            let standing = stand_for_election(cluster, options, archives, jobs, reports, inbox);
            tokio::join!(announcing, standing);
        });
        Coordination {
            stop,
            leaving,
            running: Some(running),
            claims,
        }
    }

    /// Leaves the election.
    pub async fn leave(self) {
        // A store may count a request late, and no coordinator may follow.
        self.leaving.send_replace(true);
        if timeout(LEAVE_TIMEOUT, self.leaving.closed()).await.is_err() {
            tracing::warn!(
                "a range delete or an ingest since the last check is detected only by the next coordinator"
            );
        }

        self.stop.send_replace(true);
        if let Some(running) = self.running
            && timeout(LEAVE_TIMEOUT, running).await.is_err()
        {
            tracing::info!("the place in the election is free when its lease ends");
        }
        self.claims.leave().await;
    }
}

/// Takes part in the election and runs the assigned jobs whenever this process is not outranked, until `stop` turns true.
async fn stand_for_election(
    cluster: Cluster,
    options: Options,
    archives: Arc<pacing::Archives>,
    jobs: AssignedJobs,
    reports: Reports,
    mut stop: watch::Receiver<bool>,
) {
    let mut own = jobs.roles.clone();
    loop {
        tokio::select! {
            biased;
            () = stopped(&mut stop) => break,
            () = roles::wait_for(&mut own, |roles| !roles.is_outranked) => {}
        }

        let (pd, etcd) = (cluster.pd.clone(), cluster.etcd.clone());
        let coordinator = Coordinator::new(pd, etcd, cluster.tasks.clone(), options.clone())
            .with_pacing(archives.clone());
        let (resign, resigned) = watch::channel(false);
        let end_of_turn = async {
            let mut running = JoinSet::new();
            tokio::select! {
                () = stopped(&mut stop) => {}
                () = roles::wait_for(&mut own, |roles| roles.is_outranked) => {
                    tracing::info!("leaving the coordination to a process with settings for more jobs");
                }
                () = jobs.clone().spawn_in(&mut running) => {}
            }

            // The jobs end first, because resigning releases their locks.
            running.shutdown().await;
            resign.send_replace(true);
        };
        tokio::join!(run_and_show(coordinator, resigned, &reports), end_of_turn);
    }
}

async fn run_and_show(coordinator: Coordinator, stop: watch::Receiver<bool>, reports: &Reports) {
    let show = |status: CoordinatorStatus| {
        reports.metrics.show_coordinator(&status);
        reports.board.update(|page| page.coordinator = Some(status));
    };
    let mut status = coordinator.status();
    let follow = async {
        loop {
            let current = status.borrow_and_update().clone();
            show(current);
            if status.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    };

    tokio::select! {
        () = coordinator.run(stop) => {}
        () = follow => {}
    }
    show(CoordinatorStatus::default());
}

/// `others`, and the record of what other tools write past the log.
fn with_import_gaps(cluster: &Cluster, config: &Config, others: Beside) -> Beside {
    let (cluster, open_storage) = (cluster.clone(), storage::opener(config));
    Arc::new(move |coordinated| {
        let gaps = ImportGaps {
            cluster: cluster.clone(),
            open_storage: open_storage.clone(),
            task: coordinated.task.clone(),
            registered: coordinated.registered,
        };
        let others = others(coordinated);
        Box::pin(async move {
            // `others` allows the checkpoint to rise.
            let since = gaps.last_raise().await;
            tokio::join!(gaps.run(since), others);
        })
    })
}

/// Reads the metrics of the store at a status address.
fn metrics_page(cluster: &Cluster) -> MetricsPage {
    const TIME_TIMEOUT: Duration = Duration::from_secs(1);

    let cluster = cluster.clone();
    Arc::new(move |address| {
        let cluster = cluster.clone();
        Box::pin(async move {
            // With PD's time, the reading also serves the check for unlogged changes.
            let now = timeout(TIME_TIMEOUT, cluster.pd.tso()).await;
            let after = now.ok().and_then(Result::ok).unwrap_or_default();
            let reading = cluster.metrics.read(&address, after).await;
            reading.map(|reading| reading.lines)
        })
    })
}

/// Resolves the locks of dead transactions; for GC all, or it fails. A lock that remains is shown in `reports`.
fn locks(cluster: &Cluster, mode: LockMode, reports: Option<Reports>) -> Locks {
    let stores = StoreChannels::new(cluster.pd.clone());
    Arc::new(move |ranges, target| {
        let (stores, reports) = (stores.clone(), reports.clone());
        Box::pin(async move {
            let mut resolution = LockResolution::new(ranges.clone(), target, mode);
            let report = resolution
                .run(&stores)
                .await
                .map_err(|error| error.to_string())?;
            if report.found > 0 {
                tracing::info!(
                    ranges = ranges.len(),
                    found = report.found,
                    resolved = report.resolved,
                    oldest = ?report.oldest,
                    "looked for locks"
                );
            }
            if mode == LockMode::GcRollback && report.alive > 0 {
                return Err(left(&report));
            }

            if let (Some(reports), Some(lock)) = (&reports, report.oldest) {
                let key = EncodedKey::encode(&lock.key);
                if let Some(range) = ranges.iter().find(|range| range.contains(key.as_bytes())) {
                    reports.show_lock(range, lock);
                }
            }
            Ok(())
        })
    })
}

/// What a round of GC could not roll back.
fn left(report: &LockReport) -> String {
    let oldest = report.oldest.as_ref().map_or(String::new(), |lock| {
        format!(
            ", the oldest at key {} of transaction {}",
            hex::encode_upper(&lock.key),
            lock.start_ts
        )
    });
    format!("{} could not be rolled back{oldest}", report.alive)
}
