//! Informs other sidecars when their store becomes the leader of a region that was captured here, so that they need not ask PD for all
//! regions every few seconds.
//!
//! The message is a request that every log backup service answers: how far is this region durable? A sidecar that does not capture it
//! then looks it up ([`pitr_capture::log_backup`]). A lost message only costs time: PD's regions are compared now and then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{StreamExt, iter};
use pitr_capture::store_seat::StoreSeat;
use pitr_cluster::regions::{Hint, Hints};
use pitr_cluster::tls::Security;
use pitr_coordinator::streams::client;
use pitr_proto::logbackup::{GetLastFlushTsOfRegionRequest, RegionIdentity};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Messages that may wait; more are dropped. After a store has restarted, one listing reports all of its former leaders.
const QUEUE_SIZE: usize = 1 << 16;
/// Each batch opens a connection to each of its stores, so moves are collected for this long after one.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How long a sidecar may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Sidecars that are informed at a time.
const MAX_CONCURRENT_CALLS: usize = 8;

/// A region whose leader is on another store now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moved {
    pub region_id: u64,
    pub store_id: u64,
}

/// Takes regions that have moved. Clones share the queue.
#[derive(Clone, Debug)]
pub(in crate::serve) struct RegionMoves(mpsc::Sender<Moved>);

impl RegionMoves {
    /// Begins to pass them on, until the last clone is dropped.
    pub fn start(seat: Arc<StoreSeat>, security: Security, hints: Hints) -> Self {
        let (sender, inbox) = mpsc::channel(QUEUE_SIZE);
        tokio::spawn(pass_on(inbox, seat, security, hints));
        RegionMoves(sender)
    }

    /// Passes on a region, if there is room in the queue.
    pub(super) fn notify(&self, moved: Moved) {
        let _ = self.0.try_send(moved);
    }
}

async fn pass_on(
    mut inbox: mpsc::Receiver<Moved>,
    seat: Arc<StoreSeat>,
    security: Security,
    hints: Hints,
) {
    let mut moved = Vec::new();
    while inbox.recv_many(&mut moved, QUEUE_SIZE).await > 0 {
        let mut of_store: BTreeMap<u64, Vec<RegionIdentity>> = BTreeMap::new();
        for Moved {
            region_id,
            store_id,
        } in moved.drain(..)
        {
            // This process may tail that store too.
            hints.tell(Hint::Leads {
                store_id,
                region_id,
            });
            of_store.entry(store_id).or_default().push(RegionIdentity {
                id: region_id,
                epoch_version: 0,
            });
        }
        notify_sidecars(&seat, &security, of_store).await;
        sleep(BATCH_INTERVAL).await;
    }
}

/// Sends each store's sidecar the regions that the store leads. It looks up those that it does not know in that version.
pub(super) async fn notify_sidecars(
    seat: &StoreSeat,
    security: &Security,
    mut of_store: BTreeMap<u64, Vec<RegionIdentity>>,
) {
    let stores = seat.stores();
    let sidecars = stores.iter().filter_map(|store| {
        let sidecar = store.sidecar.as_ref()?;
        let regions = of_store.remove(&store.store_id)?;
        Some((sidecar.log_backup_address.clone(), regions))
    });
    iter(sidecars.collect::<Vec<_>>())
        .for_each_concurrent(MAX_CONCURRENT_CALLS, |(address, regions)| {
            notify(security, address, regions)
        })
        .await;
}

async fn notify(security: &Security, address: String, regions: Vec<RegionIdentity>) {
    let Ok(mut client) = client(security, &address) else {
        return;
    };
    let question = GetLastFlushTsOfRegionRequest { regions };
    let answer = timeout(CALL_TIMEOUT, client.get_last_flush_ts_of_region(question)).await;
    if !matches!(answer, Ok(Ok(_))) {
        tracing::debug!(
            address,
            "cannot notify a sidecar of the regions that its store leads"
        );
    }
}
