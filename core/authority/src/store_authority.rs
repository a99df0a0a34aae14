//! The authority of a process over one store: of two sidecars with the same store id, only the one that holds the seat writes a `.meta`
//! or publishes a checkpoint.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_cluster::etcd::{EtcdClient, EtcdError, LeaseGuard};
use tokio::time::Instant;

use crate::checkpoints::CheckpointPermit;
use crate::mark::Mark;
use crate::seat::{Seat, SeatError};

/// How long the key of a sidecar outlives its process. etcd in PD grants no shorter lease.
pub const SEAT_TTL: Duration = Duration::from_secs(5);
/// A permit to write ends this long before the lease: clocks run at different rates, and the last step takes time.
const LEASE_MARGIN: Duration = Duration::from_millis(500);

/// A store that this process serves, until another process takes it.
pub struct StoreAuthority {
    seat: Seat,
    mark: Mark,
    store_id: u64,
}

impl StoreAuthority {
    /// Takes the store if nobody serves it; otherwise returns the holder's description of itself. `name` must name this process and
    /// no other, as in [`StoreAuthority::renew`].
    pub async fn take(
        etcd: &Arc<EtcdClient>,
        store_id: u64,
        name: Bytes,
    ) -> Result<Result<Arc<Self>, Bytes>, EtcdError> {
        let seat = match Seat::take(etcd.clone(), store_id, SEAT_TTL, name).await? {
            Ok(seat) => seat,
            Err(holder) => return Ok(Err(holder)),
        };
        // Before anything is read for the log: without a mark, nobody would notice that PD was set back since.
        let mark = Mark::new(etcd.clone(), store_id);
        if let Err(error) = mark.renew().await {
            // Otherwise the next attempt would wait for this one's lease. It ends by itself.
            let _ = seat.leave().await;
            return Err(error);
        }
        Ok(Ok(Arc::new(StoreAuthority {
            seat,
            mark,
            store_id,
        })))
    }

    /// The store.
    pub fn store_id(&self) -> u64 {
        self.store_id
    }

    /// Returns until when the store is certainly ours. An error either names the new holder, or means that PD did not answer.
    pub async fn confirm(&self) -> Result<Instant, SeatError> {
        Ok(self.seat.confirm().await? - LEASE_MARGIN)
    }

    /// Keeps the seat, and publishes this process's description of itself. To be called about once a second.
    pub async fn renew(&self, name: Bytes) -> Result<(), SeatError> {
        self.seat.renew(name).await
    }

    /// Keeps the seat while [`StoreAuthority::renew`] is late, until the result is dropped.
    pub async fn guard_lease(&self) -> LeaseGuard {
        self.seat.guard_lease().await
    }

    /// Checks whether PD was set back, and prepares to notice it again. To be called about every ten seconds: a copy that is put back
    /// sooner after it was made may have the newest mark.
    pub async fn renew_mark(&self) -> Result<(), EtcdError> {
        self.mark.renew().await
    }

    /// Whether PD was set back after it got what it had at this revision.
    pub async fn is_set_back_since(&self, revision: i64) -> bool {
        self.mark.is_set_back_since(revision).await
    }

    /// Allows one publication for a registration of a task. PD refuses it if another process has taken the store meanwhile, or if PD
    /// was set back.
    pub(crate) async fn checkpoint_permit(&self, task: &str, registered: i64) -> CheckpointPermit {
        let conditions = vec![self.seat.condition().await, self.mark.condition().await];
        CheckpointPermit::new(task, registered, conditions)
    }

    /// Waits until another process has the store; returns its description of itself.
    pub async fn lost(&self) -> Bytes {
        self.seat.lost().await;
        self.seat.taken_by().await.unwrap_or_default()
    }

    /// Gives the store up, so that a successor need not wait for the lease to end.
    pub async fn leave(&self) -> Result<(), EtcdError> {
        self.seat.leave().await
    }
}
