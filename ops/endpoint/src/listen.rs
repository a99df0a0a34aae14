//! Connections of clients.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use futures::future::BoxFuture;
use pitr_cluster::tls::Security;
use tonic::service::Routes;
use tonic::transport::Server;

/// Larger messages are refused, as TiKV does by its raft entry limit and PD's etcd at 150 MiB.
pub const MAX_MESSAGE: usize = 256 << 20;

/// Serves gRPC until the future is dropped. It is boxed so that the HTTP/2 server is compiled once, and optimized, in this crate.
pub fn serve_grpc(
    routes: Routes,
    security: &Security,
    listener: TcpListener,
) -> BoxFuture<'static, Result<(), String>> {
    serve_with(Server::builder(), routes, security, listener)
}

/// The same with other settings of the server.
pub fn serve_with(
    mut server: Server,
    routes: Routes,
    security: &Security,
    listener: TcpListener,
) -> BoxFuture<'static, Result<(), String>> {
    let security = security.clone();
    Box::pin(async move {
        let listener = tokio::net::TcpListener::from_std(listener).map_err(|e| e.to_string())?;
        let incoming = futures::stream::unfold(security.listen(listener), async |mut listener| {
            let (stream, _) = listener.accept().await;
            Some((Ok::<_, std::io::Error>(stream), listener))
        });
        let router = server.add_routes(routes);
        let ended = router.serve_with_incoming(incoming).await;
        ended.map_err(|e| e.to_string())
    })
}

/// The address that clients are told: a listener on all interfaces is reached by loopback.
pub fn reachable(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}
