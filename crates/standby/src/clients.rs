//! Notices clients that write to a standby, by the request counters of its stores. A follower uses none of these requests.

use futures::stream::{self, StreamExt};
use pitr_cluster::net::status_address;
use pitr_coordinator::own_log::{PROCESS_START, sum_of};
use pitr_operations::cluster::{Cluster, pages};
use pitr_operations::failure::Failure;
use pitr_operations::time;

use crate::seat::Seat;

const REQUESTS: &str = "tikv_grpc_msg_duration_seconds_count";
const WRITES: [&str; 3] = [
    "\"kv_prewrite\"",
    "\"kv_delete_range\"",
    "\"unsafe_destroy_range\"",
];
/// Stores that are asked at the same time.
const CONCURRENCY: usize = 8;

/// Reads the counters, and records a client if one has risen. The first reading of a standby without data is its baseline.
pub(crate) async fn check(cluster: &Cluster, seat: &Seat) -> Result<(), Failure> {
    let read = |store| async move {
        let page = pages::store_metrics(cluster.pd.security(), &status_address(&store).await).await;
        let counts = page.map(|page| {
            let page = String::from_utf8_lossy(&page);
            (
                sum_of(&page, PROCESS_START, ""),
                WRITES
                    .iter()
                    .map(|kind| sum_of(&page, REQUESTS, kind))
                    .sum::<u64>(),
            )
        });
        (store.id, counts)
    };
    let readings: Vec<_> = stream::iter(cluster.tikv_stores().await?)
        .map(read)
        .buffered(CONCURRENCY)
        .collect()
        .await;
    let now = time::show(cluster.now().await?);
    seat.update(|state| {
        state.unmonitored = None;
        for (store, counts) in readings {
            let (started, writes) = match counts {
                Ok(counts) => counts,
                Err(why) => {
                    state.unmonitored = Some(format!(
                        "the metrics of store {store} cannot be read: {why}"
                    ));
                    continue;
                }
            };
            let before = state.client_writes.insert(store, (started, writes));
            let is_baseline = before.is_none() && state.written_until().is_zero();
            if before.is_some_and(|(process, _)| process != started) {
                state.restarted = Some(now.tso);
            }
            let known = before
                .filter(|(process, _)| *process == started)
                .map_or(0, |(_, writes)| writes);
            if writes > known && !is_baseline && state.client.is_none() {
                tracing::error!(store, "a client has written to the standby");
                state.client = Some(format!(
                    "a client has written to store {store} before {}",
                    now.local
                ));
            }
        }
    })
    .await
}
