//! Sockets: bound before anything else, so that a conflict leaves the data alone.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::config::StartError;

/// How long an address may stay in use after its last owner has closed it. A child process that the owner was just starting
/// holds copies of all of its sockets until it has loaded its own program, which took up to 44 ms on a busy machine.
const CLOSING: Duration = Duration::from_secs(1);
const RETRY_EVERY: Duration = Duration::from_millis(5);

/// The sockets of one store.
pub(crate) struct StoreListeners {
    pub(crate) store: TcpListener,
    pub(crate) status: Option<TcpListener>,
}

/// Binds a socket for `what`.
pub(crate) fn listen(
    what: &'static str,
    addr: SocketAddr,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let bound = bind(addr).and_then(|listener| {
        listener.set_nonblocking(true)?;
        let addr = listener.local_addr()?;
        Ok((listener, addr))
    });
    bound.map_err(|source| StartError::Listen { what, addr, source })
}

fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let end = Instant::now() + CLOSING;
    loop {
        match TcpListener::bind(addr) {
            Err(e) if e.kind() == ErrorKind::AddrInUse && Instant::now() < end => {
                sleep(RETRY_EVERY);
            }
            bound => return bound,
        }
    }
}

/// Binds the sockets of a store.
pub(crate) fn listen_store(
    store: SocketAddr,
    status: Option<SocketAddr>,
) -> Result<(StoreListeners, (SocketAddr, Option<SocketAddr>)), StartError> {
    let (store, store_addr) = listen("the store", store)?;
    let status = status.map(|addr| listen("the store's status", addr));
    let (status, status_addr) = status.transpose()?.unzip();
    Ok((StoreListeners { store, status }, (store_addr, status_addr)))
}

/// The same address on a later port; free ports stay free ports.
pub(crate) fn above(addr: SocketAddr, by: usize) -> SocketAddr {
    let by = u16::try_from(by).unwrap_or(u16::MAX);
    match addr.port() {
        0 => addr,
        port => SocketAddr::new(addr.ip(), port.saturating_add(by)),
    }
}
