//! Writes of our own into a cluster, which are few: a key in a transaction of its own, and the removal of a whole range.

use std::time::Duration;

use bytes::Bytes;
use pitr_proto::kvrpcpb;

use super::error::{KvError, refused};
use super::region_call::start_behind;
use super::scan::KvClient;
use crate::pd::Region;

/// How long the lock of a writer lives that died.
const LOCK_TTL: Duration = Duration::from_secs(10);

impl KvClient {
    /// Writes one key.
    pub async fn put(&self, key: &Bytes, value: &Bytes) -> Result<(), KvError> {
        let pd = self.caller().stores().pd();
        let start = pd.tso().await?;
        let prewrite = |mut stub: super::region_call::Stub, context, _: &Region| {
            let request = kvrpcpb::PrewriteRequest {
                context: Some(context),
                mutations: vec![kvrpcpb::Mutation {
                    op: kvrpcpb::Op::Put as i32,
                    key: key.clone(),
                    value: value.clone(),
                    ..Default::default()
                }],
                primary_lock: key.clone(),
                start_version: start.get(),
                lock_ttl: LOCK_TTL.as_millis() as u64,
                txn_size: 1,
                ..Default::default()
            };
            async move { stub.kv_prewrite(request).await }
        };
        let (answer, _) = self.caller().call("KvPrewrite", key, prewrite).await?;
        if let Some(error) = answer.errors.first() {
            return Err(refused("KvPrewrite", error));
        }
        let commit_ts = self.caller().stores().pd().tso().await?;
        let commit = |mut stub: super::region_call::Stub, context, _: &Region| {
            let request = kvrpcpb::CommitRequest {
                context: Some(context),
                start_version: start.get(),
                keys: vec![key.clone()],
                commit_version: commit_ts.get(),
                ..Default::default()
            };
            async move { stub.kv_commit(request).await }
        };
        let (answer, _) = self.caller().call("KvCommit", key, commit).await?;
        match answer.error {
            None => Ok(()),
            Some(error) => Err(refused("KvCommit", &error)),
        }
    }

    /// Removes everything in `[start, end)` (raw keys), all versions and locks too, past transactions and change streams.
    pub async fn delete_range(&self, start: Bytes, end: Bytes) -> Result<(), KvError> {
        let mut next = Some(start);
        while let Some(start) = next {
            let run = |mut stub: super::region_call::Stub, context, region: &Region| {
                let behind = start_behind(region, &end);
                let request = kvrpcpb::DeleteRangeRequest {
                    context: Some(context),
                    start_key: start.clone(),
                    end_key: behind.unwrap_or_else(|| end.clone()),
                    ..Default::default()
                };
                async move { stub.kv_delete_range(request).await }
            };
            let (answer, region) = self.caller().call("KvDeleteRange", &start, run).await?;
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
