//! A listener that serves HTTP or gRPC in the background, with the certificates of the cluster.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use pitr_capture::BackgroundTask;
use pitr_cluster::tls::Security;
use tokio::net::TcpListener;
use tokio::time::sleep;

const ADDRESS_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the machine has the IP address, which may be assigned after the boot. Other errors are left to the listener.
pub async fn wait_for_address(address: SocketAddr) {
    let is_missing = || {
        let mut any_port = address;
        any_port.set_port(0);
        std::net::TcpListener::bind(any_port)
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
    };
    if is_missing() {
        tracing::warn!(
            "waiting for the address {}, which this machine does not have; if that is a mistake, correct the setting that names {address}",
            address.ip()
        );
    }
    while is_missing() {
        sleep(ADDRESS_RETRY_INTERVAL).await;
    }
}

/// The server; it ends when this is dropped.
pub struct Server {
    addr: SocketAddr,
    _serving: BackgroundTask,
}

impl Server {
    /// Listens on `addr` (port 0 = any). `name` is what the log calls it.
    pub(crate) async fn start(
        name: &'static str,
        addr: SocketAddr,
        routes: Router,
        security: &Security,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        let addr = listener.local_addr()?;
        let listener = security.listen(listener);

        let _serving = BackgroundTask::spawn(async move {
            if let Err(error) = axum::serve(listener, routes).await {
                tracing::error!(%error, "{name} stopped");
            }
        });
        Ok(Server { addr, _serving })
    }

    /// Where it listens.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}
