//! Applies a store's `cert-allowed-cn` to the ports that act on the store for their clients.
//!
//! They call the store with the certificate of this process, so any other certificate of the CA could otherwise bypass that list.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::net::status_address;
use pitr_cluster::tls::Security;
use pitr_proto::metapb::Store;
use pitr_tikv::cluster::pages::store_security::StoreSecurity;

use crate::config::Config;

/// The list changes only when the store restarts.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The list of the store; `None` until it has answered.
type Names = Mutex<Option<Vec<String>>>;

/// Returns `security` for a port that acts on `store`.
pub(in crate::serve) async fn of_store(
    config: &Config,
    security: &Security,
    store: &Store,
) -> Security {
    let address = match &config.store_status_addr {
        Some(address) => address.clone(),
        None => status_address(store).await,
    };
    of_status_address(config, security, address).await
}

/// Like [`of_store`], for the store at a status address. The list in our own configuration takes precedence.
pub(super) async fn of_status_address(
    config: &Config,
    security: &Security,
    address: String,
) -> Security {
    if !security.is_on() || !config.security.cert_allowed_cn.is_empty() {
        return security.clone();
    }

    let first = StoreSecurity::read(security, &address).await;
    let names = Arc::new(Mutex::new(first.ok().map(|store| store.cert_allowed_cn)));
    tokio::spawn(refresh(Arc::downgrade(&names), security.clone(), address));

    let own = security.clone();
    security.admitting(move |stream| {
        admit(
            names.lock().as_deref(),
            stream.client_name(),
            own.common_name(),
        )
    })
}

/// Keeps the last list while the store does not answer.
async fn refresh(names: Weak<Names>, security: Security, address: String) {
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        let Some(names) = names.upgrade() else { return };
        if let Ok(store) = StoreSecurity::read(&security, &address).await {
            *names.lock() = Some(store.cert_allowed_cn);
        }
    }
}

/// A client with our own name gains nothing from our certificate, so it needs no list.
fn admit(
    allowed: Option<&[String]>,
    client: Option<String>,
    own: Option<String>,
) -> Result<(), String> {
    if client == own {
        return Ok(());
    }
    let client = client.unwrap_or_default();
    match allowed {
        Some(names) if names.is_empty() || names.contains(&client) => Ok(()),
        Some(_) => Err(format!(
            "its common name {client:?} is not in the store's `cert-allowed-cn`"
        )),
        None => Err(format!(
            "cannot read the store's `cert-allowed-cn` to check the common name {client:?}; set `store-status-addr` or \
             `security.cert-allowed-cn`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_needs_a_name_that_the_store_admits() {
        let list = ["br".to_owned()];
        for (allowed, client, expected) in [
            (Some(&list[..]), Some("br"), true),
            (Some(&list[..]), Some("app"), false),
            (Some(&list[..]), None, false),
            (Some(&list[..0]), Some("app"), true),
            (None, Some("br"), false),
            (None, Some("sidecar"), true),
        ] {
            let admitted = admit(
                allowed,
                client.map(str::to_owned),
                Some("sidecar".to_owned()),
            );
            assert_eq!(admitted.is_ok(), expected, "{allowed:?}, {client:?}");
        }
    }
}
