//! An etcd in memory that answers an [`EtcdClient`] without a network, for tests and the simulation. It can be copied and set back, as
//! the disks of a PD can.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_cluster::etcd::{EtcdCalls, EtcdClient, EtcdError as ClientError};
use pitr_proto::etcdserverpb as pb;
use pitr_proto::mvccpb::KeyValue;
use tokio::time::Instant;

use super::error::EtcdError;
use super::model::Model;
use super::request;

/// Events that are remembered.
const HISTORY: usize = 10_000;

/// A key space with leases, which end by the clock of tokio.
#[derive(Default)]
pub struct MemoryEtcd(Mutex<State>);

#[derive(Clone)]
struct State {
    model: Model,
    leases: BTreeMap<i64, Lease>,
    last_lease: i64,
}

#[derive(Clone, Copy)]
struct Lease {
    ttl: Duration,
    until: Instant,
}

impl Default for State {
    fn default() -> Self {
        State {
            model: Model::new(HISTORY),
            leases: BTreeMap::new(),
            last_lease: 0,
        }
    }
}

impl State {
    fn expire_leases(&mut self) {
        let now = Instant::now();
        let ended = self.leases.iter().filter(|(_, lease)| lease.until <= now);
        let ended: Vec<i64> = ended.map(|(id, _)| *id).collect();
        for id in ended {
            self.end_lease(id);
        }
    }

    fn end_lease(&mut self, id: i64) -> bool {
        let keys = self.model.all().filter(|kv| kv.lease == id);
        let keys: Vec<Bytes> = keys.map(|kv| kv.key.clone()).collect();
        for key in keys {
            self.model.delete(&key);
        }
        self.model.commit();
        self.leases.remove(&id).is_some()
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            revision: self.model.revision(),
            ..Default::default()
        })
    }
}

impl MemoryEtcd {
    /// A client of this etcd.
    pub fn client(self: &Arc<Self>) -> Arc<EtcdClient> {
        EtcdClient::answered_by(self.clone())
    }

    /// An etcd with the same disks. Both continue on their own.
    pub fn copy(&self) -> MemoryEtcd {
        MemoryEtcd(Mutex::new(self.0.lock().clone()))
    }

    /// Replaces the disks by those of an earlier copy. Leases begin anew, as after a change of etcd's leader.
    pub fn set_back(&self, copy: &MemoryEtcd) {
        let mut state = copy.0.lock().clone();
        let now = Instant::now();
        for lease in state.leases.values_mut() {
            lease.until = now + lease.ttl;
        }
        *self.0.lock() = state;
    }

    /// Reads a key as the disks have it, whatever leases say.
    pub fn peek(&self, key: &[u8]) -> Option<KeyValue> {
        self.0.lock().model.get(key).cloned()
    }

    fn change<T>(
        &self,
        call: &'static str,
        run: impl FnOnce(&mut State) -> Result<T, EtcdError>,
    ) -> Result<T, ClientError> {
        let mut state = self.0.lock();
        state.expire_leases();
        let answer = run(&mut state);
        match answer {
            Ok(answer) => {
                state.model.commit();
                Ok(answer)
            }
            Err(error) => {
                state.model.undo();
                Err(match error {
                    EtcdError::LeaseNotFound => ClientError::LeaseEnded { call },
                    EtcdError::Compacted => ClientError::Compacted { revision: 0 },
                    error => ClientError::Rejected {
                        call,
                        text: error.to_string(),
                    },
                })
            }
        }
    }
}

#[async_trait]
impl EtcdCalls for MemoryEtcd {
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, ClientError> {
        let mut answer = self.change("Range", |state| request::range(&state.model, &request))?;
        answer.header = self.0.lock().header();
        Ok(answer)
    }

    async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, ClientError> {
        let mut answer = self.change("Put", |state| request::put(&mut state.model, &request))?;
        answer.header = self.0.lock().header();
        Ok(answer)
    }

    async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, ClientError> {
        self.change("DeleteRange", |state| {
            request::delete_range(&mut state.model, &request)
        })
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, ClientError> {
        let mut leases = Vec::new();
        request::leases_of(&request.success, &mut leases);
        request::leases_of(&request.failure, &mut leases);
        let mut answer = self.change("Txn", |state| {
            if leases.iter().any(|id| !state.leases.contains_key(id)) {
                return Err(EtcdError::LeaseNotFound);
            }
            request::txn(&mut state.model, &request)
        })?;
        answer.header = self.0.lock().header();
        Ok(answer)
    }

    async fn grant_lease(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ClientError> {
        self.change("LeaseGrant", |state| {
            state.last_lease += 1;
            let ttl = Duration::from_secs(u64::try_from(request.ttl).unwrap_or(0));
            let until = Instant::now() + ttl;
            state.leases.insert(state.last_lease, Lease { ttl, until });
            Ok(pb::LeaseGrantResponse {
                id: state.last_lease,
                ttl: request.ttl,
                ..Default::default()
            })
        })
    }

    async fn keep_lease(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, ClientError> {
        self.change("LeaseKeepAlive", |state| {
            let lease = state.leases.get_mut(&request.id);
            let ttl = lease.map_or(0, |lease| {
                lease.until = Instant::now() + lease.ttl;
                i64::try_from(lease.ttl.as_secs()).unwrap_or(i64::MAX)
            });
            Ok(pb::LeaseKeepAliveResponse {
                id: request.id,
                ttl,
                ..Default::default()
            })
        })
    }

    async fn revoke_lease(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, ClientError> {
        self.change("LeaseRevoke", |state| {
            if state.end_lease(request.id) {
                Ok(pb::LeaseRevokeResponse::default())
            } else {
                Err(EtcdError::LeaseNotFound)
            }
        })
    }
}
