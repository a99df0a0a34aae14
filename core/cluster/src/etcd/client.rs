//! The client of PD's etcd: reads, writes, transactions and watches.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_proto::etcdserverpb as pb;
use pitr_proto::mvccpb::KeyValue;

use super::calls::EtcdCalls;
use super::error::EtcdError;
use super::members::EtcdMembers;
use super::request::prefix_end;
use super::watch::Watcher;
use crate::pd::{Members, PdClient, REFRESH};
use crate::tls::Security;

/// Client of PD's embedded etcd; cheap to share. Looks the members up all the time, so that it outlives
/// those that it was made with.
pub struct EtcdClient {
    calls: Arc<dyn EtcdCalls>,
    /// Where watches are opened; `None` if something else than PD answers.
    members: Option<Arc<EtcdMembers>>,
}

/// Outcome of a transaction.
#[derive(Clone, Debug)]
pub struct TxnOutcome {
    /// Whether all comparisons held and the operations ran.
    pub succeeded: bool,
    /// Revision of the key space afterwards.
    pub revision: i64,
    /// One entry per operation.
    pub responses: Vec<pb::ResponseOp>,
}

impl TxnOutcome {
    /// Returns the keys that the operation at `index` has read; none if it is not a read.
    pub fn read(&self, index: usize) -> &[KeyValue] {
        let response = self
            .responses
            .get(index)
            .and_then(|op| op.response.as_ref());
        match response {
            Some(pb::response_op::Response::ResponseRange(range)) => &range.kvs,
            _ => &[],
        }
    }
}

impl EtcdClient {
    /// The etcd inside a cluster's PD, reached as that is; both clients know the same members. Dials at
    /// the first call.
    pub fn of(pd: &PdClient) -> Result<Arc<EtcdClient>, EtcdError> {
        let members = pd.members().clone();
        Ok(EtcdClient::start(members, pd.cluster_id(), pd.refresh()))
    }

    /// A client over PD's client URLs, in plaintext. Dials at the first call.
    pub fn new(endpoints: &[String]) -> Result<Arc<EtcdClient>, EtcdError> {
        EtcdClient::open(endpoints, &Security::default(), REFRESH)
    }

    /// [`EtcdClient::new`] with certificates, and how often the members are looked up while nothing fails.
    pub fn open(
        endpoints: &[String],
        security: &Security,
        refresh: Duration,
    ) -> Result<Arc<EtcdClient>, EtcdError> {
        let members = Members::new(security, endpoints)?;
        Ok(EtcdClient::start(Arc::new(members), 0, refresh))
    }

    /// A client whose calls are answered by `calls`, as in a simulation. It cannot watch.
    pub fn answered_by(calls: Arc<dyn EtcdCalls>) -> Arc<EtcdClient> {
        Arc::new(EtcdClient {
            calls,
            members: None,
        })
    }

    fn start(members: Arc<Members>, cluster_id: u64, refresh: Duration) -> Arc<EtcdClient> {
        let members = EtcdMembers::start(members, cluster_id, refresh);
        Arc::new(EtcdClient {
            calls: members.clone(),
            members: Some(members),
        })
    }

    /// Whether a real etcd answers.
    pub(super) fn is_remote(&self) -> bool {
        self.members.is_some()
    }

    /// A client of the same etcd, whose connections belong to the current runtime.
    pub(super) fn with_own_connections(&self) -> Arc<EtcdClient> {
        match &self.members {
            Some(etcd) => {
                let members = Arc::new(etcd.members.without_connections());
                EtcdClient::start(members, etcd.cluster_id, REFRESH)
            }
            None => EtcdClient::answered_by(self.calls.clone()),
        }
    }

    /// The value of one key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EtcdError> {
        self.get_at(key, 0).await
    }

    /// One key as it was at a revision; 0 is now.
    pub async fn get_at(&self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, EtcdError> {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(key),
            revision,
            ..Default::default()
        };
        Ok(self.calls.range(request).await?.kvs.into_iter().next())
    }

    /// All keys with a prefix, ascending, and the revision they were read at.
    pub async fn get_prefix(&self, prefix: &[u8]) -> Result<(Vec<KeyValue>, i64), EtcdError> {
        let answer = self.calls.range(op::range_request(prefix)).await?;
        Ok((answer.kvs, revision(&answer.header)))
    }

    /// The names of all keys with a prefix, ascending.
    pub async fn keys(&self, prefix: &[u8]) -> Result<Vec<Bytes>, EtcdError> {
        let request = pb::RangeRequest {
            keys_only: true,
            ..op::range_request(prefix)
        };
        let found = self.calls.range(request).await?.kvs;
        Ok(found.into_iter().map(|kv| kv.key).collect())
    }

    /// Sets a key; returns the revision of the write.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<i64, EtcdError> {
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        let answer = self.calls.put(put).await?;
        Ok(revision(&answer.header))
    }

    /// Deletes a key; true if it existed.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, EtcdError> {
        let delete = pb::DeleteRangeRequest {
            key: Bytes::copy_from_slice(key),
            ..Default::default()
        };
        Ok(self.calls.delete_range(delete).await?.deleted > 0)
    }

    /// Runs `operations` in order if every comparison holds. A lost answer makes the call repeat:
    /// the caller must be able to tell its own effect from another's.
    pub async fn txn(
        &self,
        comparisons: Vec<pb::Compare>,
        operations: Vec<pb::RequestOp>,
    ) -> Result<TxnOutcome, EtcdError> {
        self.txn_or(comparisons, operations, Vec::new()).await
    }

    /// [`EtcdClient::txn`] that runs `otherwise` if a comparison does not hold.
    pub async fn txn_or(
        &self,
        comparisons: Vec<pb::Compare>,
        operations: Vec<pb::RequestOp>,
        otherwise: Vec<pb::RequestOp>,
    ) -> Result<TxnOutcome, EtcdError> {
        let txn = pb::TxnRequest {
            compare: comparisons,
            success: operations,
            failure: otherwise,
        };
        let answer = self.calls.txn(txn).await?;
        Ok(TxnOutcome {
            succeeded: answer.succeeded,
            revision: revision(&answer.header),
            responses: answer.responses,
        })
    }

    /// A new lease; its id. etcd may let it live longer than `ttl`, never shorter.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<i64, EtcdError> {
        let ttl = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let grant = pb::LeaseGrantRequest { ttl, id: 0 };
        Ok(self.calls.grant_lease(grant).await?.id)
    }

    /// Lets a lease live for its whole time from now on; false if it has ended.
    pub async fn keep_lease(&self, id: i64) -> Result<bool, EtcdError> {
        let answer = self.calls.keep_lease(pb::LeaseKeepAliveRequest { id });
        Ok(answer.await?.ttl > 0)
    }

    /// Ends a lease and removes its keys. One that has ended already is no error.
    pub async fn end_lease(&self, id: i64) -> Result<(), EtcdError> {
        match self.calls.revoke_lease(pb::LeaseRevokeRequest { id }).await {
            Ok(_) | Err(EtcdError::LeaseEnded { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Watches a prefix from `from_revision` on (inclusive). The watch ends when the client moves on to
    /// another member: a member that was removed may keep it open for ever and tell nothing.
    pub async fn watch_prefix(
        &self,
        prefix: &[u8],
        from_revision: i64,
    ) -> Result<Watcher, EtcdError> {
        match &self.members {
            Some(members) => members.watch_prefix(prefix, from_revision).await,
            None => Err(EtcdError::WatchLost {
                prefix: String::from_utf8_lossy(prefix).into_owned(),
                reason: "this etcd cannot be watched".to_owned(),
            }),
        }
    }
}

fn revision(header: &Option<pb::ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |h| h.revision)
}

/// Comparisons of a transaction.
pub mod compare {
    use bytes::Bytes;
    use pitr_proto::etcdserverpb as pb;
    use pitr_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

    /// The key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> pb::Compare {
        created(key, CompareResult::Equal)
    }

    /// The key exists.
    pub fn exists(key: impl Into<Bytes>) -> pb::Compare {
        created(key, CompareResult::Greater)
    }

    /// The key exists since this revision.
    pub fn created_at(key: impl Into<Bytes>, revision: i64) -> pb::Compare {
        pb::Compare {
            target_union: Some(TargetUnion::CreateRevision(revision)),
            ..created(key, CompareResult::Equal)
        }
    }

    fn created(key: impl Into<Bytes>, result: CompareResult) -> pb::Compare {
        pb::Compare {
            result: result as i32,
            target: CompareTarget::Create as i32,
            key: key.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            range_end: Bytes::new(),
        }
    }

    /// The key was last changed at this revision (0 = it does not exist).
    pub fn unchanged(key: impl Into<Bytes>, mod_revision: i64) -> pb::Compare {
        pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            key: key.into(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            range_end: Bytes::new(),
        }
    }

    /// The key was changed at this revision or later; for 0 it need not exist.
    pub fn not_older(key: impl Into<Bytes>, mod_revision: i64) -> pb::Compare {
        pb::Compare {
            result: CompareResult::Greater as i32,
            ..unchanged(key, mod_revision - 1)
        }
    }

    /// No key with this prefix was written after this revision. Deletions are not seen.
    pub fn none_written_after(prefix: impl Into<Bytes>, revision: i64) -> pb::Compare {
        let prefix = prefix.into();
        let end = super::prefix_end(&prefix);
        none_written_between(prefix, end, revision)
    }

    /// [`none_written_after`] of all keys with a prefix but those that begin with `exempt`, which begins with the prefix itself.
    pub fn no_other_written_after(prefix: &str, exempt: &str, revision: i64) -> [pb::Compare; 2] {
        let (start, end) = (prefix.to_owned(), super::prefix_end(prefix.as_bytes()));
        let (from, to) = (exempt.to_owned(), super::prefix_end(exempt.as_bytes()));
        [
            none_written_between(start, from.into(), revision),
            none_written_between(to, end, revision),
        ]
    }

    fn none_written_between(start: impl Into<Bytes>, end: Bytes, revision: i64) -> pb::Compare {
        pb::Compare {
            result: CompareResult::Less as i32,
            range_end: end,
            ..unchanged(start, revision + 1)
        }
    }
}

/// Operations of a transaction.
pub mod op {
    use bytes::Bytes;
    use pitr_proto::etcdserverpb as pb;
    use pitr_proto::etcdserverpb::request_op::Request;

    /// Sets a key.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> pb::RequestOp {
        put_leased(key, value, 0)
    }

    /// Sets a key that goes when the lease ends.
    pub fn put_leased(key: impl Into<Bytes>, value: impl Into<Bytes>, lease: i64) -> pb::RequestOp {
        wrap(Request::RequestPut(pb::PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            ..Default::default()
        }))
    }

    /// Reads a key.
    pub fn get(key: impl Into<Bytes>) -> pb::RequestOp {
        wrap(Request::RequestRange(pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        }))
    }

    /// Deletes a key.
    pub fn delete(key: impl Into<Bytes>) -> pb::RequestOp {
        wrap(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        }))
    }

    /// Deletes every key with a prefix.
    pub fn delete_prefix(prefix: impl Into<Bytes>) -> pb::RequestOp {
        let key = prefix.into();
        wrap(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            range_end: super::prefix_end(&key),
            key,
            prev_kv: false,
        }))
    }

    /// Reads every key with a prefix.
    pub fn get_prefix(prefix: &[u8]) -> pb::RequestOp {
        wrap(Request::RequestRange(range_request(prefix)))
    }

    pub(super) fn range_request(prefix: &[u8]) -> pb::RangeRequest {
        pb::RangeRequest {
            key: Bytes::copy_from_slice(prefix),
            range_end: super::prefix_end(prefix),
            ..Default::default()
        }
    }

    fn wrap(request: Request) -> pb::RequestOp {
        pb::RequestOp {
            request: Some(request),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_is_the_next_key_of_the_same_length_or_none() {
        assert_eq!(
            prefix_end(b"/tidb/br-stream/info/"),
            &b"/tidb/br-stream/info0"[..]
        );
        assert_eq!(prefix_end(&[1, 0xFF, 0xFF]), &[2][..]);
        assert_eq!(prefix_end(&[0xFF]), &[0][..]);
        assert_eq!(prefix_end(b""), &[0][..]);
    }
}
