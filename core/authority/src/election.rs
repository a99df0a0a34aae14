//! An election in PD's etcd, in the form of etcd's own library
//! (etcd-io/etcd `client/v3/concurrency/election.go`). There are two:
//!
//! - [`COORDINATORS`], among our own processes: who leads it coordinates.
//! - [`ADVANCERS`], that of TiDB's checkpoint advancer (pingcap/tidb `br/pkg/streamhelper/daemon`). Ours queue there too
//!   (`pitr_coordinator::advancers`), but nothing waits for it.
//!
//! Each candidate puts `<prefix><lease, hex>` under its lease; whose key was created first leads.
//! The revision of that creation is the fence: everything a leader writes is a transaction with
//! the condition that its key was created there. Not reaching etcd proves nothing for one lease;
//! after that another may lead, and this one stops.
//!
//! A waiting candidate follows the queue with a watch. Only the leader lists it regularly, so the load on PD is linear in the number of
//! candidates.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::etcd::{
    EtcdClient, EtcdError, Lease, LeaseGuard, LeasedKey, WatchedKeys, compare,
};
use pitr_cluster::tasks::TaskError;
use pitr_proto::etcdserverpb as pb;
use pitr_proto::mvccpb::KeyValue;
use tokio::time::{Instant, timeout, timeout_at};

use crate::checkpoints::CheckpointPermit;
use crate::mark::{COORDINATOR, Mark};

/// The candidates among our own processes: lease in hex → who.
pub const COORDINATORS: &str = "/tikv-pitr/v1/coordinator/";
/// The same of those who want to be TiDB's checkpoint advancer.
pub const ADVANCERS: &str = "/tidb/br-stream/owner/";
/// How long the key of a candidate outlives it. PD's etcd grants 5 s at least.
pub const LEASE: Duration = Duration::from_secs(6);
/// How often the lease is renewed.
pub const BEAT: Duration = Duration::from_secs(2);
/// A watch may break silently. So a candidate checks its place after one beat for each candidate ahead of it, and after this many at most.
const MAX_BEATS_BETWEEN_CHECKS: usize = 15;

/// Who leads, as a candidate sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leader {
    /// This candidate.
    Us,
    /// Another one; what it says of itself.
    Other(String),
}

/// Issues permits for the checkpoints of all tasks. PD refuses them once another candidate leads, or if PD was set back: what stores
/// reported before that is not part of the cluster's history.
pub struct LeaderAuthority {
    is_leader: pb::Compare,
    /// Revision at which the leader stood for election.
    elected: i64,
    mark: Mark,
}

impl LeaderAuthority {
    /// For the checkpoints of one registration of a task.
    pub async fn permit(&self, task: &str, registered: i64) -> Result<CheckpointPermit, TaskError> {
        self.mark.renew().await?;
        if self.is_set_back().await {
            let key = COORDINATORS.to_owned();
            return Err(TaskError::Contended { key });
        }
        let conditions = vec![self.is_leader.clone(), self.mark.condition().await];
        Ok(CheckpointPermit::new(task, registered, conditions))
    }

    /// Whether PD was set back since the election. Then the leader has to forget what was reported, and to stand again.
    pub async fn is_set_back(&self) -> bool {
        self.mark.is_set_back_since(self.elected).await
    }
}

/// A candidate that stands for election.
pub struct Candidate {
    etcd: Arc<EtcdClient>,
    /// Its revision is the place in the queue, and the fence.
    key: LeasedKey,
    _guard: LeaseGuard,
    queue: WatchedKeys,
    /// When PD last confirmed the place in the queue.
    checked_at: Instant,
}

impl Candidate {
    /// Stands for an election as `id`, at the end of the queue.
    pub async fn stand(
        etcd: Arc<EtcdClient>,
        election: &'static str,
        id: &str,
    ) -> Result<Candidate, EtcdError> {
        let lease = Lease::grant(etcd.clone(), LEASE).await?;
        let guard = lease.guard();
        let key = format!("{election}{:x}", lease.id());
        let absent = vec![compare::absent(key.clone())];
        // The name has the ID of the lease, so a key that exists is this candidate's own.
        let key = LeasedKey::put_if(lease, key, id.to_owned(), absent)
            .await?
            .ok_or(EtcdError::LeaseEnded { call: "Txn" })?;
        Ok(Candidate {
            queue: WatchedKeys::new(etcd.clone(), election),
            checked_at: Instant::now(),
            etcd,
            key,
            _guard: guard,
        })
    }

    /// Holds in a transaction only while this candidate is in the queue, and so, once it leads,
    /// only while it leads.
    pub fn condition(&self) -> pb::Compare {
        self.key.condition()
    }

    /// What this candidate may do while it leads. To be called before anything is collected that may be published.
    pub async fn authority(&self) -> Result<LeaderAuthority, EtcdError> {
        let mark = Mark::new(self.etcd.clone(), COORDINATOR);
        mark.renew().await?;
        Ok(LeaderAuthority {
            is_leader: self.condition(),
            elected: self.key.revision(),
            mark,
        })
    }

    /// Who leads; nothing if this candidate's own key is gone, and it must stand again. [`Leader::Us`] always comes from a new listing.
    pub async fn leader(&mut self) -> Result<Option<Leader>, EtcdError> {
        if self.is_still_waiting().await? {
            return Ok(self.known_leader());
        }

        self.queue.list().await?;
        self.checked_at = Instant::now();

        // A leader does not read a watch, so its events would pile up.
        let leader = self.known_leader();
        if matches!(leader, Some(Leader::Other(_))) {
            self.queue.watch().await;
        }
        Ok(leader)
    }

    /// Whether the watched queue can be trusted, and has this candidate behind another one.
    async fn is_still_waiting(&mut self) -> Result<bool, EtcdError> {
        if !self.queue.is_watching() || !self.is_queued() {
            return Ok(false);
        }
        let first = self.ahead().min_by_key(|kv| kv.create_revision);
        let previous = self.ahead().max_by_key(|kv| kv.create_revision);
        let (Some(first), Some(previous)) = (first, previous) else {
            return Ok(false);
        };

        let beats = self.ahead().count().min(MAX_BEATS_BETWEEN_CHECKS) as u32;
        if self.checked_at.elapsed() < BEAT * beats {
            return Ok(true);
        }

        let exists = |kv: &KeyValue| compare::created_at(kv.key.clone(), kv.create_revision);
        let conditions = vec![exists(first), exists(previous), self.condition()];
        let answer = self.etcd.txn(conditions, Vec::new()).await?;
        self.checked_at = Instant::now();
        Ok(answer.succeeded)
    }

    fn is_queued(&self) -> bool {
        self.queue
            .iter()
            .any(|kv| kv.key == self.key.key() && kv.create_revision == self.key.revision())
    }

    fn ahead(&self) -> impl Iterator<Item = &KeyValue> {
        let own = self.key.revision();
        self.queue.iter().filter(move |kv| kv.create_revision < own)
    }

    fn known_leader(&self) -> Option<Leader> {
        let leader = match self.ahead().min_by_key(|kv| kv.create_revision) {
            Some(first) => Leader::Other(String::from_utf8_lossy(&first.value).into_owned()),
            None => Leader::Us,
        };
        self.is_queued().then_some(leader)
    }

    /// Waits until the leader changes or this candidate is out of the queue, and a beat at most. Other changes cause no request: all
    /// candidates would send it at once.
    pub async fn wait(&mut self) {
        let deadline = Instant::now() + BEAT;
        let before = self.known_leader();
        while timeout_at(deadline, self.queue.changed()).await.is_ok() {
            if !self.queue.is_watching() || self.known_leader() != before {
                return;
            }
        }
    }

    /// Keeps the lease alive; false if it has ended, or may have: no answer for its whole time.
    pub async fn beat(&mut self) -> bool {
        match timeout(BEAT, self.key.lease.renew()).await {
            Ok(Ok(is_alive)) => return is_alive,
            Ok(Err(error)) => {
                tracing::debug!(%error, "cannot renew the coordinator's lease")
            }
            Err(_) => {}
        }
        !self.key.lease.may_have_expired()
    }

    /// See [`Lease::history`].
    pub fn lease_history(&self) -> String {
        self.key.lease.history()
    }

    /// Leaves the queue, so that the next one need not wait for the lease to end.
    pub async fn resign(self) {
        if !self.key.lease.end(BEAT).await {
            tracing::debug!("cannot revoke the coordinator's lease; it will expire");
        }
    }
}
