//! Addresses for servers that a test starts.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::SocketAddr;
use std::sync::Mutex;

use tokio::net::TcpSocket;

static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// An address of this machine at which nobody listens. No other caller in this process gets it, and its port is below those
/// that the system gives to whoever dials: a free one of these may be taken a moment later.
pub fn free_address() -> SocketAddr {
    loop {
        let random = RandomState::new().build_hasher().finish();
        let port = 10_000 + (random % 22_000) as u16;
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if GIVEN.lock().unwrap().insert(port) && is_free(address) {
            return address;
        }
    }
}

/// Whether nobody listens there. The socket that finds out never listens itself: a child process that another test is just
/// starting may keep a copy of it for some milliseconds, and a copy that listens would keep everybody else from the address.
fn is_free(address: SocketAddr) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).is_ok()
}
