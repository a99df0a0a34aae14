//! PD's etcd and the archive as one process sees them. Each call takes its time, may fail before or after its effect, and reports its effect
//! to the truth. A broken mechanism is one that the doubles answer for.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_authority::PdIdentity;
use pitr_authority::mark::{COORDINATOR, MARKS};
use pitr_authority::seat::{HOLDERS, LAST};
use pitr_cluster::etcd::{EtcdCalls, EtcdError};
use pitr_cluster::tasks::keys;
use pitr_format::claim::{self, CLAIM_DIR};
use pitr_format::object_name::CHECKPOINT_DIR;
use pitr_format::{Ts, checkpoint_ts};
use pitr_proto::etcdserverpb as pb;
use pitr_proto::etcdserverpb::request_op::Request;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, SharedKeys, Storage, StorageError, StorageErrorKind,
    folders_by_listing,
};

use super::truth::{Session, TASK};
use super::{BrokenMechanism, World};

/// PD as it names itself; a copy has the same ids and addresses.
pub struct SimPdIdentity;

impl PdIdentity for SimPdIdentity {
    fn cluster_id(&self) -> u64 {
        7
    }

    fn member_urls(&self) -> Vec<String> {
        vec!["http://pd:2379".to_owned()]
    }
}

/// What the process of a double believes now.
pub type Beliefs = Arc<Mutex<Session>>;

/// PD's etcd.
pub struct SimEtcd {
    pub world: Arc<World>,
    pub beliefs: Beliefs,
}

impl SimEtcd {
    async fn call<T, Fut>(&self, call: &'static str, answer: Fut) -> Result<T, EtcdError>
    where
        Fut: Future<Output = Result<T, EtcdError>>,
    {
        let lost = || EtcdError::Unreachable {
            endpoints: Vec::new(),
            call,
            seconds: 0,
            last: "injected".to_owned(),
        };
        self.world.delay().await;
        if self.world.fails() {
            return Err(lost());
        }
        let answer = answer.await;
        if self.world.fails() {
            return Err(lost());
        }
        answer
    }

    /// The keys whose comparisons always hold.
    fn ignored(&self) -> &'static [&'static str] {
        match self.world.broken {
            Some(BrokenMechanism::Seat) => &[HOLDERS, LAST],
            Some(BrokenMechanism::Mark) => &[MARKS],
            Some(BrokenMechanism::Registration) => &[keys::INFO],
            _ => &[],
        }
    }

    /// Reports the checkpoints that a transaction has written.
    fn report(&self, operations: &[pb::RequestOp]) {
        let beliefs = self.beliefs.lock().clone();
        let global = keys::global_checkpoint(TASK);
        for operation in operations {
            if let Some(Request::RequestPut(put)) = &operation.request {
                let key = String::from_utf8_lossy(&put.key);
                // The coordinator's mark says nothing of what a sidecar has read.
                if key.starts_with(MARKS) && !key.ends_with(COORDINATOR) {
                    self.world.truth.mark_written(&beliefs);
                }
                if key == global || key.starts_with(&keys::storage_checkpoints_of(TASK)) {
                    self.world.truth.checkpoint_written(&key, &beliefs);
                }
            }
        }
    }
}

#[async_trait]
impl EtcdCalls for SimEtcd {
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        self.call("Range", etcd.range(request)).await
    }

    async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        self.call("Put", etcd.put(request)).await
    }

    async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        self.call("DeleteRange", etcd.delete_range(request)).await
    }

    async fn txn(&self, mut request: pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        let ignored = self.ignored();
        request.compare.retain(|compare| {
            let is_ignored = |prefix: &&str| compare.key.starts_with(prefix.as_bytes());
            !ignored.iter().any(is_ignored)
        });
        let operations = request.success.clone();
        let run = async {
            let answer = etcd.txn(request).await?;
            if answer.succeeded {
                self.report(&operations);
            }
            Ok(answer)
        };
        self.call("Txn", run).await
    }

    async fn grant_lease(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        self.call("LeaseGrant", etcd.grant_lease(request)).await
    }

    async fn keep_lease(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        self.call("LeaseKeepAlive", etcd.keep_lease(request)).await
    }

    async fn revoke_lease(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, EtcdError> {
        let etcd = self.beliefs.lock().cluster.etcd.clone();
        self.call("LeaseRevoke", etcd.revoke_lease(request)).await
    }
}

/// The archive.
pub struct SimArchive {
    pub world: Arc<World>,
    pub beliefs: Beliefs,
}

impl SimArchive {
    fn lost(&self, path: &str) -> StorageError {
        StorageError {
            kind: StorageErrorKind::Transient,
            cause: pitr_storage::Cause::Other,
            action: "reach",
            path: path.to_owned(),
            uri: self.uri(),
            detail: "injected".to_owned(),
        }
    }

    async fn call<T, Fut>(&self, path: &str, answer: Fut) -> Result<T, StorageError>
    where
        Fut: Future<Output = Result<T, StorageError>>,
    {
        self.world.delay().await;
        if self.world.fails() {
            return Err(self.lost(path));
        }
        let answer = answer.await;
        if self.world.fails() {
            return Err(self.lost(path));
        }
        answer
    }

    async fn write<Fut>(&self, path: &str, write: Fut) -> Result<(), StorageError>
    where
        Fut: Future<Output = Result<(), StorageError>>,
    {
        let run = async {
            write.await?;
            if path.starts_with("v1/") {
                let beliefs = self.beliefs.lock().clone();
                self.world.truth.object_written(path, &beliefs);
            }
            Ok(())
        };
        self.call(path, run).await
    }

    /// Hides what a broken mechanism would look at.
    fn hide(&self, path: &str, bytes: Bytes) -> Bytes {
        if self.world.broken != Some(BrokenMechanism::History) {
            return bytes;
        }
        if path.starts_with(CHECKPOINT_DIR) {
            return Bytes::copy_from_slice(&checkpoint_ts::encode(Ts::ZERO));
        }
        match claim::decode(&bytes) {
            Ok(mut found) => {
                found.checkpoint = Ts::ZERO;
                claim::encode(&found).unwrap_or(bytes)
            }
            Err(_) => bytes,
        }
    }
}

#[async_trait]
impl Storage for SimArchive {
    async fn put(&self, path: &str, data: Payload) -> Result<(), StorageError> {
        let write = self.world.archive.put(path, data);
        self.write(path, write).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<(), StorageError> {
        let write = self.world.archive.put_new(path, data);
        self.write(path, write).await
    }

    async fn replace(
        &self,
        path: &str,
        expected: &[u8],
        data: Payload,
    ) -> Result<(), StorageError> {
        let mut expected = Bytes::copy_from_slice(expected);
        let now = self.world.archive.get(path).await?;
        if self.hide(path, now.clone()) == expected {
            expected = now;
        }
        let write = self.world.archive.replace(path, &expected, data);
        self.write(path, write).await
    }

    async fn get(&self, path: &str) -> Result<Bytes, StorageError> {
        let bytes = self.call(path, self.world.archive.get(path)).await?;
        Ok(self.hide(path, bytes))
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, StorageError> {
        let read = self.world.archive.get_range(path, range);
        self.call(path, read).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>, StorageError> {
        self.call(path, self.world.archive.head(path)).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>, StorageError> {
        if self.world.broken == Some(BrokenMechanism::Claim) && prefix == CLAIM_DIR {
            return Ok(Vec::new());
        }
        self.call(prefix, self.world.archive.list(prefix)).await
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>, StorageError> {
        let listed = self.world.archive.list_versions(prefix);
        self.call(prefix, listed).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>, StorageError> {
        let listed = self.world.archive.list_after(prefix, after, most);
        self.call(prefix, listed).await
    }

    async fn delete(&self, path: &str) -> Result<(), StorageError> {
        self.call(path, self.world.archive.delete(path)).await
    }

    fn uri(&self) -> String {
        "sim://archive".to_owned()
    }

    async fn folders(&self) -> Result<Vec<String>, StorageError> {
        folders_by_listing(self).await
    }

    async fn remove_leftovers(&self, _older_than: Duration) -> Result<u64, StorageError> {
        Ok(0)
    }

    fn keys(&self) -> Option<SharedKeys> {
        None
    }
}
