//! A listener that serves HTTP or gRPC in the background, with the certificates of the cluster.

use std::io;
use std::net::SocketAddr;

use axum::Router;
use pitr_capture::BackgroundTask;
use pitr_cluster::tls::Security;
use tokio::net::TcpListener;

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
