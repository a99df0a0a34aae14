//! Connections of clients.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use futures::Stream;
use pitr_cluster::tls::{Security, ServerStream};

/// Larger messages are refused, as TiKV does by its raft entry limit and PD's etcd at 150 MiB.
pub const MAX_MESSAGE: usize = 256 << 20;

/// The connections of a listener, for tonic.
pub fn incoming(
    security: &Security,
    listener: TcpListener,
) -> Result<impl Stream<Item = io::Result<ServerStream>> + use<>, String> {
    let listener = tokio::net::TcpListener::from_std(listener).map_err(|e| e.to_string())?;
    let listener = security.listen(listener);
    Ok(futures::stream::unfold(listener, async |mut listener| {
        let (stream, _) = listener.accept().await;
        Some((Ok(stream), listener))
    }))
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
