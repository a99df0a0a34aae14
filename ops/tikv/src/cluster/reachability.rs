//! Which TiKVs accept connections. PD lists a store that is down like any other one, and a read of its regions only fails after all
//! retries.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use pitr_failure::{Code, Failure};
use pitr_notation::time;
use pitr_proto::metapb::Store;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a store may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Up to this many stores, a [`StoreProbe`] connects to all of them. Every sidecar does so, which makes the square of this number of connections.
const MAX_FULLY_PROBED: usize = 3;
/// A store sends PD a heartbeat every 10 s. After this long without one, PD calls it disconnected.
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(20);

/// Looks for unreachable stores repeatedly, without opening a connection to each store of a large cluster every time.
#[derive(Debug, Default)]
pub struct StoreProbe {
    /// The position of the first store of the next sample.
    next: usize,
    unreachable: BTreeMap<u64, String>,
}

impl StoreProbe {
    /// Like [`find_unreachable`]. Of a large cluster it probes the stores without a recent heartbeat, those that were unreachable last
    /// time, and `sample` stores in rotation. If one of the sample fails unexpectedly, it probes all.
    pub async fn find_unreachable(
        &mut self,
        stores: &[Store],
        sample: usize,
    ) -> BTreeMap<u64, String> {
        if stores.len() <= MAX_FULLY_PROBED {
            return find_unreachable(stores).await;
        }

        // PD returns the stores in any order.
        let mut sorted = stores.to_vec();
        sorted.sort_by_key(|store| store.id);
        let (mut probed, healthy): (Vec<Store>, Vec<Store>) =
            sorted.into_iter().partition(|store| self.is_suspect(store));

        self.next %= healthy.len().max(1);
        let rotation = healthy.iter().cycle().skip(self.next);
        probed.extend(rotation.take(sample).cloned());
        self.next += sample;

        let mut found = find_unreachable(&probed).await;
        if healthy.iter().any(|store| found.contains_key(&store.id)) {
            found = find_unreachable(stores).await;
        }
        self.unreachable.clone_from(&found);
        found
    }

    fn is_suspect(&self, store: &Store) -> bool {
        let heartbeat = Duration::from_nanos(store.last_heartbeat.max(0) as u64);
        let now = Duration::from_millis(time::local_now().physical_ms());
        now.abs_diff(heartbeat) > MAX_HEARTBEAT_AGE || self.unreachable.contains_key(&store.id)
    }
}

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
    async fn a_large_cluster_is_probed_only_where_a_heartbeat_is_missing_until_a_sample_fails() {
        // All stores refuse connections, so the result shows which ones were probed.
        let nobody = TcpSocket::new_v4().unwrap();
        nobody.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let now = time::local_now().physical_ms() as i64 * 1_000_000;
        let stores: Vec<_> = (4..8)
            .map(|id| Store {
                id,
                address: nobody.local_addr().unwrap().to_string(),
                last_heartbeat: if id == 7 { 0 } else { now },
                ..Store::default()
            })
            .collect();
        let mut probe = StoreProbe::default();

        let found = probe.find_unreachable(&stores, 0).await;
        assert_eq!(found.keys().collect::<Vec<_>>(), [&7]);

        assert_eq!(probe.find_unreachable(&stores, 1).await.len(), 4);
        assert_eq!(probe.find_unreachable(&stores, 0).await.len(), 4);
    }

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
