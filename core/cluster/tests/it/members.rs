//! PD's members come and go: one by one until none is left that was there at first, dead ones beside
//! living ones, removed ones that run on, and a leader that only the other members reach.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pitr_cluster::pd::{PdClient, PdError, PdOptions};
use pitr_format::Ts;
use pitr_proto::pdpb::pd_server::PdServer;
use tokio::time::sleep;
use tonic::transport::Server;

use crate::fake::{Mortal, Silent, bind, serve_mortal};
use crate::pd::{Member, Shared, quick};

const REFRESH: Duration = Duration::from_millis(100);

/// Members by index; the safe point of the one that leads is 100 + its index.
#[derive(Default)]
struct Group {
    shared: Arc<Shared>,
    running: BTreeMap<usize, Mortal>,
}

impl Group {
    async fn of(count: usize) -> Group {
        let mut group = Group::default();
        for index in 0..count {
            group.add(index).await;
        }
        group
    }

    async fn add(&mut self, index: usize) {
        let (listener, url) = bind().await;
        self.shared.urls.lock().insert(index, url);
        let shared = self.shared.clone();
        let member = PdServer::new(Member { index, shared });
        let served = serve_mortal(listener, Server::builder().add_service(member)).await;
        self.running.insert(index, served);
    }

    fn url(&self, index: usize) -> String {
        self.shared.urls.lock()[&index].clone()
    }

    fn lead(&self, index: usize) {
        self.shared.leader.store(index, Ordering::SeqCst);
    }

    /// Takes a member out of the list; it runs on and tells what was true until now.
    fn remove(&self, index: usize) {
        let old = self.shared.urls.lock().clone();
        let leader = self.shared.leader.load(Ordering::SeqCst);
        self.shared.cut_off.lock().insert(index, (old, leader));
        self.shared.urls.lock().remove(&index);
    }
}

fn options() -> PdOptions {
    PdOptions {
        refresh: REFRESH,
        ..quick()
    }
}

#[tokio::test]
async fn a_client_outlives_every_member_that_it_was_made_with() {
    let mut group = Group::of(3).await;
    let given = group.url(0);
    let client = PdClient::connect_with(std::slice::from_ref(&given), options()).await;
    let client = client.unwrap();
    for old in 0..3 {
        group.add(old + 3).await;
        group.lead(old + 3);
        sleep(REFRESH * 5).await;
        group.shared.urls.lock().remove(&old);
        group.running.remove(&old);
        sleep(REFRESH * 5).await;
    }
    // Nothing was called meanwhile.
    assert_eq!(client.gc_safe_point().await.unwrap(), Ts::new(105));
    let mut known = client.urls();
    known.sort();
    let mut expected = vec![given, group.url(3), group.url(4), group.url(5)];
    expected.sort();
    assert_eq!(
        known, expected,
        "who left is forgotten, who was given is not"
    );
}

#[tokio::test]
async fn dead_members_do_not_use_up_the_time_that_a_living_one_needs() {
    let group = Group::of(1).await;
    let dead: Vec<_> = (0..5).map(|_| Silent::new()).collect();
    let mut urls: Vec<_> = dead.iter().map(Silent::url).collect();
    urls.push(group.url(0));
    let options = PdOptions {
        connect_deadline: Duration::from_secs(2),
        ..options()
    };
    let client = PdClient::connect_with(&urls, options).await.unwrap();
    assert_eq!(client.gc_safe_point().await.unwrap(), Ts::new(100));
    assert_eq!(client.urls()[0], group.url(0), "the living one comes first");
}

#[tokio::test]
async fn a_removed_member_that_runs_on_and_names_itself_keeps_nobody() {
    let group = Group::of(3).await;
    let client = PdClient::connect_with(&[group.url(0)], options()).await;
    let client = client.unwrap();
    assert_eq!(client.gc_safe_point().await.unwrap(), Ts::new(100));
    group.remove(0);
    group.lead(2);
    assert_eq!(client.gc_safe_point().await.unwrap(), Ts::new(102));
    // One that names a leader that denies it is no help either.
    group.remove(1);
    group.lead(2);
    client.forget_leader();
    assert_eq!(client.gc_safe_point().await.unwrap(), Ts::new(102));
}

#[tokio::test]
async fn a_leader_that_only_the_members_reach_is_reached_through_them() {
    let group = Group::of(1).await;
    // As behind a port forward: the advertised URL means nothing here.
    let given = group.url(0);
    let elsewhere = Silent::new();
    group.shared.urls.lock().insert(7, elsewhere.url());
    group.lead(7);
    let options = PdOptions {
        connect_deadline: Duration::from_secs(3),
        ..options()
    };
    let client = PdClient::connect_with(&[given], options).await.unwrap();
    assert_eq!(client.gc_safe_point().await.unwrap(), Ts::new(100));
    let error = client.leader_channel().await.unwrap_err();
    assert!(matches!(error, PdError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn silence_is_measured_from_the_last_answer_of_any_member() {
    let mut group = Group::of(1).await;
    let client = PdClient::connect_with(&[group.url(0)], options()).await;
    let client = client.unwrap();
    // Without a leader its members still answer.
    group.lead(9);
    sleep(REFRESH * 10).await;
    assert!(
        client.silent_for() < REFRESH * 8,
        "{:?}",
        client.silent_for()
    );
    group.running.clear();
    sleep(REFRESH * 10).await;
    assert!(
        client.silent_for() > REFRESH * 8,
        "{:?}",
        client.silent_for()
    );
}
