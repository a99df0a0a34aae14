//! The service safepoints with which GC is held for a task. Ids, values and times to live are those of
//! TiKV (tikv/tikv `components/backup-stream/src/checkpoint_manager.rs`), so that others' tools see
//! and keep them.
//!
//! A safepoint is one below the checkpoint that it serves, as TiKV sets it. Where GC stands at the checkpoint
//! already, PD would ignore that, and the safepoint is the checkpoint itself.

use std::time::Duration;

use pitr_cluster::pd::{PdClient, PdError};
use pitr_format::Ts;

/// Time to live of the safepoint that a store keeps.
pub const STORE_TTL: Duration = Duration::from_secs(7200);

/// The safepoints must be renewed at least that often: a third of the shortest time to live.
pub const REFRESH_EVERY: Duration = Duration::from_secs(STORE_TTL.as_secs() / 3);

/// So long the safepoints hold at least once they can no longer be renewed.
pub const HELD_WITHOUT_PD: Duration =
    Duration::from_secs(STORE_TTL.as_secs() - REFRESH_EVERY.as_secs());

/// Asks PD to keep everything after `checkpoint` for `ttl`, under the name `id`. Returns how far GC may go already: PD
/// ignores a safepoint that comes too late, and then this is more than `checkpoint`
/// ([`is_history_lost`](pitr_cluster::pd::is_history_lost)).
pub async fn hold_after(
    pd: &PdClient,
    id: &str,
    ttl: Duration,
    checkpoint: Ts,
) -> Result<Ts, PdError> {
    let reached = pd.hold_gc(id, ttl, checkpoint.prev()).await?;
    if reached == checkpoint {
        return pd.hold_gc(id, ttl, checkpoint).await;
    }
    Ok(reached)
}

/// The safepoint that holds GC while a task is paused.
pub fn pause_service(task: &str) -> String {
    format!("{task}_pause_safepoint")
}

/// The safepoint that holds GC from the start of a task on until its sidecars do. It is found again by what the
/// registration says, so that the end of the task lets go of it.
pub fn start_service(task: &str, start_ts: Ts) -> String {
    format!("br-{task}-start-{start_ts}")
}

/// The id of what a store keeps for a task; it goes with the task.
pub fn store_service(task: &str, store_id: u64) -> String {
    format!("backup-stream-{task}-{store_id}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_holds_gc_under_the_id_that_tikv_uses_and_renews_it_in_time() {
        assert_eq!(store_service("demo", 4), "backup-stream-demo-4");
        assert!(REFRESH_EVERY * 3 <= STORE_TTL);
    }
}
