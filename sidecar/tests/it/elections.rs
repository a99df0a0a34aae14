//! What waiting in an election costs PD, and what keeps its lease alive.

use std::future::ready;
use std::time::Duration;

use pitr_authority::election::{COORDINATORS, Candidate, Leader};
use pitr_cluster::etcd::{EtcdClient, Lease};
use tokio::time::Instant;

use crate::system::{Cluster, wait_until};

/// Returns the leader if the candidate knows it without a request, which could not finish in one poll.
async fn leader_without_request(candidate: &mut Candidate) -> Option<Leader> {
    tokio::select! {
        biased;
        leader = candidate.leader() => leader.unwrap(),
        () = ready(()) => None,
    }
}

#[tokio::test]
async fn a_waiting_candidate_follows_the_queue_without_requests_and_leads_when_it_is_first() {
    let cluster = Cluster::start();
    let etcd = EtcdClient::new(&cluster.pds()).unwrap();
    let key = |place: u32| format!("{COORDINATORS}other-{place}");
    let other = |place: u32| Some(Leader::Other(place.to_string()));
    for place in 0..20 {
        etcd.put(key(place), place.to_string()).await.unwrap();
    }

    let stood = Candidate::stand(etcd.clone(), COORDINATORS, "last").await;
    let mut candidate = stood.unwrap();
    assert_eq!(candidate.leader().await.unwrap(), other(0));
    assert_eq!(leader_without_request(&mut candidate).await, other(0));

    etcd.delete(key(0).as_bytes()).await.unwrap();
    while leader_without_request(&mut candidate).await == other(0) {
        candidate.wait().await;
        assert!(candidate.beat().await);
    }
    assert_eq!(leader_without_request(&mut candidate).await, other(1));

    for place in 1..20 {
        etcd.delete(key(place).as_bytes()).await.unwrap();
    }
    while candidate.leader().await.unwrap() != Some(Leader::Us) {
        candidate.wait().await;
        assert!(candidate.beat().await);
    }

    // A leader has no watch, so it must ask.
    let own = etcd.keys(COORDINATORS.as_bytes()).await.unwrap();
    etcd.delete(&own[0]).await.unwrap();
    assert_eq!(candidate.leader().await.unwrap(), None);
}

#[tokio::test]
async fn a_guard_renews_a_lease_while_the_runtime_and_the_connection_of_its_holder_are_blocked() {
    let cluster = Cluster::start();
    let etcd = EtcdClient::new(&cluster.pds()).unwrap();
    // PD grants more than the holder assumes, so the speed of this machine does not matter.
    let id = etcd.grant_lease(Duration::from_secs(3600)).await.unwrap();
    let ttl = Duration::from_secs(5);
    let lease = Lease::existing(etcd, id, ttl, Instant::now() - ttl);
    assert!(lease.may_have_expired());

    // This blocks the only thread of the runtime.
    let _guard = lease.guard();
    wait_until("the guard renews the lease", || !lease.may_have_expired());
}
