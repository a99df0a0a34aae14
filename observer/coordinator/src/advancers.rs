//! The election of TiDB's checkpoint advancer, and who leads it.
//!
//! An advancer asks TiKV itself what is durable. Where sidecars write the log it finds no such service, so
//! nothing would move while it leads. Our coordinator therefore does not wait for this election: the
//! checkpoint only ever rises, and two may raise it. Every candidate of ours stands here all the same, so
//! that an advancer that starts later stays idle; one that came first is displaced once there is a task.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_authority::election::{ADVANCERS, BEAT, COORDINATORS, Candidate, Leader};
use pitr_authority::seat;
use pitr_cluster::backoff::Backoff;
use pitr_cluster::etcd::{EtcdClient, EtcdError, op};
use pitr_proto::mvccpb::KeyValue;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::coordinator::stopped;
use crate::leadership::Leadership;
use crate::status::CoordinatorStatus;

/// How much later than this election that of the coordinator may show the same new leader.
const HANDOVER_DELAY: Duration = Duration::from_millis(500);

/// What is read of a sidecar's leased key.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Sidecar {
    daemon: String,
}

/// Who leads the election of TiDB's advancer, if that is none of ours.
pub async fn foreign_advancer(etcd: &EtcdClient) -> Result<Option<String>, EtcdError> {
    let (ahead, _) = queue_of(etcd).await?;
    Ok(ahead
        .first()
        .map(|first| String::from_utf8_lossy(&first.value).into_owned()))
}

/// Returns the foreign candidates at the head of the queue, and whether one of ours follows them.
async fn queue_of(etcd: &EtcdClient) -> Result<(Vec<KeyValue>, bool), EtcdError> {
    let (mut candidates, _) = etcd.get_prefix(ADVANCERS.as_bytes()).await?;
    candidates.sort_by_key(|kv| kv.create_revision);
    let (coordinators, _) = etcd.get_prefix(COORDINATORS.as_bytes()).await?;
    let coordinators: Vec<Bytes> = coordinators.into_iter().map(|kv| kv.value).collect();
    let ours = own_names(&coordinators, &seat::holders(etcd).await?);
    let own = candidates
        .iter()
        .position(|kv| ours.contains(&*String::from_utf8_lossy(&kv.value)));
    candidates.truncate(own.unwrap_or(usize::MAX));
    Ok((candidates, own.is_some()))
}

/// Takes the lead from a foreign advancer. It sees no progress of sidecars, and would hold GC at the start of the task. Of TiKV's own
/// log it publishes [unconfirmed](crate::spans::SpanMap::confirmed) reports, so a store that scans from there can skip a commit.
///
/// TiDB hands over its elections in the same way: a leader whose key is deleted retires, and queues again.
pub(crate) async fn displace(shared: Arc<Leadership>) {
    loop {
        sleep(BEAT).await;
        if shared.status.borrow().advancer.is_none() || shared.needs.lock().is_empty() {
            continue;
        }
        // One at a time, because a candidate watches its key only while it leads.
        if let Ok((ahead, true)) = queue_of(&shared.etcd).await {
            let retire = ahead
                .into_iter()
                .take(1)
                .map(|leader| op::delete(leader.key));
            if let Err(error) = shared
                .etcd
                .txn(vec![shared.condition.clone()], retire.collect())
                .await
            {
                tracing::debug!(%error, "cannot take the lead from the advancer of TiDB");
            }
        }
    }
}

/// The names of our processes. Sidecars of before this election are known by the keys of their stores.
fn own_names(coordinators: &[Bytes], sidecars: &[(u64, Bytes)]) -> BTreeSet<String> {
    let coordinators = coordinators
        .iter()
        .map(|id| String::from_utf8_lossy(id).into_owned());
    let daemon = |(_, value): &(u64, Bytes)| serde_json::from_slice::<Sidecar>(value).ok();
    let sidecars = sidecars
        .iter()
        .filter_map(daemon)
        .map(|sidecar| sidecar.daemon);
    coordinators.chain(sidecars).collect()
}

/// Whether one of our processes coordinates.
pub async fn is_coordinated(etcd: &EtcdClient) -> Result<bool, EtcdError> {
    Ok(!etcd.get_prefix(COORDINATORS.as_bytes()).await?.0.is_empty())
}

/// Stands for that election until `stop` turns true, and shows who leads it.
pub(crate) async fn queue(
    etcd: Arc<EtcdClient>,
    id: &str,
    status: &watch::Sender<CoordinatorStatus>,
    mut stop: watch::Receiver<bool>,
) {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5), 19);
    loop {
        let stood = tokio::select! {
            stood = Candidate::stand(etcd.clone(), ADVANCERS, id) => stood,
            () = stopped(&mut stop) => return,
        };
        if let Ok(mut candidate) = stood {
            backoff.reset();
            tokio::select! {
                () = wait_in_queue(&etcd, &mut candidate, status) => {}
                () = stopped(&mut stop) => return candidate.resign().await,
            }
            candidate.resign().await;
        }
        tokio::select! {
            () = sleep(backoff.next_delay()) => {}
            () = stopped(&mut stop) => return,
        }
    }
}

/// Until the candidate is out of the queue.
async fn wait_in_queue(
    etcd: &EtcdClient,
    candidate: &mut Candidate,
    status: &watch::Sender<CoordinatorStatus>,
) {
    let mut seen = None;
    while let Ok(Some(leader)) = candidate.leader().await {
        if seen.as_ref() != Some(&leader) {
            let foreign = match &leader {
                Leader::Us => Ok(None),
                Leader::Other(who) if is_coordinator(who, status).await => Ok(None),
                Leader::Other(_) => foreign_advancer(etcd).await,
            };
            if let Ok(foreign) = foreign {
                show(status, foreign);
                seen = Some(leader);
            }
        }
        candidate.wait().await;
        if !candidate.beat().await {
            return;
        }
    }
}

/// Whether `who` is the elected coordinator, or becomes it shortly. Our processes join and leave both elections together, so this
/// usually spares all candidates three listings whenever the leader changes.
async fn is_coordinator(who: &str, status: &watch::Sender<CoordinatorStatus>) -> bool {
    let mut status = status.subscribe();
    let elected = status.wait_for(|status| status.leader == who);
    timeout(HANDOVER_DELAY, elected).await.is_ok()
}

fn show(status: &watch::Sender<CoordinatorStatus>, advancer: Option<String>) {
    status.send_if_modified(|status| {
        let changed = status.advancer != advancer;
        if let Some(advancer) = advancer.as_ref().filter(|_| changed) {
            tracing::warn!(
                advancer,
                "a TiDB or `br log advancer` leads the election of the checkpoint advancer; this process advances the \
                 checkpoint as well"
            );
        }
        status.advancer = advancer;
        changed
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_names_are_those_of_the_candidates_and_of_every_sidecar() {
        let sidecar = Bytes::from_static(br#"{"daemon":"old","address":"a:1"}"#);
        let names = own_names(
            &[Bytes::from_static(b"new")],
            &[(1, sidecar), (2, Bytes::from_static(b"no json"))],
        );
        assert_eq!(names, BTreeSet::from(["new".to_owned(), "old".to_owned()]));
    }
}
