//! The running sidecar of one store.
//!
//! ```text
//! serve
//! ├─ startup         listens, connects to PD, finds the store, opens memory and temporary files
//! ├─ protection      starts or continues the log in `storage.url`
//! ├─ task_credentials gives that log the credentials of this process
//! ├─ pitr_capture    takes the store, follows the tasks, and writes their logs
//! │  └─ capture      its source: the change stream of the store
//! ├─ coordination    the coordinator, if this process is elected; assigns the jobs
//! ├─ jobs            snapshots, retention, verification, sorting, index, the second copy
//! ├─ restore_service the restore worker, if it has an address
//! └─ reporting       status page and metrics
//! ```
//!
//! With `source = "builtin"` or `"embedded"` the stores write the log, and [`builtin`] only coordinates.

mod builtin;
mod capture;
mod coordination;
mod foreign_imports;
mod jobs;
mod key_cache;
mod last_flush;
mod own_thread;
mod protection;
mod reporting;
mod restore_service;
mod startup;
mod stop;
mod task_credentials;

use std::sync::Arc;

use pitr_authority::claim::Periods;
use pitr_capture::log_backup::ServiceState;
use pitr_capture::{Clients, Context, OpenStorage, supervisor};
use pitr_cluster::tls::Security;
use pitr_failure::Failure;
use pitr_tikv::Source;
use tokio::sync::watch;

use self::stop::stopped;
use crate::config::Config;
use crate::storage;
use capture::{Capture, RegionMoves, Settings};
use coordination::Coordination;
use coordination::archive_claims::ArchiveClaims;
use jobs::JobRunner;
use reporting::recovery_windows::RecoveryWindows;
use reporting::task_reporter::TaskReporter;
use reporting::{Reports, cluster_watch, temp_disk};
use restore_service::RestoreService;
use startup::{ConnectedStore, listeners, startup_check};

/// Runs the sidecar until `stop` turns true (or its sender is gone).
pub async fn serve(config: Config, stop: watch::Receiver<bool>) -> Result<(), Failure> {
    let open_storage = storage::opener(&config);
    serve_with(config, stop, open_storage).await
}

/// [`serve`] with another way to open storages.
pub async fn serve_with(
    config: Config,
    mut stop: watch::Receiver<bool>,
    open_storage: OpenStorage,
) -> Result<(), Failure> {
    let security = tokio::select! {
        loaded = startup::prepare(&config) => loaded?,
        () = stopped(&mut stop) => return Ok(()),
    };
    let reports = Reports::new(&config, &security)?;
    let (end, ending) = watch::channel(*stop.borrow());
    let worker = RestoreService::bind(&config, &security, &reports, ending.clone())?;
    // When either part ends, the other one stops in order.
    let log = async {
        let ended = Box::pin(run_service(
            &config,
            &security,
            reports.clone(),
            ending,
            open_storage,
        ))
        .await;
        end.send_replace(true);
        ended
    };
    let restores = async {
        let Some(worker) = worker else { return Ok(()) };
        let ended = worker.run().await;
        end.send_replace(true);
        ended
    };
    let mut service = Box::pin(async {
        let (log, restores) = tokio::join!(log, restores);
        log.and(restores)
    });
    let mut refused = Ok(());
    tokio::select! {
        biased;
        ended = &mut service => return ended,
        () = stopped(&mut stop) => {}
        // A process that cannot protect what it was asked to must not look healthy.
        Err(failure) = Box::pin(protection::start_log(&config, &security, &reports)) => refused = Err(failure),
    }
    end.send_replace(true);
    let ended = service.await;
    refused.and(ended)
}

async fn run_service(
    config: &Config,
    security: &Security,
    reports: Reports,
    mut stop: watch::Receiver<bool>,
    open_storage: OpenStorage,
) -> Result<(), Failure> {
    let admin = listeners::admin(config, security, &reports).await?;
    if config.restore.to.is_some() {
        stopped(&mut stop).await;
        return Ok(());
    }
    if config.source != Source::Cdc {
        let address = admin.addr();
        return builtin::serve(config, security, reports, open_storage, address, &mut stop).await;
    }
    let _front = listeners::status_front(config, security, &reports).await?;
    let service = ServiceState::default();
    let connected = tokio::select! {
        connected = startup::connect(config, security, &reports, &service, admin.addr()) => connected?,
        () = stopped(&mut stop) => return Ok(()),
    };
    let ConnectedStore {
        cluster,
        store,
        seat,
        imports,
        env,
        log_backup: _log_backup,
    } = connected;
    reports.show_connected(&cluster, Some(store.id));
    tracing::info!(
        cluster = cluster.pd.cluster_id(),
        store = store.id,
        "serving"
    );

    let periods = Periods::of(config.claim_renewal.get());
    let claims = ArchiveClaims::new(
        &cluster,
        open_storage.clone(),
        service.grants.clone(),
        periods,
        config.source,
    );
    let daemon = seat.daemon().to_owned();
    let jobs = JobRunner::new(config, &cluster, &reports, env.budget.clone());
    let coordination =
        Coordination::start(config, &cluster, &daemon, claims, jobs.clone(), &reports);
    let help = jobs.start_help();
    let _check = startup_check::start(config, security, &cluster);
    let _credentials = task_credentials::watch(config, &cluster, &reports);
    let _windows = RecoveryWindows::watch(&cluster, open_storage.clone(), &reports);
    let _cluster_watch = cluster_watch::start(config, &cluster, &reports);
    let _temp_disk = env
        .spill
        .as_ref()
        .and_then(|dir| temp_disk::watch(dir.path(), dir.quota(), &reports));
    let settings = Settings {
        jobs,
        exceptions: config.exceptions(),
        store_status_addr: config.store_status_addr.clone(),
        log_backup: config.log_backup.clone(),
    };
    let shutdown = last_flush::after_stop(stop, cluster.clone(), open_storage.clone());
    let capture = Capture {
        moves: RegionMoves::start(seat.clone(), security.clone(), service.hints.clone()),
        hints: service.hints.clone(),
        seat: seat.clone(),
        env: env.clone(),
        cluster,
        store,
        open_storage,
        reports,
        imports,
        settings,
    };
    let context = Context {
        cluster: Clients::clone(&capture.cluster),
        seat: seat.clone(),
        reporter: Arc::new(TaskReporter::new(&capture.cluster, &capture.reports)),
        host: capture.into_host(),
        settings: pitr_capture::Settings {
            flush_interval: config.log_backup.flush_interval(),
            file_size_limit: config.log_backup.file_size_limit.get(),
            threads: config.log_backup.num_threads,
            claim_renewal: config.claim_renewal.get(),
        },
        service,
        env,
    };
    let ended = supervisor::run(context, shutdown).await;
    // Without PD each of them waits until its time is over.
    tokio::join!(coordination.leave(), seat.leave(), help.leave());
    Ok(ended?)
}
