//! Optimistic transactions beside those of other clients: the caller reads at a new timestamp, and commits unless a key was written since.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use pitr_format::{EncodedKey, Ts};
use pitr_proto::kvrpcpb::{self, KeyError, LockInfo};

use super::error::{KvError, refused};
use super::locks::{Resolver, TxnLocks, Verdict};
use super::region_call::Stub;
use super::scan::KvClient;
use super::versions::inside;
use crate::pd::Region;

/// The `txn_source` of the transactions of a restore, which distinguishes them from those of clients. It has to fit into the low
/// byte, where TiCDC uses 1 to 15: change streams omit rows that have a higher bit set.
pub(super) const RESTORE_SOURCE: u64 = 0xF0;
/// How long after the start of its transaction a lock counts as abandoned.
const LOCK_TTL_MS: u64 = 20_000;
/// A request with several keys stays below this, because it becomes one Raft entry.
const REQUEST_BYTES: usize = 4 << 20;

/// A key with its new value, or with `None` if it is deleted.
pub type KeyWrite = (Bytes, Option<Bytes>);

/// How much of its writes a transaction takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// All of them, in two phases.
    All,
    /// The first ones, as far as they fit into one request to one region. It commits in one phase, so a kill leaves no locks.
    FirstRegion,
}

/// The result of [`KvClient::commit_writes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// The transaction has committed.
    Done {
        /// The number of writes that it took.
        count: usize,
        /// Its commit timestamp.
        at: Ts,
    },
    /// Another transaction has written or locked this key. Nothing was written, and a new transaction may succeed.
    Contended(Bytes),
}

impl KvClient {
    /// Returns a client that knows the region of the first of these ascending keys, and the number of keys in that region.
    pub async fn first_region<T>(
        &self,
        items: &[T],
        key: impl Fn(&T) -> &Bytes,
    ) -> Result<(KvClient, usize), KvError> {
        let Some(first) = items.first() else {
            return Ok((self.clone(), 0));
        };
        let encoded = EncodedKey::encode(key(first));
        let region = self.pd().region_of(encoded.as_bytes()).await?;
        let count = inside(&region, items, key).len().max(1);
        Ok((self.for_region(region), count))
    }

    /// The values that ascending keys have for a transaction that starts at `at`. It waits for locks, as a scan does.
    pub async fn values(
        &self,
        mut keys: &[Bytes],
        at: Ts,
    ) -> Result<HashMap<Bytes, Bytes>, KvError> {
        let mut values = HashMap::new();
        let mut limit = keys.len();
        while let Some(first) = keys.first() {
            let asked = &keys[..limit.min(keys.len())];
            let get = |mut stub: Stub, context, region: &Region| {
                let request = kvrpcpb::BatchGetRequest {
                    context: Some(context),
                    keys: inside(region, asked, |key| key).to_vec(),
                    version: at.get(),
                    ..Default::default()
                };
                async move { stub.kv_batch_get(request).await }
            };
            let (answer, region) = match self.call("KvBatchGet", first, get).await {
                Err(KvError::TooLarge { .. }) if asked.len() > 1 => {
                    limit = asked.len() / 2;
                    continue;
                }
                other => other?,
            };

            let answered = inside(&region, asked, |key| key);
            let mut locked = Vec::new();
            if let Some(error) = &answer.error {
                // A lock in the memory of the store ends the whole request.
                let key = locked_key(error)?;
                if answered.len() > 1 {
                    self.value_after_lock(&key, at).await?;
                    limit = answered.len() / 2;
                    continue;
                }
                locked.push(first.clone());
            }
            for pair in answer.pairs {
                match &pair.error {
                    Some(error) => locked.push(locked_key(error)?),
                    None => values.extend([(pair.key, pair.value)]),
                }
            }
            for key in locked {
                values.extend(self.value_after_lock(&key, at).await?);
            }
            keys = &keys[answered.len()..];
            limit = limit.saturating_mul(2);
        }
        Ok(values)
    }

    async fn value_after_lock(&self, key: &Bytes, at: Ts) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        let mut scan = self.scan(key.clone(), [key, &[0][..]].concat(), at);
        Ok(scan.next_page().await?.unwrap_or_default())
    }

    /// Commits writes of strictly ascending keys in the transaction `start`, a new timestamp of PD. After an error, it may have committed.
    pub async fn commit_writes(
        &self,
        start: Ts,
        writes: &[KeyWrite],
        extent: Extent,
    ) -> Result<Commit, KvError> {
        let Some((primary, _)) = writes.first() else {
            return Ok(Commit::Done {
                count: 0,
                at: start,
            });
        };

        let mut count = 0;
        while count < writes.len() && (count == 0 || extent == Extent::All) {
            let (answer, sent) = self
                .prewrite(start, primary, &writes[count..], extent)
                .await?;
            if let Some(error) = answer.errors.first() {
                // An earlier attempt at this request may have left locks too, but not one in one phase.
                let locked = if extent == Extent::All {
                    count + sent
                } else {
                    0
                };
                self.roll_back(start, &writes[..locked]).await?;
                let key = contended_key(error).ok_or_else(|| refused("KvPrewrite", error))?;
                let locks = answer.errors.into_iter().filter_map(|it| it.locked);
                self.clear_abandoned(locks.collect()).await?;
                return Ok(Commit::Contended(key));
            }
            count += sent;
            if answer.one_pc_commit_ts != 0 {
                let at = Ts::new(answer.one_pc_commit_ts);
                return Ok(Commit::Done { count, at });
            }
        }
        self.commit_prewritten(start, &writes[..count]).await
    }

    /// Sends the first writes to their region, and returns their number.
    async fn prewrite(
        &self,
        start: Ts,
        primary: &Bytes,
        writes: &[KeyWrite],
        extent: Extent,
    ) -> Result<(kvrpcpb::PrewriteResponse, usize), KvError> {
        let mut bytes = 0;
        let fitting = writes.iter().take_while(|(key, value)| {
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            bytes <= REQUEST_BYTES
        });
        // A retry must not add keys: if the first attempt was committed, TiKV reports success without writing them.
        let count = AtomicUsize::new(fitting.count().max(1));
        let is_one_phase = extent == Extent::FirstRegion;
        let prewrite = |mut stub: Stub, context, region: &Region| {
            let in_region = inside(region, writes, key_of).len();
            let count = count.fetch_min(in_region, Relaxed).min(in_region);
            let request = kvrpcpb::PrewriteRequest {
                context: Some(kvrpcpb::Context {
                    txn_source: RESTORE_SOURCE,
                    ..context
                }),
                mutations: writes[..count].iter().map(mutation).collect(),
                primary_lock: primary.clone(),
                start_version: start.get(),
                lock_ttl: LOCK_TTL_MS,
                txn_size: count as u64,
                try_one_pc: is_one_phase,
                min_commit_ts: if is_one_phase { start.get() + 1 } else { 0 },
                ..Default::default()
            };
            async move { stub.kv_prewrite(request).await }
        };
        let (answer, _) = self.call("KvPrewrite", &writes[0].0, prewrite).await?;
        Ok((answer, count.into_inner()))
    }

    /// The first request has the primary key, and decides the transaction.
    async fn commit_prewritten(&self, start: Ts, writes: &[KeyWrite]) -> Result<Commit, KvError> {
        let at = self.pd().tso().await?;
        let mut count = 0;
        while let Some((first, _)) = writes.get(count) {
            let rest = &writes[count..];
            let commit = |mut stub: Stub, context, region: &Region| {
                let request = kvrpcpb::CommitRequest {
                    context: Some(context),
                    start_version: start.get(),
                    keys: keys_in(region, rest),
                    commit_version: at.get(),
                    ..Default::default()
                };
                async move { stub.kv_commit(request).await }
            };
            let (answer, region) = self.call("KvCommit", first, commit).await?;
            match answer.error {
                None => count += keys_in(&region, rest).len(),
                // A reader has taken the transaction for abandoned, or has pushed it. The rollback fails if it has committed.
                Some(_) if count == 0 => {
                    self.roll_back(start, writes).await?;
                    return Ok(Commit::Contended(first.clone()));
                }
                Some(error) => return Err(refused("KvCommit", &error)),
            }
        }
        Ok(Commit::Done { count, at })
    }

    async fn roll_back(&self, start: Ts, mut writes: &[KeyWrite]) -> Result<(), KvError> {
        while let Some((first, _)) = writes.first() {
            let roll_back = |mut stub: Stub, context, region: &Region| {
                let request = kvrpcpb::BatchRollbackRequest {
                    context: Some(context),
                    start_version: start.get(),
                    keys: keys_in(region, writes),
                    ..Default::default()
                };
                async move { stub.kv_batch_rollback(request).await }
            };
            let (answer, region) = self.call("KvBatchRollback", first, roll_back).await?;
            if let Some(error) = answer.error {
                return Err(refused("KvBatchRollback", &error));
            }
            writes = &writes[keys_in(&region, writes).len()..];
        }
        Ok(())
    }

    /// Reads pass pessimistic locks, so only a writer clears those of a dead client.
    async fn clear_abandoned(&self, locks: Vec<LockInfo>) -> Result<(), KvError> {
        let mut resolver = Resolver::new(self.clone(), Ts::ZERO);
        for txn in TxnLocks::group(locks) {
            let now = self.pd().tso().await?;
            match resolver.judge(&txn, now).await? {
                Verdict::Alive { .. } => {}
                _ if txn.pessimistic => resolver.roll_back_pessimistic(&txn, now).await?,
                Verdict::Committed(at) => resolver.resolve(&txn, at, now).await?,
                Verdict::RolledBack => resolver.resolve(&txn, Ts::ZERO, now).await?,
                Verdict::Abandoned => {}
            }
        }
        Ok(())
    }
}

fn key_of((key, _): &KeyWrite) -> &Bytes {
    key
}

/// The first keys, as far as they fit into one request to the region.
fn keys_in(region: &Region, writes: &[KeyWrite]) -> Vec<Bytes> {
    let mut bytes = 0;
    let keys = inside(region, writes, key_of).iter().map(key_of);
    let fitting = keys.take_while(|key| {
        bytes += key.len();
        bytes <= REQUEST_BYTES
    });
    fitting.cloned().collect()
}

fn mutation((key, value): &KeyWrite) -> kvrpcpb::Mutation {
    let op = match value {
        Some(_) => kvrpcpb::Op::Put,
        None => kvrpcpb::Op::Del,
    };
    kvrpcpb::Mutation {
        op: op.into(),
        key: key.clone(),
        value: value.clone().unwrap_or_default(),
        ..Default::default()
    }
}

fn locked_key(error: &KeyError) -> Result<Bytes, KvError> {
    let key = error.locked.as_ref().map(|lock| lock.key.clone());
    key.ok_or_else(|| refused("KvBatchGet", error))
}

fn contended_key(error: &KeyError) -> Option<Bytes> {
    let locked = error.locked.as_ref().map(|lock| lock.key.clone());
    locked.or_else(|| Some(error.conflict.as_ref()?.key.clone()))
}
