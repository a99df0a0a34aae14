//! What a sidecar listens on: the admin pages, the log backup service, and the front of the store's status address.

use std::net::SocketAddr;

use pitr_cluster::tls::Security;
use pitr_failure::{Code, Failure};
use pitr_proto::metapb;
use pitr_tikv::cluster::Cluster;
use tonic::service::Routes;

use super::{addresses, store_clients};
use crate::admin::http;
use crate::config::Config;
use crate::front::grpc::{self, FrontError};
use crate::front::status;
use crate::serve::reporting::Reports;
use crate::server::Server;

/// Starts the admin pages. They come up first, so that a sidecar that waits for something else says so.
pub(in crate::serve) async fn admin(
    config: &Config,
    security: &Security,
    reports: &Reports,
) -> Result<Server, Failure> {
    let addr = config.status_addr;
    let board = reports.board.clone();
    let metrics = reports.metrics.clone();
    let started = http::start(addr, board, metrics, config, security.clone());
    let admin = started
        .await
        .map_err(|error| bind_failure("admin HTTP", addr, &error))?;
    tracing::info!(addr = %admin.addr(), "admin HTTP is up");
    Ok(admin)
}

/// Starts the log backup service. It relays the other services to the store only on request, or if the store's `peer_address` names it.
pub(super) async fn log_backup(
    config: &Config,
    cluster: &Cluster,
    store: &metapb::Store,
    routes: Routes,
) -> Result<Server, Failure> {
    let store_address = store.address.as_str();
    let addr = addresses::log_backup(config, store_address).await;
    let advertised = config.advertise_log_backup_addr.clone();
    if [advertised, Some(addr.to_string())].contains(&Some(store_address.to_owned())) {
        let what = "the log backup service has the same address as the store in PD";
        return Err(Failure::new(Code::BadConfig, what)
            .at(addr.to_string())
            .effect("nothing was started: requests to the store would be forwarded in a loop")
            .action(
                "set `log-backup-addr` to a separate address, and give the store its `peer_address`",
            ));
    }
    let is_relay = config.relay || is_peer_address(config, store);
    let mut security = cluster.pd.security().clone();
    if is_relay {
        warn_of_open_relay(&security, addr, "read and write all data");
        security = store_clients::of_store(config, &security, store).await;
    }
    let relayed = is_relay.then_some(store_address);
    let started = grpc::start(addr, routes, relayed, &security).await;
    let front = started.map_err(|error| match error {
        FrontError::Listen { addr, source } => {
            bind_failure("the log backup service", addr, &source)
        }
        FrontError::Store(error) => Failure::from_error(Code::BadAddress, &error),
    })?;
    tracing::info!(addr = %front.addr(), "the log backup service is up");
    Ok(front)
}

fn warn_of_open_relay(security: &Security, addr: SocketAddr, risk: &str) {
    if !security.is_on() {
        tracing::warn!(
            %addr,
            "this port forwards calls to the store, so its clients can {risk}: use TLS"
        );
    }
}

/// Stock TiKV has no peer address.
fn is_peer_address(config: &Config, store: &metapb::Store) -> bool {
    let port_of = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let own = [
        config.log_backup_addr.map(|addr| addr.port()),
        config
            .advertise_log_backup_addr
            .as_deref()
            .and_then(port_of),
    ];
    store.peer_address != store.address
        && port_of(&store.peer_address).is_some_and(|port| own.contains(&Some(port)))
}

/// Starts the front of the store's status address, if one is configured.
pub(in crate::serve) async fn status_front(
    config: &Config,
    security: &Security,
    reports: &Reports,
) -> Result<Option<Server>, Failure> {
    let (Some(addr), Some(store)) = (config.front_status_addr, &config.store_status_addr) else {
        return Ok(None);
    };
    let security = &store_clients::of_status_address(config, security, store.clone()).await;
    let store = store
        .parse()
        .map_err(|error| Failure::from_error(Code::BadConfig, &error))?;
    warn_of_open_relay(security, addr, "change its configuration");
    let front = status::start(addr, store, security, reports.metrics.clone())
        .await
        .map_err(|error| bind_failure("the status front", addr, &error))?;
    tracing::info!(addr = %front.addr(), "the front of the store's status address is up");
    Ok(Some(front))
}

pub(in crate::serve) fn bind_failure(
    what: &str,
    addr: SocketAddr,
    error: &std::io::Error,
) -> Failure {
    let code = match error.kind() {
        std::io::ErrorKind::AddrInUse => Code::AdminAddressTaken,
        std::io::ErrorKind::PermissionDenied => Code::AdminAddressDenied,
        _ => Code::AdminAddressUnusable,
    };
    Failure::new(code, format!("cannot listen for {what}: {error}")).at(addr.to_string())
}
