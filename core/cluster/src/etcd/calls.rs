//! The calls of etcd, each with one answer. PD's members answer them ([`super::members`]); the simulation answers them itself.

use pitr_proto::etcdserverpb as pb;
use tonic::async_trait;

use super::error::EtcdError;

/// Whoever answers the calls of an [`EtcdClient`](super::EtcdClient).
#[async_trait]
pub trait EtcdCalls: Send + Sync {
    /// Reads keys.
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, EtcdError>;

    /// Sets a key.
    async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, EtcdError>;

    /// Deletes keys.
    async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, EtcdError>;

    /// Runs a transaction.
    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError>;

    /// Grants a lease.
    async fn grant_lease(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, EtcdError>;

    /// Renews a lease; the time to live in the answer is 0 if it has ended.
    async fn keep_lease(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, EtcdError>;

    /// Ends a lease.
    async fn revoke_lease(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, EtcdError>;
}
