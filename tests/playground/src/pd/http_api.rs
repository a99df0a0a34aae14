//! The part of PD's HTTP API that sidecars need: the regions of a store.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Request};
use axum::http::{StatusCode, Version};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use pitr_proto::metapb::Peer;
use serde_json::{Value, json};
use tonic::service::Routes;

use super::topology::{Placed, Topology};

/// Adds it to the gRPC services.
pub(crate) fn with_http_api(routes: Routes, topology: Arc<dyn Topology>) -> Routes {
    let list = move |Path(store_id): Path<u64>| async move {
        Json(store_regions(&topology.regions(), store_id))
    };
    routes
        .into_axum_router()
        .layer(from_fn(refuse_http1))
        .route("/pd/api/v1/regions/store/{id}", get(list))
        .into()
}

/// gRPC answers an unknown path with status 200, which a client of the HTTP API would take for success.
async fn refuse_http1(request: Request, next: Next) -> Response {
    if request.version() == Version::HTTP_2 {
        next.run(request).await
    } else {
        StatusCode::NOT_FOUND.into_response()
    }
}

/// As in PD, the regions that the store leads come first, so the list is not in key order.
fn store_regions(regions: &[Placed], store_id: u64) -> Value {
    let is_on_store = |peer: &Peer| peer.store_id == store_id;
    let mut found: Vec<_> = regions
        .iter()
        .filter(|placed| placed.region.peers.iter().any(is_on_store))
        .collect();
    found.sort_by_key(|placed| !placed.leader.as_ref().is_some_and(is_on_store));

    let entries: Vec<_> = found.into_iter().map(region_entry).collect();
    json!({ "count": entries.len(), "regions": entries })
}

fn region_entry(placed: &Placed) -> Value {
    let region = &placed.region;
    let epoch = region.region_epoch.unwrap_or_default();
    let peers: Vec<_> = region.peers.iter().map(peer_entry).collect();
    let no_leader = || json!({ "role_name": "" });

    json!({
        "id": region.id,
        "start_key": hex::encode_upper(&region.start_key),
        "end_key": hex::encode_upper(&region.end_key),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
        "peers": peers,
        "leader": placed.leader.as_ref().map_or_else(no_leader, peer_entry),
    })
}

/// The playground has only voters.
fn peer_entry(peer: &Peer) -> Value {
    json!({ "role_name": "Voter", "id": peer.id, "store_id": peer.store_id })
}
