//! Resolving the locks of other clients' transactions, by the protocol that every client follows:
//! the primary decides; for async commit the secondaries together do.
//!
//! A lock is judged by the primary that it names itself. A pessimistic transaction may change its
//! primary while it runs, and the locks that it took before still name the old one. Example: it locks
//! `k1` under a primary `p` that it never gets, then prewrites `k2` and `k3` under `k2`. What the store
//! says of `p` holds for `k1` only; `k2` is alive.
//!
//! A lock whose transaction is alive is never touched: the server decides expiry with a timestamp
//! of PD's, never with a local clock, and never one ahead of PD's, which can abort a store.
//! Source: tikv/client-go `txnkv/txnlock/lock_resolver.go`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pitr_format::{EncodedKey, Ts};
use pitr_proto::kvrpcpb::{self, Action, LockInfo, Op};

use super::error::{KvError, refused};
use super::scan::KvClient;
use crate::pd::Region;

/// A transaction with fewer locks than this is resolved key by key; for a larger one the store looks
/// for all of its locks in the region.
const WHOLE_REGION_LOCKS: usize = 16;

/// What became of the transaction of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It was committed at this ts.
    Committed(Ts),
    /// It was rolled back and can never commit.
    RolledBack,
    /// Only of a pessimistic lock: its primary lock is gone. The transaction may go on without both.
    Abandoned,
    /// It is alive. If it was pushed, it can only commit after the reader's timestamp.
    Alive { pushed: bool },
}

/// Locks that one answer decides: of one transaction, under one primary, all of them pessimistic or
/// none.
#[derive(Debug)]
pub(super) struct TxnLocks {
    pub start_ts: Ts,
    pub primary: Bytes,
    /// Taken while the transaction runs, not yet prewritten.
    pub pessimistic: bool,
    /// At least one.
    pub locks: Vec<LockInfo>,
}

impl TxnLocks {
    /// Sorts locks by what decides them.
    pub fn group(locks: Vec<LockInfo>) -> Vec<TxnLocks> {
        let mut groups: BTreeMap<(u64, Bytes, bool), Vec<LockInfo>> = BTreeMap::new();
        for lock in locks.into_iter().flat_map(holders) {
            let group = (
                lock.lock_version,
                lock.primary_lock.clone(),
                is_pessimistic(&lock),
            );
            groups.entry(group).or_default().push(lock);
        }
        let group = |((start_ts, primary, pessimistic), locks)| TxnLocks {
            start_ts: Ts::new(start_ts),
            primary,
            pessimistic,
            locks,
        };
        groups.into_iter().map(group).collect()
    }

    fn keys(&self) -> BTreeSet<Bytes> {
        self.locks.iter().map(|lock| lock.key.clone()).collect()
    }

    fn ttl(&self) -> u64 {
        let ttls = self.locks.iter().map(|lock| lock.lock_ttl);
        ttls.max().unwrap_or_default()
    }

    /// Number of locks in a region, as far as its client has said.
    fn size(&self) -> usize {
        let sizes = self.locks.iter().map(|lock| lock.txn_size);
        usize::try_from(sizes.max().unwrap_or_default()).unwrap_or(usize::MAX)
    }

    fn age_ms(&self, now: Ts) -> u64 {
        now.physical_ms()
            .saturating_sub(self.start_ts.physical_ms())
    }
}

/// A shared lock is a list of locks of several transactions.
fn holders(mut lock: LockInfo) -> Vec<LockInfo> {
    match std::mem::take(&mut lock.shared_lock_infos) {
        parts if parts.is_empty() => vec![lock],
        parts => parts,
    }
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    matches!(
        lock.lock_type(),
        Op::PessimisticLock | Op::SharedPessimisticLock
    )
}

/// Judges and clears locks. One for each sequence of regions that are handled one after the other.
pub(super) struct Resolver {
    pub client: KvClient,
    /// The reader's timestamp; zero pushes nobody.
    pub reader: Ts,
    /// The region that was cleared last, and of which transactions.
    cleared: (u64, BTreeSet<Ts>),
}

impl Resolver {
    pub fn new(client: KvClient, reader: Ts) -> Self {
        Resolver {
            client,
            reader,
            cleared: Default::default(),
        }
    }

    /// What became of the transaction of locks by this time; [`Ts::MAX`] counts every lock as expired.
    pub async fn judge(&self, txn: &TxnLocks, now: Ts) -> Result<Verdict, KvError> {
        let expired = is_expired(txn.start_ts, txn.ttl(), now);
        let status = self.status(txn, now, expired, false).await?;
        if let Some(error) = &status.error {
            // The primary is not there yet; rolled back only once the lock is too old.
            if error.txn_not_found.is_some() && !expired {
                return Ok(Verdict::Alive { pushed: false });
            }
            // The transaction has another primary by now.
            if error.primary_mismatch.is_some() && txn.pessimistic {
                return Ok(Verdict::Abandoned);
            }
            return Err(refused("KvCheckTxnStatus", error));
        }
        match &status.lock_info {
            Some(primary)
                if primary.use_async_commit
                    && !txn.pessimistic
                    && is_expired(txn.start_ts, primary.lock_ttl, now) =>
            {
                self.judge_by_secondaries(txn, primary, now).await
            }
            _ => Ok(verdict(&status)),
        }
    }

    /// An expired async commit: committed if every lock of it was written, at the largest of
    /// their minimal commit ts.
    async fn judge_by_secondaries(
        &self,
        txn: &TxnLocks,
        primary: &LockInfo,
        now: Ts,
    ) -> Result<Verdict, KvError> {
        let mut commit_ts = primary.min_commit_ts;
        let mut left: BTreeSet<Bytes> = primary.secondaries.iter().cloned().collect();
        while let Some(first) = left.first() {
            let (answer, asked) = self.check_secondaries(txn, first, &left).await?;
            if let Some(error) = &answer.error {
                return Err(refused("KvCheckSecondaryLocks", error));
            }
            if asked.is_empty() {
                return Err(not_there("KvCheckSecondaryLocks"));
            }
            if answer.locks.len() < asked.len() {
                // One is committed, or missing and now protected against ever being written.
                return Ok(decided(answer.commit_ts));
            }
            if answer.locks.iter().any(|l| !l.use_async_commit) {
                let status = self.status(txn, now, true, true).await?;
                return match &status.error {
                    Some(error) => Err(refused("KvCheckTxnStatus", error)),
                    None => Ok(verdict(&status)),
                };
            }
            let largest = answer.locks.iter().map(|l| l.min_commit_ts).max();
            commit_ts = commit_ts.max(largest.unwrap_or_default());
            for key in asked {
                left.remove(&key);
            }
        }
        Ok(decided(commit_ts))
    }

    /// Asks the region of `first` about all keys that lie in it.
    async fn check_secondaries(
        &self,
        txn: &TxnLocks,
        first: &Bytes,
        left: &BTreeSet<Bytes>,
    ) -> Result<(kvrpcpb::CheckSecondaryLocksResponse, Vec<Bytes>), KvError> {
        let (answer, region) = self
            .client
            .call(
                "KvCheckSecondaryLocks",
                first,
                |mut stub, context, region| {
                    let request = kvrpcpb::CheckSecondaryLocksRequest {
                        context: Some(context),
                        keys: inside(region, left),
                        start_version: txn.start_ts.get(),
                    };
                    async move { stub.kv_check_secondary_locks(request).await }
                },
            )
            .await?;
        Ok((answer, inside(&region, left)))
    }

    async fn status(
        &self,
        txn: &TxnLocks,
        now: Ts,
        roll_back_if_missing: bool,
        force_sync_commit: bool,
    ) -> Result<kvrpcpb::CheckTxnStatusResponse, KvError> {
        let primary = &txn.primary;
        let (answer, _) = self
            .client
            .call("KvCheckTxnStatus", primary, |mut stub, context, _| {
                let request = kvrpcpb::CheckTxnStatusRequest {
                    context: Some(context),
                    primary_key: primary.clone(),
                    lock_ts: txn.start_ts.get(),
                    caller_start_ts: self.reader.get(),
                    current_ts: now.get(),
                    rollback_if_not_exist: roll_back_if_missing,
                    force_sync_commit,
                    // Without these two the store takes any lock of the transaction for its primary, and
                    // rolls back a whole transaction for one pessimistic lock.
                    verify_is_primary: true,
                    resolving_pessimistic_lock: txn.pessimistic,
                    ..Default::default()
                };
                async move { stub.kv_check_txn_status(request).await }
            })
            .await?;
        Ok(answer)
    }

    /// Commits the locks of a transaction at `commit_ts`, or rolls them back (zero). Only for locks that
    /// were prewritten.
    pub async fn resolve(&mut self, txn: &TxnLocks, commit_ts: Ts, now: Ts) -> Result<(), KvError> {
        let mut left = txn.keys();
        while let Some(first) = left.first() {
            let (answer, region) = self
                .client
                .call("KvResolveLock", first, |mut stub, context, region| {
                    let mut keys = inside(region, &left);
                    let many = keys.len().max(txn.size()) >= WHOLE_REGION_LOCKS;
                    if many || self.was_cleared(region, txn) {
                        // None: every lock of the transaction in the region.
                        keys.clear();
                    }
                    let request = kvrpcpb::ResolveLockRequest {
                        context: Some(context),
                        start_version: txn.start_ts.get(),
                        commit_version: commit_ts.get(),
                        keys,
                        ..Default::default()
                    };
                    async move { stub.kv_resolve_lock(request).await }
                })
                .await?;
            if let Some(error) = &answer.error {
                return Err(refused("KvResolveLock", error));
            }
            let met = remove_inside("KvResolveLock", &region, &mut left)?;
            if self.note_cleared(&region, txn) {
                tracing::info!(
                    region = region.meta.id,
                    start_ts = %txn.start_ts,
                    %commit_ts,
                    met,
                    age_ms = txn.age_ms(now),
                    primary = hex::encode_upper(&txn.primary),
                    "resolving locks that a client left behind"
                );
            }
        }
        Ok(())
    }

    /// Removes pessimistic locks. They hold no value, and nothing is recorded about their transaction.
    pub async fn roll_back_pessimistic(&mut self, txn: &TxnLocks, now: Ts) -> Result<(), KvError> {
        // A lock that was taken again since it was seen has a larger one, and is judged anew.
        let for_update_ts = txn.locks.iter().map(|lock| lock.lock_for_update_ts).max();
        let for_update_ts = for_update_ts.filter(|ts| *ts > 0).unwrap_or(u64::MAX);
        let mut left = txn.keys();
        while let Some(first) = left.first() {
            let (answer, region) = self
                .client
                .call(
                    "KVPessimisticRollback",
                    first,
                    |mut stub, context, region| {
                        let request = kvrpcpb::PessimisticRollbackRequest {
                            context: Some(context),
                            start_version: txn.start_ts.get(),
                            for_update_ts,
                            keys: inside(region, &left),
                        };
                        async move { stub.kv_pessimistic_rollback(request).await }
                    },
                )
                .await?;
            if let Some(error) = answer.errors.first() {
                return Err(refused("KVPessimisticRollback", error));
            }
            let met = remove_inside("KVPessimisticRollback", &region, &mut left)?;
            if self.note_cleared(&region, txn) {
                tracing::info!(
                    region = region.meta.id,
                    start_ts = %txn.start_ts,
                    met,
                    age_ms = txn.age_ms(now),
                    primary = hex::encode_upper(&txn.primary),
                    "rolled back pessimistic locks"
                );
            }
        }
        Ok(())
    }

    fn was_cleared(&self, region: &Region, txn: &TxnLocks) -> bool {
        self.cleared.0 == region.meta.id && self.cleared.1.contains(&txn.start_ts)
    }

    /// Whether it is the first time that locks of the transaction were cleared in the region.
    fn note_cleared(&mut self, region: &Region, txn: &TxnLocks) -> bool {
        if self.cleared.0 != region.meta.id {
            self.cleared = (region.meta.id, BTreeSet::new());
        }
        self.cleared.1.insert(txn.start_ts)
    }
}

/// What an answer about the primary says.
fn verdict(status: &kvrpcpb::CheckTxnStatusResponse) -> Verdict {
    if status.commit_version > 0 {
        return Verdict::Committed(Ts::new(status.commit_version));
    }
    let pushed = status.action() == Action::MinCommitTsPushed;
    // The time to live may be zero in its first millisecond.
    if pushed || status.lock_ttl > 0 || status.lock_info.is_some() {
        return Verdict::Alive { pushed };
    }
    match status.action() {
        Action::TtlExpirePessimisticRollback | Action::LockNotExistDoNothing => Verdict::Abandoned,
        _ => Verdict::RolledBack,
    }
}

fn decided(commit_ts: u64) -> Verdict {
    match commit_ts {
        0 => Verdict::RolledBack,
        ts => Verdict::Committed(Ts::new(ts)),
    }
}

/// The keys that lie in a region.
fn inside(region: &Region, keys: &BTreeSet<Bytes>) -> Vec<Bytes> {
    let range = region.range();
    let holds = |key: &&Bytes| range.contains(EncodedKey::encode(key).as_bytes());
    keys.iter().filter(holds).cloned().collect()
}

/// Takes away the keys that lie in a region, which are at least one; their number.
fn remove_inside(
    call: &'static str,
    region: &Region,
    keys: &mut BTreeSet<Bytes>,
) -> Result<usize, KvError> {
    let done = inside(region, keys);
    for key in &done {
        keys.remove(key);
    }
    match done.len() {
        0 => Err(not_there(call)),
        count => Ok(count),
    }
}

fn not_there(call: &'static str) -> KvError {
    KvError::Refused {
        call,
        text: "PD named a region that does not hold the key".to_owned(),
    }
}

/// Whether a lock outlived its TTL by PD's time.
fn is_expired(start_ts: Ts, ttl: u64, now: Ts) -> bool {
    now == Ts::MAX || now.physical_ms() >= start_ts.physical_ms().saturating_add(ttl)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(key: &'static str, primary: &'static str, start_ts: u64, kind: Op) -> LockInfo {
        LockInfo {
            key: Bytes::from_static(key.as_bytes()),
            primary_lock: Bytes::from_static(primary.as_bytes()),
            lock_version: start_ts,
            lock_type: kind.into(),
            ..LockInfo::default()
        }
    }

    fn groups(locks: Vec<LockInfo>) -> Vec<(u64, Bytes, bool, Vec<Bytes>)> {
        let group = |txn: TxnLocks| {
            let keys = txn.keys().into_iter().collect();
            (txn.start_ts.get(), txn.primary, txn.pessimistic, keys)
        };
        TxnLocks::group(locks).into_iter().map(group).collect()
    }

    #[test]
    fn a_lock_expires_by_the_time_of_pd_and_not_before_its_ttl() {
        let start = Ts::compose(1000, 5);
        assert!(!is_expired(start, 3000, Ts::compose(3999, 0)));
        assert!(is_expired(start, 3000, Ts::compose(4000, 0)));
        assert!(!is_expired(start, u64::MAX, Ts::compose(1 << 40, 0)));
        assert!(is_expired(start, u64::MAX, Ts::MAX));
    }

    #[test]
    fn locks_are_decided_together_only_under_one_primary_and_in_one_phase() {
        let locks = vec![
            lock("k1", "lost", 7, Op::PessimisticLock),
            lock("k2", "k2", 7, Op::Put),
            lock("k3", "k2", 7, Op::Del),
            lock("k4", "k2", 7, Op::PessimisticLock),
            lock("k5", "k2", 8, Op::Put),
        ];
        assert_eq!(
            groups(locks),
            [
                (7, "k2".into(), false, vec!["k2".into(), "k3".into()]),
                (7, "k2".into(), true, vec!["k4".into()]),
                (7, "lost".into(), true, vec!["k1".into()]),
                (8, "k2".into(), false, vec!["k5".into()]),
            ]
        );
    }

    #[test]
    fn a_shared_lock_is_one_lock_for_each_of_its_transactions() {
        let shared = LockInfo {
            shared_lock_infos: vec![
                lock("k", "a", 1, Op::PessimisticLock),
                lock("k", "b", 2, Op::Lock),
            ],
            ..lock("k", "", 0, Op::SharedLock)
        };
        assert_eq!(
            groups(vec![shared]),
            [
                (1, "a".into(), true, vec!["k".into()]),
                (2, "b".into(), false, vec!["k".into()]),
            ]
        );
    }

    #[test]
    fn only_a_transaction_without_a_lock_and_a_commit_is_rolled_back() {
        let answer = |lock_ttl, commit_version, action: Action| kvrpcpb::CheckTxnStatusResponse {
            lock_ttl,
            commit_version,
            action: action.into(),
            ..Default::default()
        };
        for action in [
            Action::NoAction,
            Action::TtlExpireRollback,
            Action::LockNotExistRollback,
        ] {
            assert_eq!(verdict(&answer(0, 0, action)), Verdict::RolledBack);
        }
        for action in [
            Action::TtlExpirePessimisticRollback,
            Action::LockNotExistDoNothing,
        ] {
            assert_eq!(verdict(&answer(0, 0, action)), Verdict::Abandoned);
        }
        let committed = verdict(&answer(0, 9, Action::NoAction));
        assert_eq!(committed, Verdict::Committed(Ts::new(9)));
        let alive = verdict(&answer(3000, 0, Action::NoAction));
        assert_eq!(alive, Verdict::Alive { pushed: false });
        let pushed = verdict(&answer(3000, 0, Action::MinCommitTsPushed));
        assert_eq!(pushed, Verdict::Alive { pushed: true });
        let young = kvrpcpb::CheckTxnStatusResponse {
            lock_info: Some(lock("k", "k", 1, Op::Put)),
            ..answer(0, 0, Action::NoAction)
        };
        assert_eq!(verdict(&young), Verdict::Alive { pushed: false });
    }
}
