//! What happens before the first task is loaded. PD, and the registration of the store there, may come up after the sidecar.

pub(super) mod addresses;
pub(super) mod listeners;
pub(super) mod memory;
pub(super) mod secrets;
pub(super) mod startup_check;
pub(super) mod startup_retry;
pub(super) mod store;

use std::net::SocketAddr;
use std::sync::Arc;

use pitr_cluster::tls::Security;
use pitr_observer::Env;
use pitr_operations::cluster::Cluster;
use pitr_operations::cluster::members::Member;
use pitr_operations::failure::Failure;
use pitr_operations::process::{ProcessName, host_name};
use pitr_operations::time;
use pitr_proto::metapb;

use super::authority::store_seat::StoreSeat;
use super::capture::br_restores::{self, RunningImports};
use super::reporting::Reports;
use crate::config::Config;
use crate::front::grpc::GrpcFront;
use crate::log_backup::{LogBackupService, ServiceState};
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
    pub log_backup: GrpcFront,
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
    let routes = LogBackupService {
        store_id: store.id,
        state: service.clone(),
    }
    .routes();
    let log_backup = listeners::log_backup(config, &cluster, &store.address, routes).await?;
    let me = introduce(config, &store.address, admin, log_backup.addr());
    board.update(|page| page.daemon.clone_from(&me.daemon));
    let take_store = || StoreSeat::take(&cluster, store.id, me.clone(), reports.clone());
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
    introduce_at(
        addresses::advertised_admin(config, &host, admin),
        String::new(),
    )
}

/// What this process says about itself.
fn introduce(
    config: &Config,
    store_address: &str,
    admin: SocketAddr,
    log_backup: SocketAddr,
) -> Member {
    introduce_at(
        addresses::advertised_admin(config, store_address, admin),
        addresses::advertised_log_backup(config, store_address, log_backup),
    )
}

fn introduce_at(address: String, log_backup_address: String) -> Member {
    Member {
        daemon: uuid::Uuid::new_v4().to_string(),
        address,
        log_backup_address,
        host: host_name(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: time::show(time::local_now()).utc,
        process: ProcessName::own(),
        tasks: Vec::new(),
        temp_disk_problem: None,
        logs_r_keys: true,
    }
}
