//! PD and its etcd, which answer on one port.

use std::sync::Arc;

use futures::StreamExt;
use pitr_proto::etcdserverpb::kv_server::KvServer;
use pitr_proto::etcdserverpb::lease_server::LeaseServer;
use pitr_proto::etcdserverpb::watch_server::WatchServer;
use pitr_proto::pdpb::pd_server::PdServer;
use pitr_proto::pdpb::{QueryRegionRequest, QueryRegionResponse};
use tonic::server::Grpc;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::service::PdService;
use crate::etcd::service::EtcdService;
use crate::etcd::store::EtcdStore;
use crate::listen::MAX_MESSAGE;

/// The services of both.
pub fn routes(pd: PdService, etcd: &Arc<EtcdStore>) -> Routes {
    let service = EtcdService::new(etcd.clone());
    Routes::new(PdServer::new(pd).max_decoding_message_size(MAX_MESSAGE))
        .add_service(KvServer::new(service.clone()).max_decoding_message_size(MAX_MESSAGE))
        .add_service(LeaseServer::new(service.clone()))
        .add_service(WatchServer::new(service))
}

/// Adds `QueryRegion`, the only way in which new Go clients look for a region. It is not a method of the generated trait, because
/// library users implement that.
pub fn with_query_region(routes: Routes, pd: PdService) -> Routes {
    let queries = service_fn(move |request: Request<Streaming<QueryRegionRequest>>| {
        let pd = pd.clone();
        let responses = request
            .into_inner()
            .map(move |query| pd.query_region(&query?));
        async { Ok::<_, Status>(Response::new(responses)) }
    });
    let call = move |request: axum::extract::Request| async move {
        let codec = ProstCodec::<QueryRegionResponse, QueryRegionRequest>::default();
        Grpc::new(codec).streaming(queries, request).await
    };
    let router = routes.into_axum_router();
    router
        .route("/pdpb.PD/QueryRegion", axum::routing::post(call))
        .into()
}
