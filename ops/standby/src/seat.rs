//! The state of a standby in the one process that may change it.

use std::time::Duration;

use parking_lot::Mutex;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use tokio::time::sleep;

use crate::cluster::{Lease, StandbyCluster};
use crate::state::{Cause, Role, State};

/// Longer than the lease of a command that has died.
const PREEMPT_SECONDS: u32 = 20;

pub(crate) struct Seat<'a> {
    pub cluster: &'a dyn StandbyCluster,
    /// `None` in a preview, which has no way to write.
    lease: Option<Box<dyn Lease>>,
    state: Mutex<State>,
    /// Orders the writes of the state.
    writing: tokio::sync::Mutex<()>,
}

impl<'a> Seat<'a> {
    fn new(cluster: &'a dyn StandbyCluster, lease: Option<Box<dyn Lease>>, state: State) -> Self {
        Seat {
            cluster,
            lease,
            state: Mutex::new(state),
            writing: Default::default(),
        }
    }

    /// Returns a seat whose updates stay in memory. A follower may run meanwhile.
    pub async fn preview(cluster: &'a dyn StandbyCluster) -> Result<Self, Failure> {
        Ok(Seat::new(cluster, None, State::require(cluster).await?))
    }

    /// Takes the seat if it is free. A command also takes it from a follower. `first` is the state of a cluster that has none.
    pub async fn try_take(
        cluster: &'a dyn StandbyCluster,
        is_command: bool,
        first: Option<State>,
    ) -> Result<Option<Self>, Failure> {
        let Some(lease) = cluster.take_lease(is_command).await? else {
            return Ok(None);
        };
        let reading = async {
            if let Some(first) = first
                && cluster.read_state().await?.is_none()
            {
                lease.store(first.encode()?, false, false).await?;
                return Ok(first);
            }
            let state = State::require(cluster).await?;
            if !matches!(state.role, Role::Promoted(_)) {
                lease.take_over(state.data.step().is_some()).await?;
            }
            Ok(state)
        };
        match reading.await {
            Ok(state) => Ok(Some(Seat::new(cluster, Some(lease), state))),
            Err(failure) => {
                lease.release().await;
                Err(failure)
            }
        }
    }

    /// Takes the seat for a command.
    pub async fn preempt(cluster: &'a dyn StandbyCluster) -> Result<Self, Failure> {
        State::require(cluster).await?;
        for _ in 0..=PREEMPT_SECONDS {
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

    pub fn lease(&self) -> Option<&dyn Lease> {
        self.lease.as_deref()
    }

    /// Returns a copy of the current state.
    pub fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Changes the state, and stores it if it differs.
    pub async fn update(&self, change: impl FnOnce(&mut State)) -> Result<(), Failure> {
        let _writing = self.writing.lock().await;
        let mut state = self.state();
        change(&mut state);
        if let Some(lease) = self.lease().filter(|_| state != *self.state.lock()) {
            // The first load has a registration of its own, which tolerates no other.
            let is_reserved = state.at().is_some() && !matches!(state.role, Role::Promoted(_));
            let has_open_step = state.data.step().is_some();
            lease
                .store(state.encode()?, is_reserved, has_open_step)
                .await?;
        }
        *self.state.lock() = state;
        Ok(())
    }

    /// Records why the position may be wrong.
    pub async fn add_doubt(&self, cause: Cause, reason: String, after: Ts) -> Result<(), Failure> {
        self.update(|state| state.data.add_doubt(cause, reason, after))
            .await
    }

    /// Runs `work` while the lease is renewed, cancels it once the lease may be lost, and releases the lease afterwards.
    pub async fn hold<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let Some(lease) = self.lease() else {
            return work.await;
        };
        let result = tokio::select! {
            biased;
            failure = lease.renew() => Err(failure),
            done = work => done,
        };
        lease.release().await;
        result
    }
}
