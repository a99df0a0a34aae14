//! Addresses for servers that a test starts, reserved across processes. `tests/harness/ports.py` takes the same locks.

use std::fs::{DirBuilder, File, TryLockError};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Mutex;

use tokio::net::TcpSocket;

/// Below the ports that the system gives to outgoing connections, which could take a free one at any time.
const PORTS: Range<u16> = 10_000..32_000;
/// One lock reserves this many, so that a process needs few file descriptors.
const BLOCK_PORTS: u16 = 20;

/// The ports of this process' newest block that are not given out yet.
static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);

/// An address of this machine on which nothing listens, and which no other test gets.
pub fn free_address() -> SocketAddr {
    let mut reserved = RESERVED.lock().unwrap();
    loop {
        let mut addresses = reserved.by_ref().map(|port| ([127, 0, 0, 1], port).into());
        if let Some(address) = addresses.find(|address| is_free(*address)) {
            return address;
        }
        *reserved = reserve_block();
    }
}

/// The file whose lock reserves a port.
fn lock_of(port: u16) -> PathBuf {
    // Not in TMPDIR, which differs from test to test.
    let user = rustix::process::getuid().as_raw();
    let first = port - port % BLOCK_PORTS;
    format!("/tmp/tikv-pitr-port-locks-{user}/{first}").into()
}

/// Locks a block of ports until the process ends.
fn reserve_block() -> Range<u16> {
    let mut blocks: Vec<u16> = PORTS.step_by(BLOCK_PORTS.into()).collect();
    let start = RandomState::new().build_hasher().finish() as usize % blocks.len();
    blocks.rotate_left(start);
    for first in blocks {
        let path = lock_of(first);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path.parent().unwrap())
            .unwrap();
        let lock = File::options()
            .append(true)
            .create(true)
            .open(path)
            .unwrap();
        match lock.try_lock() {
            Ok(()) => {
                std::mem::forget(lock);
                return first..first + BLOCK_PORTS;
            }
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => panic!("port {first} cannot be locked: {error}"),
        }
    }
    panic!("all ports in {PORTS:?} are reserved");
}

/// Whether nobody listens there. The socket that finds out never listens itself: a child process that another test is just
/// starting may keep a copy of it for some milliseconds, and a copy that listens would keep everybody else from the address.
fn is_free(address: SocketAddr) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).is_ok()
}

#[test]
#[ignore = "needs python"]
fn the_python_harness_cannot_reserve_a_port_of_this_process() {
    let port = free_address().port();
    let first = port - port % BLOCK_PORTS;
    let script = format!(
        "from harness import ports\n\
         ports.FIRST_PORT, ports.END_PORT = {first}, {first} + ports.BLOCK_PORTS\n\
         print(list(ports.reserved_ports()))"
    );
    let asked = std::process::Command::new("python3")
        .args(["-c", &script])
        .current_dir("..")
        .output()
        .unwrap();
    assert_eq!(asked.stdout, b"[]\n", "{asked:?}");
}
