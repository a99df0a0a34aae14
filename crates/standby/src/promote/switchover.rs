//! The part of a planned switch that asks the source.

use std::time::Duration;

use futures::future::join_all;
use pitr_archive::lineage::Lineage;
use pitr_cluster::net::status_address;
use pitr_coordinator::directory;
use pitr_coordinator::store_counts::{COUNTERS, Counts, Readings, changes};
use pitr_coordinator::task_coordinator::flush_now;
use pitr_format::Ts;
use pitr_operations::cluster::{Cluster, pages, tidb};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use pitr_operations::timeline::{Begin, KeySelection, Policy, Timeline, When, lineage};
use tokio::time::{Instant, sleep, timeout};

use crate::state::State;
use crate::{Source, Standby};

/// How long the source has to be without writes at least.
const MIN_IDLE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(500);
/// A flush covers only what was resolved before it, so one may not be enough.
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);

/// A time in which the source has committed nothing, and which the archive has.
pub(crate) struct Idle {
    pub since: Ts,
    pub until: Ts,
    /// Why a range delete or an import might not have been noticed.
    pub unchecked: Option<String>,
}

/// Waits until the last write of the source is in the archive, and fails if clients still write. It does not change the standby.
pub(crate) async fn wait_for_last_write(
    standby: &Standby,
    state: &State,
    source: &Source,
    origin: &Cluster,
    limit: Duration,
) -> Result<Idle, Failure> {
    require_writer(origin, state, &standby.open(source).await?).await?;
    let (deadline, since) = (Instant::now() + limit, origin.now().await?);
    sleep(MIN_IDLE).await;
    let until = origin.now().await?;
    let unchecked = refuse_unrecorded_bypass(origin, state).await?;
    wait_until_archived(standby, source, origin, until, deadline).await?;
    let policy = Policy {
        begin: Begin::After(since),
        ..Policy::default()
    };
    // Another cluster may have taken the archive over meanwhile.
    let timeline = standby.open(source).await?;
    require_writer(origin, state, &timeline).await?;
    let changes = timeline
        .at(&When::at(until), &KeySelection::Logged, &policy)
        .await?;
    if changes.slices.write.records > 0 {
        return Err(Failure::new(
            Code::NotPromoted,
            format!(
                "clients still write to the source: it has changed since {}",
                time::line(since)
            ),
        )
        .action(
            "stop all clients of the source, including JuiceFS mounts, and run the command again",
        ));
    }
    Ok(Idle {
        since,
        until,
        unchecked,
    })
}

/// Fails if the stores have counted a range delete or an import that the coordinator has not recorded in the archive yet. Returns why that
/// is unknown.
async fn refuse_unrecorded_bypass(
    origin: &Cluster,
    state: &State,
) -> Result<Option<String>, Failure> {
    let unknown = |why: String| {
        Ok(Some(format!(
            "a recent range delete or import in the source may be missing, because {why}"
        )))
    };
    let (found, _) = origin.etcd.get_prefix(COUNTERS.as_bytes()).await?;
    let stored = found.iter().filter_map(|found| {
        Some((
            found.key.ends_with(state.archive.as_bytes()),
            serde_json::from_slice::<Readings>(&found.value).ok()?,
        ))
    });
    // The standby may follow a copy, whose URL the source does not know.
    let own = stored
        .max_by_key(|(is_own, readings)| (*is_own, readings.values().map(|(at, _)| *at).max()));
    let (recorded, mut current) = (
        own.map(|(_, readings)| readings).unwrap_or_default(),
        Readings::new(),
    );
    for store in origin.tikv_stores().await? {
        if !recorded.contains_key(&store.id) {
            return unknown(format!(
                "no coordinator has read the counters of its store {}",
                store.id
            ));
        }
        match pages::store_metrics(origin.pd.security(), &status_address(&store).await).await {
            Ok(page) => current.insert(store.id, (0, Counts::read(&page))),
            Err(why) => {
                return unknown(format!(
                    "the metrics of its store {} cannot be read: {why}",
                    store.id
                ));
            }
        };
    }
    if changes(
        &recorded,
        &current,
        Ts::ZERO,
        tidb::schema(origin).await.is_some(),
    )
    .is_empty()
    {
        return Ok(None);
    }
    Err(Failure::new(Code::NotPromoted, "a range delete or an import in the source has bypassed its log")
        .action("wait until `tikv-pitr standby status -u PD:2379` shows that the standby has reloaded, and run the command again"))
}

/// Fails unless the cluster writes the archive. Otherwise an archive without changes would not show that the cluster is idle.
async fn require_writer(
    origin: &Cluster,
    state: &State,
    timeline: &Timeline,
) -> Result<(), Failure> {
    let failure = match lineage::of_cluster(origin, timeline.archive()).await? {
        found if found.is_one_history() => return Ok(()),
        Lineage::Other => {
            let (found, wanted) = (origin.pd.cluster_id(), state.log.cluster_id);
            let what = format!("`--source-pd` is cluster {found}, but the standby follows cluster {wanted}");
            Failure::new(Code::WrongCluster, what).action("specify the PD of the source")
        }
        _ => Failure::new(Code::NotPromoted, "the cluster of `--source-pd` does not write this archive, so the standby may lack its data")
            .at(&timeline.info().uri)
            .action(
                "if that cluster is a clone, specify the PD of the source. Otherwise, `tikv-pitr status -u PD:2379` on it shows whether its \
                 log was stopped or taken over; continue the log, and run the command again",
            ),
    };
    Err(failure.effect("the standby was not promoted"))
}

/// Waits until the archive has everything that the source has committed up to `at`.
async fn wait_until_archived(
    standby: &Standby,
    source: &Source,
    origin: &Cluster,
    at: Ts,
    deadline: Instant,
) -> Result<(), Failure> {
    let flushing = async {
        loop {
            let stores = directory::endpoints(&origin.pd, &origin.etcd)
                .await
                .unwrap_or_default();
            let flushes = join_all(
                stores
                    .iter()
                    .map(|store| flush_now(origin.pd.security(), store)),
            );
            tokio::join!(flushes, sleep(FLUSH_INTERVAL));
        }
    };
    let archived = async {
        while standby.open(source).await?.info().log_max < Some(at) {
            sleep(POLL).await;
        }
        Ok(())
    };
    let waiting = async {
        tokio::select! {
            biased;
            archived = archived => archived,
            never = flushing => never,
        }
    };
    timeout(deadline.saturating_duration_since(Instant::now()), waiting).await.unwrap_or_else(|_| {
        Err(Failure::new(Code::NotPromoted, format!("the archive has not reached {} in time", time::line(at)))
            .at(source.storage.uri())
            .action("`tikv-pitr status -u PD:2379` on the source shows what blocks its log. Without `--source-pd`, the standby is promoted with what the archive has"))
    })
}
