//! Refuses to capture a store whose TiKV writes the same log itself, which a stock TiKV does by default.

use pitr_failure::{Code, Failure};
use pitr_tasks::preflight::own_log_backup;
use pitr_tikv::cluster::Cluster;

/// Fails if the TiKV of the store writes the same log. `status_address`: where its configuration can be read if what PD says is a front. A
/// store that does not answer is captured: its status port may be closed to us.
pub(super) async fn refuse_second_writer(
    cluster: &Cluster,
    store_id: u64,
    status_address: Option<&str>,
) -> Result<(), Failure> {
    let address = match status_address {
        Some(address) => address.to_owned(),
        None => status_address_of(cluster, store_id).await?,
    };
    if address.is_empty() {
        return Ok(());
    }
    match own_log_backup::read(cluster.pd.security(), &address).await {
        Ok(own) if own.enable => {
            let what = format!(
                "the TiKV of store {store_id} backs up this task itself (`log-backup.enable` is true)"
            );
            Err(Failure::new(Code::TwoObservers, what).at(format!("{address}/config")))
        }
        Ok(_) => Ok(()),
        Err(why) => {
            tracing::warn!(
                address,
                why,
                "cannot determine whether TiKV's built-in log backup is enabled"
            );
            Ok(())
        }
    }
}

/// Where PD says that the store's status is; empty if it says nothing.
async fn status_address_of(cluster: &Cluster, store_id: u64) -> Result<String, Failure> {
    let stores = cluster.tikv_stores().await?;
    let store = stores.into_iter().find(|store| store.id == store_id);
    match store {
        Some(store) => Ok(pitr_cluster::net::status_address(&store).await),
        None => Ok(String::new()),
    }
}
