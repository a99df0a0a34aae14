//! Writes into a cluster: single keys and restored keys in transactions, and the removal of a whole range.

use std::time::Duration;

use bytes::Bytes;
use pitr_format::Ts;
use pitr_proto::kvrpcpb;

use super::error::{KvError, refused};
use super::region_call::{Stub, start_behind};
use super::scan::KvClient;
use super::transaction::{Commit, Extent};
use crate::pd::Region;

/// How long the lock of a writer lives that died.
const LOCK_TTL: Duration = Duration::from_secs(10);

impl KvClient {
    /// Writes one key.
    pub async fn put(&self, key: &Bytes, value: &Bytes) -> Result<(), KvError> {
        self.mutate(kvrpcpb::Op::Put, key, value).await
    }

    /// Deletes one key.
    pub async fn delete(&self, key: &Bytes) -> Result<(), KvError> {
        self.mutate(kvrpcpb::Op::Del, key, &Bytes::new()).await
    }

    async fn mutate(&self, op: kvrpcpb::Op, key: &Bytes, value: &Bytes) -> Result<(), KvError> {
        let pair = [(key.clone(), value.clone())];
        let start = self.pd().tso().await?;
        let prewrite = |mut stub: Stub, context, _: &Region| {
            let request = prewrite_request(context, op, &pair, start);
            async move { stub.kv_prewrite(request).await }
        };
        let (answer, _) = self.call("KvPrewrite", key, prewrite).await?;
        if let Some(error) = answer.errors.first() {
            return Err(refused("KvPrewrite", error));
        }
        self.commit(key, start).await
    }

    /// Writes restored pairs, whose keys must ascend, with one transaction for each region. Commits have one phase, so a process
    /// that is killed leaves no locks. [`KvClient::written_since`] ignores these writes.
    pub async fn put_restored(&self, pairs: &[(Bytes, Bytes)]) -> Result<(), KvError> {
        let put = |(key, value): &(Bytes, Bytes)| (key.clone(), Some(value.clone()));
        let writes: Vec<_> = pairs.iter().map(put).collect();
        let mut writes = &writes[..];
        while !writes.is_empty() {
            let start = self.pd().tso().await?;
            match self
                .commit_writes(start, writes, Extent::FirstRegion)
                .await?
            {
                Commit::Done { count, .. } => writes = &writes[count..],
                Commit::Contended(key) => {
                    return Err(KvError::Refused {
                        call: "KvPrewrite",
                        text: format!("a client is writing the key {}", key.escape_ascii()),
                    });
                }
            }
        }
        Ok(())
    }

    async fn commit(&self, primary: &Bytes, start: Ts) -> Result<(), KvError> {
        let commit_ts = self.pd().tso().await?;
        let commit = |mut stub: Stub, context, _: &Region| {
            let request = kvrpcpb::CommitRequest {
                context: Some(context),
                start_version: start.get(),
                keys: vec![primary.clone()],
                commit_version: commit_ts.get(),
                ..Default::default()
            };
            async move { stub.kv_commit(request).await }
        };
        let (answer, _) = self.call("KvCommit", primary, commit).await?;
        match answer.error {
            None => Ok(()),
            Some(error) => Err(refused("KvCommit", &error)),
        }
    }

    /// Removes everything in `[start, end)` (raw keys), all versions and locks too, past transactions and change streams.
    pub async fn delete_range(&self, start: Bytes, end: Bytes) -> Result<(), KvError> {
        let mut next = Some(start);
        while let Some(start) = next {
            let run = |mut stub: Stub, context, region: &Region| {
                let behind = start_behind(region, &end);
                let request = kvrpcpb::DeleteRangeRequest {
                    context: Some(context),
                    start_key: start.clone(),
                    end_key: behind.unwrap_or_else(|| end.clone()),
                    ..Default::default()
                };
                async move { stub.kv_delete_range(request).await }
            };
            let (answer, region) = self.call("KvDeleteRange", &start, run).await?;
            if !answer.error.is_empty() {
                return Err(KvError::Refused {
                    call: "KvDeleteRange",
                    text: answer.error,
                });
            }
            next = start_behind(&region, &end);
        }
        Ok(())
    }
}

/// The first key is the primary.
fn prewrite_request(
    context: kvrpcpb::Context,
    op: kvrpcpb::Op,
    pairs: &[(Bytes, Bytes)],
    start: Ts,
) -> kvrpcpb::PrewriteRequest {
    let mutation = |(key, value): &(Bytes, Bytes)| kvrpcpb::Mutation {
        op: op as i32,
        key: key.clone(),
        value: value.clone(),
        ..Default::default()
    };
    kvrpcpb::PrewriteRequest {
        context: Some(context),
        mutations: pairs.iter().map(mutation).collect(),
        primary_lock: pairs
            .first()
            .map(|(key, _)| key.clone())
            .unwrap_or_default(),
        start_version: start.get(),
        lock_ttl: LOCK_TTL.as_millis() as u64,
        txn_size: pairs.len() as u64,
        ..Default::default()
    }
}
