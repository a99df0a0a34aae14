//! Channels to the stores of a cluster, found through PD by store id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pitr_proto::kvrpcpb::GetRequest;
use pitr_proto::metapb::{Store, StoreState};
use pitr_proto::tikvpb::tikv_client::TikvClient;
use tokio::time::{Instant, timeout};
use tonic::Code;
use tonic::transport::Channel;

use crate::net::{AddressError, describe, store_channel};
use crate::pd::{PdClient, PdError};
use crate::tls::Security;

/// Longest answer of a store that is accepted.
pub(crate) const MAX_MESSAGE: usize = 256 << 20;
/// One attempt of one call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// One attempt of a call that processes a whole region or file. The keepalive of the channel detects a dead store much sooner.
pub(crate) const LONG_CALL: Duration = Duration::from_secs(300);

/// Calls [`CounterPublisher::publish`] once, and ignores a failure.
pub async fn publish_counters(security: &Security, address: &str) {
    let mut publisher = CounterPublisher::new(security, address);
    let _ = timeout(Duration::from_secs(1), publisher.publish()).await;
}

/// Makes an idle store publish its request counters. Each of its gRPC threads does that only when it handles a request. New
/// connections are assigned to the threads in turn and stay there, so they are opened together and then reused.
#[doc(hidden)]
pub struct CounterPublisher {
    security: Security,
    address: String,
    channels: Vec<Channel>,
}

impl CounterPublisher {
    /// More than twice the largest default number of gRPC threads, because other clients connect in between.
    const CONNECTIONS: usize = 32;
    const TIMEOUT: Duration = Duration::from_secs(4);

    /// Connects at the first call.
    pub fn new(security: &Security, address: &str) -> Self {
        CounterPublisher {
            security: security.clone(),
            address: address.to_owned(),
            channels: Vec::new(),
        }
    }

    /// Sends a request on each connection. After an error, the metrics of the store may lack requests that it has answered.
    pub async fn publish(&mut self) -> Result<(), String> {
        if !self.channels.is_empty() && Self::request_all(&self.channels).await.is_ok() {
            return Ok(());
        }

        self.channels.clear();
        let channels = (0..Self::CONNECTIONS)
            .map(|_| store_channel(&self.security, &self.address))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| error.to_string())?;

        // A store that is down costs one attempt to connect.
        Self::request_all(&channels[..1]).await?;
        Self::request_all(&channels).await?;
        self.channels = channels;
        Ok(())
    }

    async fn request_all(channels: &[Channel]) -> Result<(), String> {
        let requests: Vec<_> = channels.iter().cloned().map(Self::request).collect();
        match timeout(Self::TIMEOUT, join_all(requests)).await {
            Ok(results) => results.into_iter().collect(),
            Err(_) => Err(format!("no response within {:?}", Self::TIMEOUT)),
        }
    }

    async fn request(channel: Channel) -> Result<(), String> {
        // Without a region, the store rejects the request at once.
        match TikvClient::new(channel).kv_get(GetRequest::default()).await {
            // A server without this service has no such counters.
            Err(status) if status.code() != Code::Unimplemented => Err(describe(&status)),
            _ => Ok(()),
        }
    }
}

/// Whether a store is a TiFlash node of any role.
pub fn is_tiflash(store: &Store) -> bool {
    let mut labels = store.labels.iter();
    labels.any(|label| label.key == "engine" && label.value.starts_with("tiflash"))
}

/// Whether a store is neither removed nor a TiFlash node.
pub fn holds_data(store: &Store) -> bool {
    store.state != StoreState::Tombstone as i32 && !is_tiflash(store)
}

/// Where a store serves TiKV's calls. TiFlash registers its query port as `address`. The `peer_address` of a TiKV is not used,
/// because it may lead to a sidecar.
fn service_address(store: Store) -> String {
    if is_tiflash(&store) && !store.peer_address.is_empty() {
        store.peer_address
    } else {
        store.address
    }
}

/// Channels by store id, each with the store's address; cheap to share.
pub struct StoreChannels {
    pd: Arc<PdClient>,
    channels: Mutex<BTreeMap<u64, (Channel, String)>>,
    listed: tokio::sync::Mutex<ListedStores>,
}

/// The last list of stores, so that connecting to all of them costs one request to PD.
#[derive(Default)]
struct ListedStores {
    expires: Option<Instant>,
    /// An address is removed when it is used, so a store that has failed is looked up again.
    addresses: BTreeMap<u64, String>,
}

impl ListedStores {
    const LIFETIME: Duration = Duration::from_secs(10);

    async fn take_address(&mut self, pd: &PdClient, store_id: u64) -> Result<String, StoreError> {
        let is_fresh = self.expires.is_some_and(|expires| Instant::now() < expires);
        if !(is_fresh && self.addresses.contains_key(&store_id)) {
            let stores = pd.stores().await?.into_iter();
            self.addresses = stores
                .map(|store| (store.id, service_address(store)))
                .collect();
            self.expires = Some(Instant::now() + Self::LIFETIME);
        }

        let address = self.addresses.remove(&store_id);
        address.ok_or(StoreError::Unknown { store_id })
    }
}

/// A store cannot be dialled.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// PD does not know where it is.
    #[error(transparent)]
    Pd(#[from] PdError),
    /// PD reports an unusable address.
    #[error("store {store_id}: {source}")]
    Address {
        /// The store.
        store_id: u64,
        /// Why.
        source: AddressError,
    },
    /// PD has no such store, or it is a tombstone.
    #[error("PD knows no store {store_id}")]
    Unknown {
        /// The store.
        store_id: u64,
    },
}

impl StoreError {
    /// What the caller can do.
    pub fn class(&self) -> pitr_format::Class {
        match self {
            StoreError::Pd(error) => error.class(),
            StoreError::Address { .. } => pitr_format::Class::Permanent,
            StoreError::Unknown { .. } => pitr_format::Class::Refresh,
        }
    }
}

impl StoreChannels {
    /// Channels of PD's cluster.
    pub fn new(pd: Arc<PdClient>) -> Arc<Self> {
        Arc::new(StoreChannels {
            pd,
            channels: Mutex::new(BTreeMap::new()),
            listed: tokio::sync::Mutex::default(),
        })
    }

    /// The PD client this was made with.
    pub fn pd(&self) -> &Arc<PdClient> {
        &self.pd
    }

    /// The channel of a store; dials lazily.
    pub async fn of(&self, store_id: u64) -> Result<Channel, StoreError> {
        if let Some(channel) = self.cached(store_id) {
            return Ok(channel);
        }

        let mut listed = self.listed.lock().await;
        // Another caller may have connected meanwhile.
        if let Some(channel) = self.cached(store_id) {
            return Ok(channel);
        }

        let address = listed.take_address(&self.pd, store_id).await?;
        let channel = store_channel(self.pd.security(), &address)
            .map_err(|source| StoreError::Address { store_id, source })?;
        let mut channels = self.channels.lock();
        let (channel, _) = channels.entry(store_id).or_insert((channel, address));
        Ok(channel.clone())
    }

    fn cached(&self, store_id: u64) -> Option<Channel> {
        let channels = self.channels.lock();
        channels.get(&store_id).map(|(channel, _)| channel.clone())
    }

    /// Names a store with the address of its channel, for messages. Asks nobody, so ask before [`Self::forget`].
    pub(crate) fn describe(&self, store_id: u64) -> String {
        match self.channels.lock().get(&store_id) {
            Some((_, address)) => format!("store {store_id} at {address}"),
            None => format!("store {store_id}"),
        }
    }

    /// Forgets a channel after a transport error: the store may have moved.
    pub fn forget(&self, store_id: u64) {
        self.channels.lock().remove(&store_id);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use futures::StreamExt;
    use pitr_proto::metapb::StoreLabel;
    use tokio::net::TcpSocket;
    use tonic::service::Routes;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;

    use super::*;

    #[tokio::test]
    async fn publishing_counters_reports_a_failure_and_reuses_its_connections() {
        // Bound, so that nobody else gets the address, but not listening yet.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let mut publisher = CounterPublisher::new(&Security::default(), &address);
        assert!(publisher.publish().await.is_err());

        let connections = Arc::new(AtomicUsize::new(0));
        let counter = connections.clone();
        let incoming = TcpIncoming::from(socket.listen(128).unwrap()).inspect(move |_| {
            counter.fetch_add(1, SeqCst);
        });
        let server = Server::builder().add_routes(Routes::default());
        tokio::spawn(server.serve_with_incoming(incoming));

        for _ in 0..3 {
            publisher.publish().await.unwrap();
        }
        assert_eq!(connections.load(SeqCst), CounterPublisher::CONNECTIONS);
    }

    #[test]
    fn only_tiflash_is_called_at_its_peer_address() {
        for (engine, peer_address, expected) in [
            ("tiflash", "host:20170", "host:20170"),
            ("tiflash", "", "host:3930"),
            ("tikv", "host:20170", "host:3930"),
        ] {
            let store = Store {
                address: "host:3930".to_owned(),
                peer_address: peer_address.to_owned(),
                labels: vec![StoreLabel {
                    key: "engine".to_owned(),
                    value: engine.to_owned(),
                }],
                ..Store::default()
            };
            assert_eq!(service_address(store), expected);
        }
    }
}
