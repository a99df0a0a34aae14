//! A key in PD that exists for as long as its holder renews a lease.

use std::time::Duration;

use bytes::Bytes;
use pitr_proto::etcdserverpb as pb;

use super::client::{compare, op};
use super::error::EtcdError;
use super::lease::Lease;

/// A key that this process has written under its lease. Its revision identifies the holder, because a successor makes another one.
#[derive(Clone)]
pub struct LeasedKey {
    /// The lease. Ending it removes the key.
    pub lease: Lease,
    key: String,
    revision: i64,
}

impl LeasedKey {
    /// Writes the key, and replaces any previous holder.
    pub async fn put(
        lease: Lease,
        key: String,
        value: impl Into<Bytes>,
    ) -> Result<Self, EtcdError> {
        let put = op::put_leased(key.clone(), value, lease.id());
        let outcome = lease.etcd().txn(Vec::new(), vec![put]).await?;
        Ok(LeasedKey::existing(lease, key, outcome.revision))
    }

    /// Writes the key if all `conditions` hold. Returns `None` otherwise.
    pub async fn put_if(
        lease: Lease,
        key: String,
        value: impl Into<Bytes>,
        conditions: Vec<pb::Compare>,
    ) -> Result<Option<Self>, EtcdError> {
        let put = op::put_leased(key.clone(), value, lease.id());
        let read = op::get(key.clone());
        let outcome = lease
            .etcd()
            .txn_or(conditions, vec![put], vec![read])
            .await?;
        // If the response to a successful transaction is lost, its retry finds the key with this lease.
        let revision = match outcome.read(0).first() {
            _ if outcome.succeeded => outcome.revision,
            Some(found) if found.lease == lease.id() => found.mod_revision,
            _ => return Ok(None),
        };
        Ok(Some(LeasedKey::existing(lease, key, revision)))
    }

    /// Returns the key if it exists under this lease.
    pub async fn find(lease: Lease, key: String) -> Result<Option<Self>, EtcdError> {
        let found = lease.etcd().get(key.as_bytes()).await?;
        let own = found.filter(|found| found.lease == lease.id());
        Ok(own.map(|own| LeasedKey::existing(lease, key, own.create_revision)))
    }

    /// Takes over a key that a larger transaction has written at `revision`.
    pub fn existing(lease: Lease, key: String, revision: i64) -> Self {
        LeasedKey {
            lease,
            key,
            revision,
        }
    }

    /// Returns the name of the key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the revision at which this holder has written it first.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns a condition that holds while the key has existed without a break. It requires that this holder has created the key.
    pub fn condition(&self) -> pb::Compare {
        compare::created_at(self.key.clone(), self.revision)
    }

    /// Runs operations if the [condition](LeasedKey::condition) holds, and returns whether it did.
    pub async fn transact(&self, operations: Vec<pb::RequestOp>) -> Result<bool, EtcdError> {
        let outcome = self.lease.etcd().txn(vec![self.condition()], operations);
        Ok(outcome.await?.succeeded)
    }

    /// Changes the value. Returns false if the key is no longer held.
    pub async fn update(&self, value: Bytes) -> Result<bool, EtcdError> {
        let put = op::put_leased(self.key.clone(), value, self.lease.id());
        match self.transact(vec![put]).await {
            Err(EtcdError::LeaseEnded { .. }) => Ok(false),
            result => result,
        }
    }

    /// Removes the key, unless another holder has it. The lease continues.
    pub async fn delete(&self) -> Result<(), EtcdError> {
        let delete = op::delete(self.key.clone());
        self.transact(vec![delete]).await.map(drop)
    }

    /// Renews the lease, and returns when PD reports that it has ended.
    pub async fn hold(&self, interval: Duration) {
        self.lease.clone().keep_alive(interval).await;
    }
}
