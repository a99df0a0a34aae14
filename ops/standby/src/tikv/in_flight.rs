//! Records in PD which key ranges have write requests without a response, so that a fence has to split only their regions.
//!
//! A range is recorded before its first request, on the condition that the process has the lease. The record is removed after all
//! requests have succeeded, or with the end of the step: from then on, a late request only repeats a version.
//!
//! The holder of the lease relies on its own copy of the records. Its successor trusts those in PD only if they match their digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_buckets::json;
use pitr_cluster::etcd::{EtcdClient, MAX_TXN_OPERATIONS, op};
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_format::digest::ScanDigest;
use pitr_proto::etcdserverpb::RequestOp;

use super::lease::transact;
use crate::state;

const PREFIX: &str = "/tikv-pitr/v1/standby/writes/";
/// The digest of all records, written with them and with the state. If the state is newer, a version that records nothing has worked
/// on the step.
const DIGEST: &str = "/tikv-pitr/v1/standby/writes/recorded";
/// The record for all keys.
const ALL_KEYS: &str = "/tikv-pitr/v1/standby/writes/all";
/// Beyond this number, all keys are recorded instead, so a step that keeps failing cannot fill PD.
const MAX_RECORDS: usize = 4096;

/// The records of unfinished writes, for the holder of a lease.
pub struct InFlight {
    etcd: Arc<EtcdClient>,
    /// The revision of the lease's key.
    revision: i64,
    records: Mutex<Records>,
    /// Orders the transactions, so that the last digest in PD is the current one.
    storing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Records {
    values: BTreeMap<Bytes, Bytes>,
    /// The keys whose last change PD has not confirmed, each with the number of that change.
    unconfirmed: BTreeMap<Bytes, u64>,
    last_change: u64,
}

/// The key of a record; `None` for the one that all writes share.
pub struct Record(Option<Bytes>);

impl Records {
    fn change(&mut self, key: Bytes, range: Option<&EncodedRange>) {
        self.last_change += 1;
        self.unconfirmed.insert(key.clone(), self.last_change);
        match range {
            Some(range) => self.values.insert(key, encode(range)),
            None => self.values.remove(&key),
        };
    }

    fn digest(&self) -> String {
        let mut digest = ScanDigest::new();
        for (key, value) in &self.values {
            digest.add(key, value);
        }
        digest.to_string()
    }

    /// Returns the operations that bring PD up to date, and the number of the last change among them.
    fn operations(&self) -> (Vec<RequestOp>, u64) {
        let mut operations = Vec::new();
        for key in self.unconfirmed.keys() {
            operations.push(match self.values.get(key) {
                Some(value) => op::put(key.clone(), value.clone()),
                None => op::delete(key.clone()),
            });
        }
        operations.push(op::put(DIGEST, self.digest()));
        (operations, self.last_change)
    }
}

impl InFlight {
    /// `revision` is that of the lease's key.
    pub fn new(etcd: Arc<EtcdClient>, revision: i64) -> Self {
        InFlight {
            etcd,
            revision,
            records: Mutex::default(),
            storing: tokio::sync::Mutex::default(),
        }
    }

    /// Records a range before it is written.
    pub async fn add(&self, range: &EncodedRange) -> Result<Record, Failure> {
        let Some(key) = self.insert(range) else {
            self.add_all_keys().await?;
            return Ok(Record(None));
        };
        self.store_record(&key).await?;
        Ok(Record(Some(key)))
    }

    /// Returns `None` if there are too many records.
    fn insert(&self, range: &EncodedRange) -> Option<Bytes> {
        let mut records = self.records.lock();
        if records.values.len() >= MAX_RECORDS {
            return None;
        }

        // No key is used twice, because a repeated transaction may arrive late.
        let key = Bytes::from(format!("{PREFIX}{}-{}", self.revision, records.last_change));
        records.change(key.clone(), Some(range));
        Some(key)
    }

    /// Releases a record whose requests have all succeeded. It is deleted with the next transaction.
    pub fn complete(&self, record: Record) {
        if let Some(key) = record.0 {
            self.records.lock().change(key, None);
        }
    }

    /// Records all keys, until the step ends.
    pub async fn add_all_keys(&self) -> Result<(), Failure> {
        let key = Bytes::from(ALL_KEYS);
        self.records
            .lock()
            .change(key.clone(), Some(&EncodedRange::ALL));
        self.store_record(&key).await
    }

    /// Adopts the records of the open step. Records all keys if one is lost or damaged, or if an earlier holder has recorded nothing.
    pub async fn take_over_step(&self) -> Result<(), Failure> {
        let state = self.etcd.get(state::KEY.as_bytes()).await?;
        let (found, _) = self.etcd.get_prefix(PREFIX.as_bytes()).await?;

        let mut adopted = Records::default();
        let mut digest = None;
        for record in found {
            if record.key == DIGEST.as_bytes() {
                digest = Some(record);
            } else {
                adopted.values.insert(record.key, record.value);
            }
        }
        let is_complete = digest.zip(state).is_some_and(|(digest, state)| {
            digest.mod_revision >= state.mod_revision && digest.value == adopted.digest().as_bytes()
        });

        *self.records.lock() = adopted;
        if is_complete {
            return Ok(());
        }
        self.add_all_keys().await
    }

    /// Runs the operations that write the state. Without an open step, the records are deleted with them.
    pub async fn store_state(
        &self,
        mut operations: Vec<RequestOp>,
        has_open_step: bool,
    ) -> Result<(), Failure> {
        let _turn = self.storing.lock().await;
        if has_open_step {
            return self.store_changes(operations).await;
        }

        operations.push(op::delete_prefix(PREFIX));
        transact(&self.etcd, self.revision, operations).await?;

        let mut records = self.records.lock();
        records.values.clear();
        records.unconfirmed.clear();
        Ok(())
    }

    /// Returns the keys and the ranges of all records.
    pub fn unfinished(&self) -> (Vec<Bytes>, Vec<EncodedRange>) {
        let records = self.records.lock();
        let values = records.values.iter();
        values
            .map(|(key, value)| (key.clone(), decode(value)))
            .unzip()
    }

    /// Removes records whose ranges were fenced.
    pub async fn remove(&self, keys: &[Bytes]) -> Result<(), Failure> {
        for key in keys {
            self.records.lock().change(key.clone(), None);
        }
        match keys.last() {
            Some(last) => self.store_record(last).await,
            None => Ok(()),
        }
    }

    /// Returns once PD has the last change of a record. Those who wait for their turn share the next transaction.
    async fn store_record(&self, key: &Bytes) -> Result<(), Failure> {
        let _turn = self.storing.lock().await;
        let is_confirmed = !self.records.lock().unconfirmed.contains_key(key);
        if is_confirmed {
            return Ok(());
        }
        self.store_changes(Vec::new()).await
    }

    /// Stores all changes, and runs `others` in the same transaction as the digest. The caller must have the turn.
    async fn store_changes(&self, others: Vec<RequestOp>) -> Result<(), Failure> {
        let (mut operations, last_change) = self.records.lock().operations();
        operations.extend(others);
        for chunk in operations.rchunks(MAX_TXN_OPERATIONS).rev() {
            transact(&self.etcd, self.revision, chunk.to_vec()).await?;
        }

        let mut records = self.records.lock();
        records
            .unconfirmed
            .retain(|_, change| *change > last_change);
        Ok(())
    }
}

fn encode(range: &EncodedRange) -> Bytes {
    json::encode(&(&range.start[..], &range.end[..])).into()
}

/// A damaged record stands for all keys.
fn decode(value: &[u8]) -> EncodedRange {
    match serde_json::from_slice::<(Vec<u8>, Vec<u8>)>(value) {
        Ok((start, end)) => EncodedRange::new(start, end),
        Err(_) => EncodedRange::ALL,
    }
}
