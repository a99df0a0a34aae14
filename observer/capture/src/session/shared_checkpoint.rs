//! Decides when this store writes a new checkpoint into the archive.
//!
//! Readers take the largest checkpoint. The first two stores with a sidecar write each rise at once, so that one lost object loses no time.
//! Any other one writes if they have not, and otherwise once in a flush interval, because it detects a rollback of PD by its own object.

use std::time::Duration;

use pitr_cluster::tasks::{Task, keys};
use pitr_format::Ts;
use tokio::time::{Instant, sleep_until};

use crate::Context;

/// The time that the first stores have for their writes.
const FIRST_STORES_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SharedCheckpoint {
    /// When the object of this store has to be written again; `None` before the first write.
    own_due: Option<Instant>,
    /// The next decision: its time, and the checkpoint that the first stores must have written by then.
    pending: Option<(Instant, Ts)>,
}

impl SharedCheckpoint {
    /// PD's checkpoint has risen to `global`. Returns whether the write is left to the first stores.
    pub fn defers(&mut self, context: &Context, task: &Task, global: Ts) -> bool {
        let due = Instant::now() + FIRST_STORES_TIMEOUT;
        let defers = global < task.end_ts()
            && self.own_due.is_some_and(|own_due| due < own_due)
            && first_stores(context).is_some_and(|first| !first.contains(&context.store_id()));
        if defers && self.pending.is_none_or(|(at, _)| due < at) {
            self.pending = Some((due, global));
        }
        defers
    }

    /// Waits for the next decision. Cancel-safe.
    pub async fn due(&self) {
        match self.pending {
            Some((at, _)) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the checkpoint that the first stores have written, or `None` if this store has to write `global` itself.
    pub async fn written_by_first(
        &mut self,
        context: &Context,
        task: &Task,
        global: Ts,
    ) -> Option<Ts> {
        let (_, expected) = self.pending.take()?;
        let own_due = self.own_due.filter(|at| Instant::now() < *at)?;
        let mut written = global;
        for store in first_stores(context)? {
            let key = keys::storage_checkpoint(&task.name, store);
            let stored = context.cluster.etcd.get(key.as_bytes()).await.ok()??;
            written = written.min(Ts::new(u64::from_be_bytes(
                stored.value[..].try_into().ok()?,
            )));
        }

        let next = if written < global {
            Instant::now() + FIRST_STORES_TIMEOUT
        } else {
            own_due
        };
        self.pending = Some((next, global));
        (written >= expected).then_some(written)
    }

    /// This store writes the checkpoint now.
    pub fn set_written(&mut self, context: &Context) {
        self.own_due = Instant::now().checked_add(context.settings.flush_interval);
        self.pending = None;
    }
}

fn first_stores(context: &Context) -> Option<[u64; 2]> {
    let stores = context.seat.stores();
    // They are sorted by their IDs.
    let mut served = stores.iter().filter(|store| store.sidecar.is_some());
    Some([served.next()?.store_id, served.next()?.store_id])
}
