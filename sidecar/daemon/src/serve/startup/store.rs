//! Finds the store that this sidecar serves. Its id comes from PD, because safepoints and object names contain it.

use pitr_capture::CaptureError;
use pitr_failure::{Code, Failure};
use pitr_proto::metapb;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::tikv_version;

use crate::config::Config;

/// Finds the store of the configuration among PD's.
pub async fn resolve(cluster: &Cluster, config: &Config) -> Result<metapb::Store, Failure> {
    let stores = cluster.tikv_stores().await?;
    let store = match choose(&stores, config.store_id, config.store_address.as_deref()) {
        Err(unknown) => match config.store_id {
            Some(id) if cluster.pd.is_tombstone(id).await? => {
                return Err(CaptureError::StoreRemoved(id).into());
            }
            _ => return Err(unknown),
        },
        Ok(store) => store,
    };
    tikv_version::refuse_too_old(std::slice::from_ref(&store))?;
    if let Err(failure) = tikv_version::refuse_unsafe(&stores) {
        tracing::warn!(reason = failure.one_line(), "running logs continue");
    }
    Ok(store)
}

/// Finds the store without the requirements of a log.
pub async fn find(cluster: &Cluster, config: &Config) -> Result<metapb::Store, Failure> {
    choose(
        &cluster.tikv_stores().await?,
        config.store_id,
        config.store_address.as_deref(),
    )
}

fn choose(
    stores: &[metapb::Store],
    id: Option<u64>,
    address: Option<&str>,
) -> Result<metapb::Store, Failure> {
    let fits = |store: &&metapb::Store| match (id, address) {
        (Some(id), _) => store.id == id,
        (None, Some(address)) => store.address == address || store.peer_address == address,
        (None, None) => false,
    };
    if let Some(store) = stores.iter().find(fits) {
        return Ok(store.clone());
    }
    let wanted = match (id, address) {
        (Some(id), _) => format!("store {id}"),
        (None, address) => format!("a store at {}", address.unwrap_or_default()),
    };
    let known: Vec<String> = stores
        .iter()
        .map(|store| format!("{} at {}", store.id, store.address))
        .collect();
    Err(
        Failure::new(Code::StoreNotFound, format!("PD does not know {wanted}"))
            .at(format!("stores of PD: {}", known.join(", ")))
            .effect("nothing is captured")
            .action("set `store-address` (`--store-address`) to the address that is registered in PD, or set `store-id`"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stores() -> Vec<metapb::Store> {
        [(1, "a:20160"), (4, "b:20160")]
            .map(|(id, address)| metapb::Store {
                id,
                address: address.to_owned(),
                ..metapb::Store::default()
            })
            .to_vec()
    }

    #[test]
    fn a_store_is_found_by_id_or_by_the_address_that_pd_has() {
        assert_eq!(choose(&stores(), Some(4), None).unwrap().address, "b:20160");
        assert_eq!(choose(&stores(), None, Some("a:20160")).unwrap().id, 1);
    }

    #[test]
    fn an_unknown_store_is_not_found_and_the_known_ones_are_named() {
        let failure = choose(&stores(), None, Some("c:1")).unwrap_err();
        assert_eq!(failure.code, Code::StoreNotFound);
        assert!(failure.place.contains("4 at b:20160"), "{failure}");
        assert_eq!(
            choose(&stores(), Some(9), None).unwrap_err().code,
            Code::StoreNotFound
        );
    }
}
