//! Where a sidecar listens for other machines, and which addresses it advertises.
//!
//! The coordinator asks each sidecar what is durable, and may run next to another store. So the admin pages listen on this machine only,
//! unless the configuration says otherwise, and the log backup service listens on an address that other machines reach.

use std::net::SocketAddr;

use pitr_cluster::net::own_address;

use crate::config::Config;

/// Where the log backup service listens: as configured, else where the admin pages are. If those are for this
/// machine only, the store's own address does.
pub async fn log_backup(config: &Config, store_address: &str) -> SocketAddr {
    if let Some(addr) = config.log_backup_addr {
        return addr;
    }
    let status = config.status_addr.ip();
    if !status.is_loopback() || config.advertise_log_backup_addr.is_some() {
        return SocketAddr::new(status, 0);
    }
    let own = own_address(store_address).await;
    if own.is_none() {
        tracing::warn!(
            store = store_address,
            "the store's address does not belong to this machine: set `log-backup-addr` and `advertise-log-backup-addr`, \
             so that a coordinator on another machine can reach the log backup service"
        );
    }
    SocketAddr::new(own.unwrap_or(status), 0)
}

/// Where others find the admin pages.
pub fn advertised_admin(config: &Config, store_address: &str, bound: SocketAddr) -> String {
    advertised_or_bound(config.advertise_status_addr.clone(), store_address, bound)
}

/// Where others find the restore worker.
pub fn advertised_restore(config: &Config, store_address: &str, bound: SocketAddr) -> String {
    advertised_or_bound(config.restore.advertise_addr.clone(), store_address, bound)
}

fn advertised_or_bound(
    advertised: Option<String>,
    store_address: &str,
    bound: SocketAddr,
) -> String {
    advertised.unwrap_or_else(|| {
        if bound.ip().is_unspecified() {
            on_store_host(store_address, bound)
        } else {
            bound.to_string()
        }
    })
}

/// Where others find the log backup service.
pub fn advertised_log_backup(config: &Config, store_address: &str, bound: SocketAddr) -> String {
    let advertised = config.advertise_log_backup_addr.clone();
    // The store's own address: certificates name the host, not the number.
    let of_store = config.log_backup_addr.is_none() && bound.ip() != config.status_addr.ip();
    advertised.unwrap_or_else(|| {
        if of_store || bound.ip().is_unspecified() {
            on_store_host(store_address, bound)
        } else {
            bound.to_string()
        }
    })
}

/// The port at the host of the store.
fn on_store_host(store_address: &str, bound: SocketAddr) -> String {
    match store_address.rsplit_once(':') {
        Some((host, _)) => format!("{host}:{}", bound.port()),
        None => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(status: &str) -> Config {
        let text =
            format!("pd-endpoints = [\"pd:2379\"]\nstore-id = 1\nstatus-addr = \"{status}\"");
        Config::parse(&text).unwrap()
    }

    #[tokio::test]
    async fn the_log_backup_service_listens_where_other_machines_reach_the_store() {
        let local = config("127.0.0.1:20190");
        // A second address of this machine stands for the one that others know.
        let listen = log_backup(&local, "127.0.0.2:20160").await;
        assert_eq!(listen.ip().to_string(), "127.0.0.2");
        let bound = SocketAddr::new(listen.ip(), 4000);
        assert_eq!(
            advertised_log_backup(&local, "tikv-0.example:20160", bound),
            "tikv-0.example:4000"
        );

        let open = config("0.0.0.0:20190");
        let listen = log_backup(&open, "127.0.0.2:20160").await;
        assert!(listen.ip().is_unspecified());
        let bound = SocketAddr::new(listen.ip(), 4000);
        assert_eq!(
            advertised_log_backup(&open, "tikv-0.example:20160", bound),
            "tikv-0.example:4000"
        );
    }

    #[tokio::test]
    async fn a_store_behind_an_address_of_another_machine_leaves_the_service_where_the_admin_pages_are()
     {
        // Reserved for documentation: no machine has it.
        let listen = log_backup(&config("127.0.0.1:20190"), "192.0.2.1:20160").await;
        assert_eq!(listen.to_string(), "127.0.0.1:0");
    }
}
