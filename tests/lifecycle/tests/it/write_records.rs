//! Which keys a standby fences, after each kind of harm to the records of its unfinished writes.

use std::sync::Arc;

use bytes::Bytes;
use pitr_cluster::etcd::op;
use pitr_format::EncodedRange;
use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_standby::{InFlight, state};

const PREFIX: &str = "/tikv-pitr/v1/standby/writes/";

fn range(name: &str) -> EncodedRange {
    EncodedRange::new(format!("{name}0"), format!("{name}9"))
}

async fn store_state(holder: &InFlight, has_open_step: bool) {
    let operations = vec![op::put(state::KEY, "")];
    holder.store_state(operations, has_open_step).await.unwrap();
}

/// A step whose write to `a` has succeeded, and whose writes to `b` and `c` have no response.
async fn open_step() -> (Arc<MemoryEtcd>, InFlight) {
    let etcd = Arc::new(MemoryEtcd::default());
    let holder = InFlight::new(etcd.client(), 0);
    store_state(&holder, true).await;

    let finished = holder.add(&range("a")).await.unwrap();
    holder.add(&range("b")).await.unwrap();
    holder.complete(finished);
    holder.add(&range("c")).await.unwrap();
    (etcd, holder)
}

async fn successor(etcd: &Arc<MemoryEtcd>) -> InFlight {
    let successor = InFlight::new(etcd.client(), 0);
    successor.take_over_step().await.unwrap();
    successor
}

fn fenced(holder: &InFlight) -> Vec<EncodedRange> {
    holder.unfinished().1
}

/// Lost, cut at each length, and with one bit changed in each byte.
fn harmed_values(value: &Bytes) -> Vec<Option<Bytes>> {
    let mut harmed = vec![None];
    for position in 0..value.len() {
        let mut changed = value.to_vec();
        changed[position] ^= 1;
        harmed.extend([Some(value.slice(..position)), Some(changed.into())]);
    }
    harmed
}

#[tokio::test]
async fn intact_records_limit_the_fence_to_the_unfinished_writes() {
    let (etcd, holder) = open_step().await;
    assert_eq!(fenced(&holder), [range("b"), range("c")]);

    let second = successor(&etcd).await;
    store_state(&second, true).await;
    assert_eq!(fenced(&successor(&etcd).await), [range("b"), range("c")]);

    second.remove(&second.unfinished().0).await.unwrap();
    assert!(fenced(&successor(&etcd).await).is_empty());

    store_state(&second, false).await;
    let left = etcd.client().keys(PREFIX.as_bytes()).await.unwrap();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn every_harm_to_a_record_widens_the_fence_to_all_keys() {
    let (intact, _) = open_step().await;
    let (records, _) = intact.client().get_prefix(PREFIX.as_bytes()).await.unwrap();
    assert_eq!(records.len(), 3, "two ranges and their digest");

    for record in records {
        for value in harmed_values(&record.value) {
            let etcd = Arc::new(intact.copy());
            let harm = match value.clone() {
                Some(value) => op::put(record.key.clone(), value),
                None => op::delete(record.key.clone()),
            };
            etcd.client().txn(Vec::new(), vec![harm]).await.unwrap();

            // The first successor ends before its fence.
            for _ in 0..2 {
                let ranges = fenced(&successor(&etcd).await);
                let key = &record.key;
                assert!(ranges.contains(&EncodedRange::ALL), "{key:?}: {value:?}");
            }
        }
    }
}

#[tokio::test]
async fn the_loss_of_all_records_is_not_hidden_by_later_writes() {
    let (etcd, holder) = open_step().await;
    let loss = vec![op::delete_prefix(PREFIX)];
    etcd.client().txn(Vec::new(), loss).await.unwrap();

    store_state(&holder, true).await;
    holder.add(&range("d")).await.unwrap();

    assert_eq!(fenced(&holder), [range("b"), range("c"), range("d")]);
    assert!(fenced(&successor(&etcd).await).contains(&EncodedRange::ALL));
}

#[tokio::test]
async fn a_state_that_a_released_version_has_stored_widens_the_fence() {
    let (etcd, _) = open_step().await;
    etcd.client().put(state::KEY, "").await.unwrap();
    assert!(fenced(&successor(&etcd).await).contains(&EncodedRange::ALL));
}

#[tokio::test]
async fn more_changes_than_fit_into_a_transaction_leave_the_records_intact() {
    let (etcd, holder) = open_step().await;
    let mut records = Vec::new();
    for _ in 0..300 {
        records.push(holder.add(&range("d")).await.unwrap());
    }
    for record in records {
        holder.complete(record);
    }

    store_state(&holder, true).await;
    assert_eq!(fenced(&successor(&etcd).await), [range("b"), range("c")]);
}
