//! The running sidecar of one store.
//!
//! ```text
//! serve
//! ├─ startup         listens, connects to PD, finds the store, opens memory and temporary files
//! ├─ protection      starts or continues the log in `storage.url`
//! ├─ authority       takes the store; permits for archives and checkpoints
//! ├─ supervisor      follows the task registry, with one runner per task
//! │  └─ capture      the change stream of the store → observer → archive
//! ├─ coordination    the coordinator, if this process is elected
//! ├─ jobs            snapshots, retention, verification, sorting, index, the second copy
//! ├─ restore_service the restore worker, if it has an address
//! └─ reporting       status page and metrics
//! ```
//!
//! With `source = "builtin"` TiKV writes the log, and [`builtin`] only coordinates.

mod authority;
mod builtin;
mod capture;
mod coordination;
mod foreign_imports;
mod jobs;
mod own_thread;
mod protection;
mod reporting;
mod restore_service;
mod startup;
mod supervisor;

use std::sync::Arc;

use pitr_authority::claim::Periods;
use pitr_cluster::tls::Security;
use pitr_operations::Source;
use pitr_operations::failure::Failure;
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_storage::{SharedStorage, StorageError};
use tokio::sync::watch;

use crate::config::Config;
use crate::log_backup::ServiceState;
use crate::storage;
use authority::archive_access::ArchiveAccess;
use authority::archive_claims::ArchiveClaims;
use capture::{Capture, Settings};
use coordination::Coordination;
use jobs::JobRunner;
use reporting::Reports;
use reporting::recovery_windows::RecoveryWindows;
use reporting::temp_disk;
use restore_service::RestoreService;
use startup::{ConnectedStore, listeners, startup_check};
use supervisor::Supervisor;

/// How the storage of a task is opened; another one than [`storage::open_task`] is for
/// tests that let it fail.
pub type OpenStorage =
    Arc<dyn Fn(&StreamBackupTaskInfo) -> Result<SharedStorage, StorageError> + Send + Sync>;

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
        loaded = startup::secrets::load(&config) => loaded?,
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
    if config.source == Source::Builtin {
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
    let _check = startup_check::start(config, security, &cluster);
    let _windows = RecoveryWindows::watch(&cluster, open_storage.clone(), &reports);
    let _temp_disk = env
        .spill
        .as_ref()
        .and_then(|dir| temp_disk::watch(dir.path(), dir.quota(), &reports));
    let archives = ArchiveAccess::new(&cluster, &seat, open_storage, &service.grants, periods);
    let settings = Settings {
        jobs,
        exceptions: config.exceptions(),
        store_status_addr: config.store_status_addr.clone(),
        log_backup: config.log_backup.clone(),
    };
    let capture = Capture::new(
        (cluster, store, seat.clone()),
        archives,
        (service, reports),
        imports,
        settings,
        env,
    );
    let keeper = tokio::spawn(seat.clone().keep());
    let ended = Supervisor::new(capture).run(stop).await;
    keeper.abort();
    // Without PD each of them waits until its time is over.
    tokio::join!(coordination.leave(), seat.leave());
    ended
}

/// Waits until `stop` turns true.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A sender that is gone means nobody can ask for anything else.
    let _ = stop.wait_for(|stop| *stop).await;
}
