//! `--status-addr` of the commands besides `serve` that run until they are interrupted.

use std::net::SocketAddr;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use pitr_daemon::server::wait_for_address;
use pitr_failure::{Code, Failure};
use prometheus::{Registry, TextEncoder};
use tokio::net::TcpListener;

/// Serves `/healthz`, and at `/metrics` what `collect` returns. Returns at once without an address.
pub(super) async fn serve<F>(
    address: Option<SocketAddr>,
    collect: impl Fn() -> F + Clone + Send + Sync + 'static,
) -> Result<(), Failure>
where
    F: Future<Output = prometheus::Result<Registry>> + Send,
{
    let Some(address) = address else {
        return Ok(());
    };
    let metrics = move || async move {
        collect()
            .await
            .and_then(|registry| TextEncoder::new().encode_to_string(&registry.gather()))
            .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    };
    let pages = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(async || "ok\n"));
    let served = async {
        wait_for_address(address).await;
        let listener = TcpListener::bind(address).await?;
        tracing::info!(address = %listener.local_addr()?, "serving metrics");
        axum::serve(listener, pages).await
    };
    served.await.map_err(|error| {
        Failure::from_error(Code::BadArguments, &error)
            .at(address.to_string())
            .action("specify a free address with `--status-addr`")
    })
}
