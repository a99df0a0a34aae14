//! A process that serves no store: every TiKV writes the log, with its own log backup or with [`pitr_capture`], and this process only coordinates.
//!
//! ```text
//! serve
//! ├─ coordination     asks TiKV's log backup service, resolves locks, raises the checkpoint, holds GC, repeats missed events
//! ├─ task_watcher     reports how each task advances
//! │  ├─ flush_monitor   whether every TiKV flushes its log, and why not
//! │  ├─ gap_report      whether GC has passed the checkpoint
//! │  └─ stopped_task    whether every TiKV has unloaded a task that was stopped
//! └─ announcement     publishes that in PD's etcd, for `status` and `check`
//! ```

mod announcement;
mod flush_monitor;
mod gap_report;
mod stopped_task;
mod store_flushes;
mod task_watcher;

use std::net::SocketAddr;
use std::sync::Arc;

use pitr_authority::claim::Periods;
use pitr_budget::MemoryBudget;
use pitr_capture::OpenStorage;
use pitr_cluster::tls::Security;
use pitr_failure::Failure;
use tokio::sync::watch;

use super::coordination::Coordination;
use super::coordination::archive_claims::ArchiveClaims;
use super::jobs::JobRunner;
use super::reporting::recovery_windows::RecoveryWindows;
use super::reporting::{Reports, cluster_watch};
use super::startup::{connect_to_pd, introduce_coordinator, startup_check};
use super::{last_flush, task_credentials};
use crate::config::Config;
use crate::serve::stop::stopped;
use crate::storage;
use announcement::Announcement;
use task_watcher::TaskWatcher;

/// Coordinates until `stop` turns true. `admin`: where the admin pages are.
pub(super) async fn serve(
    config: &Config,
    security: &Security,
    reports: Reports,
    open_storage: OpenStorage,
    admin: SocketAddr,
    stop: &mut watch::Receiver<bool>,
) -> Result<(), Failure> {
    let cluster = tokio::select! {
        connected = connect_to_pd(config, security, &reports) => connected?,
        () = stopped(stop) => return Ok(()),
    };
    let me = introduce_coordinator(config, admin);
    let daemon = me.daemon.clone();
    reports.show_connected(&cluster, None);
    reports.board.update(|page| page.daemon.clone_from(&daemon));
    let budget = MemoryBudget::new(config.memory_budget.get());
    let jobs = JobRunner::new(config, &cluster, &reports, budget);
    let help = jobs.start_help();
    if config.only_helps() {
        tracing::info!(
            cpu_percent = config.job_cpu_percent(),
            "working for the jobs of other processes"
        );
        stopped(stop).await;
        help.leave().await;
        return Ok(());
    }

    let cluster_id = cluster.pd.cluster_id();
    let logs = if me.embedded {
        "embedded logs"
    } else {
        "TiKV's own log backup"
    };
    tracing::info!(cluster = cluster_id, "coordinating {logs}");
    let periods = Periods::of(config.claim_renewal.get());
    let _check = startup_check::start(config, security, &cluster);
    let _credentials = task_credentials::watch(config, &cluster, &reports);
    let _windows = RecoveryWindows::watch(&cluster, open_storage.clone(), &reports);
    let _cluster_watch = cluster_watch::start(config, &cluster, &reports);
    let claims = ArchiveClaims::new(
        &cluster,
        open_storage.clone(),
        Arc::default(),
        periods,
        config.source,
    );
    let coordination = Coordination::start(config, &cluster, &daemon, claims, jobs, &reports);
    let announcement = Announcement {
        cluster: cluster.clone(),
        me,
        reports: reports.clone(),
    };
    let (end, mut ending) = watch::channel(false);
    let last_flush = last_flush::after_stop(stop.clone(), cluster.clone(), open_storage.clone());
    let flushed = async move {
        last_flush.await;
        end.send_replace(true);
    };
    let mut until_stopped = ending.clone();
    let announced = announcement.run(async move { stopped(&mut until_stopped).await });
    let watcher = TaskWatcher {
        source: config.source,
        cluster,
        reports,
        open_storage,
        open_as_store: storage::opener_of_stores(config),
    };
    let (ended, (), ()) = tokio::join!(watcher.follow(&mut ending), announced, flushed);
    tokio::join!(coordination.leave(), help.leave());
    ended
}
