//! The right to write to a standby: a leased key in its PD. The state changes only on the condition that this key is unchanged.

use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::etcd::{Lease, compare, op};
use pitr_cluster::tasks::imports;
use pitr_operations::cluster::Cluster;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::foundation::json;
use pitr_operations::process::{ProcessName, host_name};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use crate::state::{self, State};

const KEY: &str = "/tikv-pitr/v1/standby/follower";
/// How long the key of a process that died on another machine stays.
const TTL: Duration = Duration::from_secs(10);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// For how long after a confirmation of the seat a process may begin requests to the stores.
const WRITE_WINDOW: Duration = Duration::from_secs(5);
/// Begins the names under which a standby is registered as an import, so that no log and no restore starts in it.
pub(crate) const IMPORT_NAME: &str = "tikv-pitr-standby-";

/// The value of the key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub host: String,
    process: Option<ProcessName>,
    /// A command that a user waits for, as opposed to a follower.
    is_command: bool,
}

impl Holder {
    /// Reads the holder, and the revision of its key.
    pub async fn read(cluster: &Cluster) -> Result<Option<(Holder, i64)>, Failure> {
        let found = cluster.etcd.get(KEY.as_bytes()).await?;
        let unknown = || Holder {
            host: "unknown".to_owned(),
            process: None,
            is_command: true,
        };
        Ok(found.map(|found| {
            (
                serde_json::from_slice(&found.value).unwrap_or_else(|_| unknown()),
                found.mod_revision,
            )
        }))
    }

    pub fn is_dead(&self) -> bool {
        self.process.as_ref().is_some_and(ProcessName::is_dead)
    }
}

/// See the module.
pub(crate) struct Seat {
    cluster: Cluster,
    lease: Lease,
    revision: i64,
    state: Mutex<State>,
    /// Orders the writes of the state.
    writing: tokio::sync::Mutex<()>,
    taken: Instant,
    /// When the last successful confirmation was sent.
    confirmed: Mutex<Option<Instant>>,
}

impl Seat {
    /// Takes the seat if it is free. A command also takes it from a follower. `first` is the state of a cluster that has none.
    pub async fn try_take(
        cluster: &Cluster,
        is_command: bool,
        first: Option<State>,
    ) -> Result<Option<Seat>, Failure> {
        let previous = Holder::read(cluster).await?;
        let running = previous.as_ref().filter(|(holder, _)| !holder.is_dead());
        if running.is_some_and(|(holder, _)| holder.is_command || !is_command) {
            return Ok(None);
        }
        let lease = Lease::grant(cluster.etcd.clone(), TTL).await?;
        let own = Holder {
            host: host_name(),
            process: ProcessName::own(),
            is_command,
        };
        let unchanged =
            compare::unchanged(KEY, previous.as_ref().map_or(0, |(_, revision)| *revision));
        let taken = cluster
            .etcd
            .txn(
                vec![unchanged],
                vec![op::put_leased(KEY, json::encode(&own), lease.id())],
            )
            .await?;
        if !taken.succeeded {
            lease.end(RENEW_INTERVAL).await;
            return Ok(None);
        }
        let seat = Seat {
            cluster: cluster.clone(),
            lease,
            revision: taken.revision,
            state: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
            taken: Instant::now(),
            confirmed: Mutex::default(),
        };
        match seat.begin(first).await {
            Ok(()) => Ok(Some(seat)),
            Err(failure) => {
                seat.leave().await;
                Err(failure)
            }
        }
    }

    /// Takes the seat for a command, which waits for other commands for as long as the key of one that died may stay.
    pub async fn preempt(cluster: &Cluster) -> Result<Seat, Failure> {
        State::require(cluster).await?;
        for _ in 0..=2 * TTL.as_secs() {
            if let Some(seat) = Seat::try_take(cluster, true, None).await? {
                return Ok(seat);
            }
            sleep(Duration::from_secs(1)).await;
        }
        Err(Failure::new(
            Code::StandbyBusy,
            "another command is working on the standby",
        ))
    }

    async fn begin(&self, first: Option<State>) -> Result<(), Failure> {
        let state = match (State::read(&self.cluster).await?, first) {
            (Some(state), _) => state,
            (None, Some(first)) => return self.update(|state| *state = first).await,
            (None, None) => State::require(&self.cluster).await?,
        };
        if state
            .promotion
            .as_ref()
            .is_none_or(|promotion| !promotion.is_finished)
        {
            self.end_imports().await?;
        }
        *self.state.lock() = state;
        Ok(())
    }

    /// Revokes the registrations under which earlier holders ingest, and with them their claims on partitions.
    async fn end_imports(&self) -> Result<(), Failure> {
        let (found, _) = self
            .cluster
            .etcd
            .get_prefix(imports::key_of(imports::OWN_NAME).as_bytes())
            .await?;
        for key in found.iter().filter(|key| key.lease != 0) {
            self.cluster.etcd.end_lease(key.lease).await?;
        }
        Ok(())
    }

    /// A copy of the current state.
    pub fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Changes the state, and stores it if it differs.
    pub async fn update(&self, change: impl FnOnce(&mut State)) -> Result<(), Failure> {
        let _writing = self.writing.lock().await;
        let mut state = self.state();
        change(&mut state);
        if state == *self.state.lock() {
            return Ok(());
        }
        let mut operations = vec![op::put(state::KEY, json::encode(&state))];
        let import = imports::key_of(IMPORT_NAME);
        if state
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.is_finished)
        {
            operations.push(op::delete(import));
        } else if state.position.is_some() && self.state.lock().position.is_none() {
            // The first load has a registration of its own, which tolerates no other.
            operations.push(op::put(import, ""));
        }
        self.held_after(
            self.cluster
                .etcd
                .txn(vec![compare::unchanged(KEY, self.revision)], operations)
                .await?
                .succeeded,
        )?;
        *self.state.lock() = state;
        Ok(())
    }

    /// Fails unless this process still has the seat. Called before each write to the stores.
    pub async fn confirm(&self) -> Result<(), Failure> {
        let (sent, unchanged) = (Instant::now(), compare::unchanged(KEY, self.revision));
        self.held_after(
            self.cluster
                .etcd
                .txn(vec![unchanged], Vec::new())
                .await?
                .succeeded,
        )?;
        let mut confirmed = self.confirmed.lock();
        *confirmed = confirmed.max(Some(sent));
        Ok(())
    }

    /// Whether a request to a store may begin now.
    pub fn may_write(&self) -> bool {
        self.confirmed
            .lock()
            .is_some_and(|sent| sent.elapsed() < WRITE_WINDOW)
    }

    /// Makes sure that no request of an earlier holder takes effect from now on. Needed before an open step is abandoned: a late duplicate
    /// of one that is completed does no harm.
    pub async fn fence(&self) -> Result<(), Failure> {
        sleep_until(self.taken + WRITE_WINDOW).await;
        Ok(self.cluster.kv().fence().await?)
    }

    fn held_after(&self, succeeded: bool) -> Result<(), Failure> {
        succeeded.then_some(()).ok_or_else(lost)
    }

    /// Runs `work` while the lease is renewed, and cancels it once the seat may be lost.
    pub async fn hold<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let renewing = async {
            let mut lease = self.lease.clone();
            loop {
                sleep(RENEW_INTERVAL).await;
                let check = async {
                    Ok::<_, Failure>(
                        lease.renew().await?
                            && !self
                                .confirm()
                                .await
                                .is_err_and(|failure| failure.code == Code::StandbyBusy),
                    )
                };
                if matches!(tokio::time::timeout(TTL / 2, check).await, Ok(Ok(false)))
                    || lease.may_have_expired()
                {
                    return lost();
                }
            }
        };
        tokio::select! {
            done = work => done,
            failure = renewing => Err(failure),
        }
    }

    /// Lets another process take the seat at once.
    pub async fn leave(&self) {
        self.lease.end(RENEW_INTERVAL).await;
    }
}

fn lost() -> Failure {
    Failure::new(
        Code::StandbyBusy,
        "this process has lost its lease on the standby",
    )
}
