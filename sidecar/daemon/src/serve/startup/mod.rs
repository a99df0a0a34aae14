//! What happens before the first task is loaded. PD, and the registration of the store there, may come up after the sidecar.

pub(super) mod addresses;
pub(super) mod listeners;
pub(super) mod memory;
mod secrets;
pub(super) mod startup_check;
pub(super) mod startup_retry;
pub(super) mod store;
pub(super) mod store_clients;

use std::net::SocketAddr;
use std::sync::Arc;

use pitr_authority::process::host_name;
use pitr_capture::log_backup::{LogBackupService, ServiceState};
use pitr_capture::store_seat::StoreSeat;
use pitr_cluster::tls::Security;
use pitr_failure::Failure;
use pitr_observer::Env;
use pitr_proto::metapb;
use pitr_tikv::Source;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::members::Member;
use tonic::service::Routes;

use super::capture::br_restores::{self, RunningImports};
use super::reporting::Reports;
use super::reporting::task_reporter::TaskReporter;
use crate::config::Config;
use crate::server::{Server, wait_for_address};
use startup_retry::retry_startup;

/// A store that this process serves.
pub(super) struct ConnectedStore {
    pub cluster: Cluster,
    pub store: metapb::Store,
    pub seat: Arc<StoreSeat>,
    /// Tools of others that write into the cluster.
    pub imports: RunningImports,
    /// Threads, memory and temporary files; one budget for all tasks.
    pub env: Env,
    /// Serves until dropped.
    pub log_backup: Server,
}

/// Waits for the certificates and the network addresses, which may appear after the process has started.
pub(super) async fn prepare(config: &Config) -> Result<Security, Failure> {
    let security = secrets::load(config).await?;
    if let Err(error) = security.check_server(None) {
        if config.source == Source::Cdc {
            return Err(error.into());
        }
        tracing::warn!("clients such as Prometheus will refuse this process, because {error}");
    }

    let addresses = [
        Some(config.status_addr),
        config.log_backup_addr,
        config.front_status_addr,
        config.restore.addr,
    ];
    for address in addresses.into_iter().flatten() {
        wait_for_address(address).await;
    }
    Ok(security)
}

/// Connects to PD, however late it comes up.
pub(super) async fn connect_to_pd(
    config: &Config,
    security: &Security,
    reports: &Reports,
) -> Result<Cluster, Failure> {
    let connect = || Cluster::connect(&config.pd_endpoints, security);
    retry_startup("PD", &reports.board, connect).await
}

/// Finds the store, starts its log backup service, and takes it. `admin`: where the admin pages are.
pub(super) async fn connect(
    config: &Config,
    security: &Security,
    reports: &Reports,
    service: &ServiceState,
    admin: SocketAddr,
) -> Result<ConnectedStore, Failure> {
    let board = &reports.board;
    let cluster = connect_to_pd(config, security, reports).await?;
    let store = retry_startup("its store", board, || store::resolve(&cluster, config)).await?;
    let env = memory::environment(config, store.id, reports.metrics.observer.clone())?;
    let routes = Routes::new(
        LogBackupService {
            store_id: store.id,
            state: service.clone(),
            metrics: env.metrics.clone(),
        }
        .into_server(),
    );
    let log_backup = listeners::log_backup(config, &cluster, &store, routes).await?;
    let me = Member::new(
        addresses::advertised_admin(config, &store.address, admin),
        addresses::advertised_log_backup(config, &store.address, log_backup.addr()),
    );
    security.require_server(&me.log_backup_address)?;
    board.update(|page| page.daemon.clone_from(&me.daemon));
    let reporter = Arc::new(TaskReporter::new(&cluster, reports));
    let take_store = || async {
        StoreSeat::take(&cluster, store.id, me.clone(), reporter.clone())
            .await
            .map_err(Failure::from)
    };
    let seat = retry_startup("PD", board, take_store).await?;
    let follow_imports = || br_restores::follow(cluster.etcd.clone(), reports.metrics.clone());
    let imports = retry_startup("PD", board, follow_imports).await?;
    Ok(ConnectedStore {
        cluster,
        store,
        seat,
        imports,
        env,
        log_backup,
    })
}

/// Introduces a process that only coordinates.
pub(super) fn introduce_coordinator(config: &Config, admin: SocketAddr) -> Member {
    // It is next to no store, so its own machine's name is the address that others may reach.
    let host = format!("{}:0", host_name());
    Member {
        embedded: config.source == Source::Embedded,
        ..Member::new(
            addresses::advertised_admin(config, &host, admin),
            String::new(),
        )
    }
}
