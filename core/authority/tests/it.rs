//! PD's disks are set back while a process runs: what it read or collected before must not be written any more.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use pitr_authority::StoreAuthority;
use pitr_authority::election::{COORDINATORS, Candidate};
use pitr_playground::etcd::memory::MemoryEtcd;

#[tokio::test]
async fn a_coordinator_that_outlived_a_step_back_of_pd_raises_no_checkpoint() {
    let etcd = Arc::new(MemoryEtcd::default());
    let stood = Candidate::stand(etcd.client(), COORDINATORS, "a").await;
    let authority = stood.unwrap().authority().await.unwrap();
    let copy = etcd.copy();
    assert!(authority.permit("t", 1).await.is_ok());
    assert!(!authority.is_set_back().await);
    // The copy has the leader's key, so the election alone shows nothing.
    etcd.set_back(&copy);
    assert!(authority.permit("t", 1).await.is_err());
    assert!(authority.is_set_back().await);
}

#[tokio::test]
async fn a_store_that_was_just_taken_notices_a_step_back_of_pd() {
    let etcd = Arc::new(MemoryEtcd::default());
    let registered = etcd.client().put("task", "").await.unwrap();
    let copy = etcd.copy();
    let taken = StoreAuthority::take(&etcd.client(), 1, "a".into()).await;
    let Ok(store) = taken.unwrap() else {
        unreachable!("nobody else serves the store");
    };
    etcd.set_back(&copy);
    store.renew_mark().await.unwrap();
    assert!(store.is_set_back_since(registered).await);
}
