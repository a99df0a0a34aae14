//! What waiting in an election costs PD.

use std::future::ready;

use pitr_authority::election::{COORDINATORS, Candidate, Leader};
use pitr_cluster::etcd::EtcdClient;

use crate::system::Cluster;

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
