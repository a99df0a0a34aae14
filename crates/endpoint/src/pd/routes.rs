//! PD and its etcd, which answer on one port.

use std::sync::Arc;

use pitr_proto::etcdserverpb::kv_server::KvServer;
use pitr_proto::etcdserverpb::lease_server::LeaseServer;
use pitr_proto::etcdserverpb::watch_server::WatchServer;
use pitr_proto::pdpb::pd_server::PdServer;
use tonic::service::Routes;

use super::service::PdService;
use crate::etcd::service::EtcdService;
use crate::etcd::store::EtcdStore;
use crate::etcd::watch::WatchService;
use crate::listen::MAX_MESSAGE;

/// The services of both.
pub fn routes(pd: PdService, etcd: &Arc<EtcdStore>) -> Routes {
    let service = EtcdService::new(etcd.clone());
    Routes::new(PdServer::new(pd).max_decoding_message_size(MAX_MESSAGE))
        .add_service(KvServer::new(service.clone()).max_decoding_message_size(MAX_MESSAGE))
        .add_service(LeaseServer::new(service))
        .add_service(WatchServer::new(WatchService::new(etcd.clone())))
}
