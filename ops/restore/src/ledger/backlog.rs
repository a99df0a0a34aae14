//! The partitions of a restore that are not done, and how a process takes them.
//!
//! A process remembers which partitions it believes to be free. The transaction that takes them checks that belief and corrects it,
//! so a process reads the keys of a partition only a few times, however many takes the restore needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_authority::process::ProcessName;
use pitr_buckets::json;
use pitr_cluster::etcd::{EtcdClient, MAX_TXN_OPERATIONS, compare, op};
use pitr_failure::Failure;

use super::PREFIX;

/// Each partition needs two comparisons, and two reads if one of them fails.
const MAX_TAKEN_AT_ONCE: usize = MAX_TXN_OPERATIONS / 2;

/// One process's view of the partitions that are not done. Takes must not overlap.
pub struct Backlog {
    etcd: Arc<EtcdClient>,
    prefix: String,
    /// Ends with this process.
    lease: i64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    partitions: usize,
    /// Partitions that were not seen to be taken or done.
    free: BTreeSet<usize>,
    /// Partitions that another process had taken when they were last seen.
    elsewhere: BTreeSet<usize>,
    /// Partitions that this process works on.
    here: BTreeSet<usize>,
    is_shared: bool,
}

impl Backlog {
    /// Creates an empty backlog, which takes partitions under `lease`.
    pub fn new(etcd: Arc<EtcdClient>, lease: i64) -> Self {
        Backlog::below(PREFIX.to_owned(), etcd, lease)
    }

    /// The same for work that is not a restore, and has its keys below `prefix`.
    pub(super) fn below(prefix: String, etcd: Arc<EtcdClient>, lease: i64) -> Self {
        Backlog {
            etcd,
            prefix,
            lease,
            state: Mutex::default(),
        }
    }

    /// Takes further partitions under another lease.
    pub(super) fn with_lease(self, lease: i64) -> Self {
        Backlog { lease, ..self }
    }

    /// Sets the number of partitions, once the processes have agreed on it.
    pub fn begin(&self, partitions: usize) {
        self.state.lock().partitions = partitions;
    }

    /// Whether another process was seen to work on the restore.
    pub fn is_shared(&self) -> bool {
        self.state.lock().is_shared
    }

    /// Takes partitions without waiting, the last ones first. `most` gets the number of free ones. Also returns how many remain
    /// that are neither done nor taken here. Both numbers may include partitions that others have finished meanwhile.
    pub async fn take(
        &self,
        most: impl Fn(usize) -> usize,
    ) -> Result<(Vec<usize>, usize), Failure> {
        let mut taken = Vec::new();
        loop {
            if self.free() == 0 && taken.is_empty() {
                self.reclaim().await?;
                self.list_if_exhausted().await?;
            }

            let candidates = self.candidates();
            let wanted = most(self.free() + taken.len()).saturating_sub(taken.len());
            let count = wanted.min(candidates.len());
            if count == 0 {
                return Ok((taken, self.remaining()));
            }

            if self.try_take(&candidates, count).await? {
                self.list_if_exhausted().await?;
                taken.extend_from_slice(&candidates[..count]);
                if count < MAX_TAKEN_AT_ONCE {
                    return Ok((taken, self.remaining()));
                }
            }
        }
    }

    /// Forgets a partition that was taken here, after it has been recorded as done.
    pub fn finish(&self, partition: usize) {
        self.state.lock().here.remove(&partition);
    }

    pub(super) fn taken_key(&self, partition: usize) -> String {
        format!("{}taken/{partition:06}", self.prefix)
    }

    pub(super) fn done_key(&self, partition: usize) -> String {
        format!("{}done/{partition:06}", self.prefix)
    }

    fn free(&self) -> usize {
        self.state.lock().free.len()
    }

    fn remaining(&self) -> usize {
        let state = self.state.lock();
        state.free.len() + state.elsewhere.len()
    }

    fn candidates(&self) -> Vec<usize> {
        let state = self.state.lock();
        let last_first = state.free.iter().rev().copied();
        last_first.take(MAX_TAKEN_AT_ONCE).collect()
    }

    /// Takes the first `count` candidates, unless one of them is taken or done. In that case it checks all candidates, so that a
    /// process that takes few at a time catches up quickly with the others.
    async fn try_take(&self, candidates: &[usize], count: usize) -> Result<bool, Failure> {
        let wanted = &candidates[..count];
        let process = json::encode(&ProcessName::own());
        let keys = |number: &usize| [self.taken_key(*number), self.done_key(*number)];
        let absent: Vec<_> = wanted.iter().flat_map(keys).map(compare::absent).collect();
        let reads: Vec<_> = candidates.iter().flat_map(keys).map(op::get).collect();
        let puts: Vec<_> = wanted
            .iter()
            .map(|number| op::put_leased(self.taken_key(*number), process.clone(), self.lease))
            .collect();
        let outcome = self.etcd.txn_or(absent, puts, reads).await?;

        // If the response to a successful transaction is lost, its retry finds the keys of this process.
        let is_own = |index: usize| {
            let taken = outcome.read(2 * index);
            taken.iter().any(|kv| kv.lease == self.lease)
        };

        let mut state = self.state.lock();
        if outcome.succeeded || (0..count).all(is_own) {
            for number in wanted {
                state.free.remove(number);
                state.here.insert(*number);
            }
            return Ok(true);
        }

        state.is_shared = true;
        for (index, number) in candidates.iter().enumerate() {
            let is_taken = !outcome.read(2 * index).is_empty();
            let is_done = !outcome.read(2 * index + 1).is_empty();
            if is_taken || is_done {
                state.free.remove(number);
            }
            if is_taken && !is_done {
                state.elsewhere.insert(*number);
            }
        }
        Ok(false)
    }

    /// Makes the partitions that other processes no longer hold candidates again. Taking them shows whether they are done.
    async fn reclaim(&self) -> Result<(), Failure> {
        if self.state.lock().elsewhere.is_empty() {
            return Ok(());
        }

        let prefix = format!("{}taken/", self.prefix);
        let (taken, _) = self.etcd.get_prefix(prefix.as_bytes()).await?;
        let mut held = BTreeSet::new();
        for kv in taken {
            // A process that died on this machine is not waited for until its lease expires.
            let process = serde_json::from_slice::<Option<ProcessName>>(&kv.value);
            if process.is_ok_and(|process| process.is_some_and(|process| process.is_dead())) {
                let same = compare::unchanged(kv.key.clone(), kv.mod_revision);
                self.etcd.txn(vec![same], vec![op::delete(kv.key)]).await?;
            } else {
                held.extend(partition_of(&prefix, &kv.key));
            }
        }

        let mut state = self.state.lock();
        let ended = &state.elsewhere - &held;
        state.elsewhere.retain(|number| held.contains(number));
        state.free.extend(ended);
        Ok(())
    }

    /// Lists the finished partitions if no other is known to remain: at the start, and again at the end, because a process that
    /// resumes the restore may have reopened some.
    async fn list_if_exhausted(&self) -> Result<(), Failure> {
        if self.remaining() > 0 {
            return Ok(());
        }

        // Copied first: a partition that this process finishes during the listing may be missing from it.
        let mut excluded = self.state.lock().here.clone();
        let prefix = format!("{}done/", self.prefix);
        let done = self.etcd.keys(prefix.as_bytes()).await?;
        excluded.extend(done.iter().filter_map(|key| partition_of(&prefix, key)));

        let mut state = self.state.lock();
        let open = (0..state.partitions).filter(|number| !excluded.contains(number));
        state.free.extend(open);
        Ok(())
    }
}

fn partition_of(prefix: &str, key: &[u8]) -> Option<usize> {
    let name = std::str::from_utf8(key).ok()?;
    name.strip_prefix(prefix)?.parse().ok()
}
