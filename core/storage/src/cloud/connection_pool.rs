//! Lets storages share their connections. Each storage still reads its own credentials, which belong to requests and not to connections.

use std::fmt;
#[cfg(feature = "cloud")]
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[cfg(feature = "cloud")]
use object_store::ClientOptions;
#[cfg(feature = "cloud")]
use object_store::client::{HttpClient, HttpConnector};

/// A storage needs a few clients: for each proxy, and for the service that issues its credentials.
#[cfg(feature = "cloud")]
const MAX_CLIENTS: usize = 32;

/// Connections that outlive the storage that has opened them. Clones share them, and must be used on the same runtime.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ConnectionPool {
    /// The oldest is first.
    #[cfg(feature = "cloud")]
    clients: Arc<Mutex<Vec<Entry>>>,
}

#[cfg(feature = "cloud")]
struct Entry {
    /// May contain the password of a proxy.
    settings: String,
    authorities: Vec<u8>,
    client: HttpClient,
}

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionPool").finish_non_exhaustive()
    }
}

#[cfg(feature = "cloud")]
impl ConnectionPool {
    /// Returns the client with these settings, and creates it if necessary. `authorities` are the certificates in `options`.
    pub(super) fn client(
        &self,
        connector: &dyn HttpConnector,
        options: &ClientOptions,
        authorities: &[u8],
    ) -> object_store::Result<HttpClient> {
        // Neither type can be compared. Their text has every setting except the content of certificates.
        let settings = format!("{connector:?} {options:?}");
        let mut clients = self.lock();
        let found = clients
            .iter()
            .find(|entry| entry.settings == settings && entry.authorities == authorities);
        if let Some(entry) = found {
            return Ok(entry.client.clone());
        }

        let client = connector.connect(options)?;
        if clients.len() == MAX_CLIENTS {
            clients.remove(0);
        }
        clients.push(Entry {
            settings,
            authorities: authorities.to_vec(),
            client: client.clone(),
        });
        Ok(client)
    }

    /// Storages that are opened from now on get new clients.
    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
