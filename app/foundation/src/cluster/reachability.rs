//! Which TiKVs accept connections. PD lists a store that is down like any other one, and a read of its regions only fails after all
//! retries.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use pitr_failure::{Code, Failure};
use pitr_proto::metapb::Store;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a store may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the stores that do not accept a connection, and why.
pub async fn find_unreachable(stores: &[Store]) -> BTreeMap<u64, String> {
    let connect = |store: &Store| {
        let (id, address) = (store.id, store.address.clone());
        async move {
            let why = match timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await {
                Ok(Ok(_)) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no response within {} s", CONNECT_TIMEOUT.as_secs()),
            };
            Some((id, why))
        }
    };
    let answers = join_all(stores.iter().map(connect)).await;
    answers.into_iter().flatten().collect()
}

/// Describes unreachable stores with their addresses; nothing if there are none.
pub fn describe(stores: &[Store], unreachable: &BTreeMap<u64, String>) -> Option<String> {
    let described: Vec<_> = stores
        .iter()
        .filter_map(|store| {
            let why = unreachable.get(&store.id)?;
            Some(format!("store {} at {}: {why}", store.id, store.address))
        })
        .collect();
    (!described.is_empty()).then(|| described.join("; "))
}

/// Fails if no TiKV accepts a connection.
pub async fn require_any(stores: &[Store]) -> Result<(), Failure> {
    let unreachable = find_unreachable(stores).await;
    if stores.is_empty() || unreachable.len() < stores.len() {
        return Ok(());
    }
    let place = describe(stores, &unreachable).unwrap_or_default();
    Err(
        Failure::new(Code::ClusterUnreachable, "no TiKV can be reached")
            .at(place)
            .effect("nothing was changed")
            .action("start the TiKVs, or correct the addresses that they advertise"),
    )
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn only_a_store_that_refuses_connections_is_unreachable_and_is_named_with_its_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Bound, so that nobody else gets the address, but not listening.
        let nobody = TcpSocket::new_v4().unwrap();
        nobody.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let store = |id, address: std::net::SocketAddr| Store {
            id,
            address: address.to_string(),
            ..Store::default()
        };
        let up = store(1, listener.local_addr().unwrap());
        let down = store(2, nobody.local_addr().unwrap());
        let stores = [up, down.clone()];
        let unreachable = find_unreachable(&stores).await;
        assert_eq!(unreachable.keys().collect::<Vec<_>>(), [&2]);
        let shown = describe(&stores, &unreachable).unwrap();
        assert!(
            shown.starts_with(&format!("store 2 at {}: ", down.address)),
            "{shown}"
        );
        assert_eq!(require_any(&stores).await, Ok(()));
        let refused = require_any(&[down]).await.unwrap_err();
        assert_eq!(refused.code, Code::ClusterUnreachable);
    }
}
