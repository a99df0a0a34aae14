//! Reports RawKV clients that write while a log runs. PD has the TSO at which the stores last counted such a write
//! ([`KEY_PREFIX`]`<storage>`).

use std::time::Duration;

use pitr_buckets::storage::uri_of_task;
use pitr_cluster::kv::{RawScope, find_raw_keys};
use pitr_cluster::stores::StoreChannels;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::{ranges, time};
use pitr_tikv::cluster::Cluster;

use super::hazards::Hazard;

const KEY_PREFIX: &str = "/tikv-pitr/v1/raw-writes/";
/// How long after its last write a client counts as active.
const ACTIVE_PERIOD: Duration = Duration::from_secs(3600);
/// The checkpoint waits for the search.
const SEARCH_LIMIT: Duration = Duration::from_secs(1);

/// Records that the stores have counted raw writes, unless these cannot concern the task.
pub async fn record(cluster: &Cluster, task: &Task, now: Ts) -> Result<(), Failure> {
    let (stores, logged) = (
        StoreChannels::new(cluster.pd.clone()),
        task.encoded_ranges(),
    );
    let search = find_raw_keys(&stores, &logged, RawScope::Regions, now, SEARCH_LIMIT).await;
    let is_harmless = match search {
        // With API V2, raw keys are kept apart.
        Ok(None) => true,
        Ok(Some(search)) => {
            search.found.is_none()
                && search.looked_into == search.regions
                && !task.ranges.iter().any(ranges::is_everything)
        }
        Err(_) => false,
    };
    if !is_harmless {
        tracing::error!(task = task.name, "{}", hazard_at(now));
        cluster
            .etcd
            .put(key(task), now.get().to_string().into_bytes())
            .await?;
    }
    Ok(())
}

/// Returns the hazard if a RawKV client is active.
pub(crate) async fn hazard(cluster: &Cluster, task: &Task) -> Result<Option<Hazard>, Failure> {
    let stored = cluster.etcd.get(key(task).as_bytes()).await?;
    let written = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
    let Some(written) = written.filter(|at| *at >= task.info.start_ts).map(Ts::new) else {
        return Ok(None);
    };
    let is_active = time::lag(cluster.now().await?, written) < ACTIVE_PERIOD;
    Ok(is_active.then(|| hazard_at(written)))
}

fn hazard_at(written: Ts) -> Hazard {
    Hazard {
        name: "raw_writes",
        what: format!(
            "a RawKV client was writing at {}: its data is not logged, and a key shorter than 8 bytes crashes TiKV while a log runs",
            time::show(written).to_second()
        ),
        action: "Move the RawKV client to a separate cluster. This fault ends an hour after its last write".to_owned(),
    }
}

fn key(task: &Task) -> String {
    format!("{KEY_PREFIX}{}", uri_of_task(&task.info))
}
