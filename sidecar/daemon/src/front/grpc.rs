//! A gRPC listener that answers the services of this process itself and relays every other one to
//! the store, by service name.
//!
//! The relay looks at no message: frames, metadata and trailers go through in both directions as
//! they come, with HTTP/2's own flow control, so that nothing is held here.

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use pitr_cluster::net::{AddressError, store_channel};
use pitr_cluster::tls::Security;
use tokio::time::timeout;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Channel;
use tower::ServiceExt;

use crate::server::Server;

/// How long a store that cannot be reached is waited for before the caller is told.
const STORE_WAIT: Duration = Duration::from_secs(5);

/// Why the front does not start.
#[derive(Debug, thiserror::Error)]
pub enum FrontError {
    /// The address cannot be listened on.
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        /// Where.
        addr: SocketAddr,
        /// The system's words.
        source: std::io::Error,
    },
    /// The store's address cannot be dialled.
    #[error(transparent)]
    Store(#[from] AddressError),
}

/// Listens on `addr` (port 0 = any). `own`: services of this process; calls of all others go to
/// `store`, the client address of the store, or are unimplemented where there is none.
pub async fn start(
    addr: SocketAddr,
    own: Routes,
    store: Option<&str>,
    security: &Security,
) -> Result<Server, FrontError> {
    let mut router = own.into_axum_router();
    if let Some(store) = store {
        let relay = axum::routing::any(relay).with_state(store_channel(security, store)?);
        router = router.fallback_service(relay);
    }

    let started = Server::start("the gRPC server", addr, router, security).await;
    started.map_err(|source| FrontError::Listen { addr, source })
}

async fn relay(State(mut store): State<Channel>, request: Request) -> Response {
    let kind = request.headers().get(header::CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return (StatusCode::UNSUPPORTED_MEDIA_TYPE, "gRPC only\n").into_response();
    }
    let unavailable = |reason: String| {
        let status = Status::unavailable(format!("the store behind this front: {reason}"));
        status.into_http::<axum::body::Body>()
    };
    let store = match timeout(STORE_WAIT, store.ready()).await {
        Ok(Ok(store)) => store,
        Ok(Err(error)) => return unavailable(error.to_string()),
        Err(_) => return unavailable("no connection".to_owned()),
    };
    match tonic::codegen::Service::call(store, request.map(tonic::body::Body::new)).await {
        Ok(answer) => answer.map(axum::body::Body::new),
        Err(error) => unavailable(error.to_string()),
    }
}
