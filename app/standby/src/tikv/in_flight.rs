//! Records in PD which key ranges have write requests without a response, so that a fence has to split only their regions.
//!
//! A range is recorded before its first request, on the condition that the process has the lease. The record is removed after all
//! requests have succeeded, or with the end of the step: from then on, a late request only repeats a version.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_cluster::etcd::{EtcdClient, op};
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_foundation::json;
use pitr_proto::etcdserverpb::RequestOp;

use super::lease::transact;
use crate::state;

const PREFIX: &str = "/tikv-pitr/v1/standby/writes/";
/// Written together with the state. If their revisions differ, a version that records nothing has worked on the step.
const MARKER: &str = "/tikv-pitr/v1/standby/writes/recorded";
/// The record for all keys.
const ALL_KEYS: &str = "/tikv-pitr/v1/standby/writes/all";
/// Beyond this number, all keys are recorded instead, so a step that keeps failing cannot fill PD.
const MAX_RECORDS: usize = 4096;
/// etcd allows 128 operations in a transaction.
const MAX_DELETIONS: usize = 64;

/// The records, for the holder of a lease.
pub(super) struct InFlight {
    etcd: Arc<EtcdClient>,
    /// The revision of the lease's key.
    revision: i64,
    own: Mutex<OwnRecords>,
}

#[derive(Default)]
struct OwnRecords {
    /// No key is used twice, because a repeated transaction may arrive late.
    last_number: u64,
    open: usize,
    /// Keys that are deleted together with the next record.
    completed: Vec<String>,
}

/// The key of a record; `None` for the one that all writes share.
pub(super) struct Record(Option<String>);

impl InFlight {
    pub fn new(etcd: Arc<EtcdClient>, revision: i64) -> Self {
        InFlight {
            etcd,
            revision,
            own: Mutex::default(),
        }
    }

    /// Records a range before it is written.
    pub async fn add(&self, range: &EncodedRange) -> Result<Record, Failure> {
        let (record, operations) = self.prepare(range);
        transact(&self.etcd, self.revision, operations).await?;
        Ok(record)
    }

    fn prepare(&self, range: &EncodedRange) -> (Record, Vec<RequestOp>) {
        let mut own = self.own.lock();
        let count = own.completed.len().min(MAX_DELETIONS);
        let mut operations: Vec<_> = own.completed.drain(..count).map(op::delete).collect();
        if own.open >= MAX_RECORDS {
            operations.push(put(ALL_KEYS, &EncodedRange::ALL));
            return (Record(None), operations);
        }

        own.open += 1;
        own.last_number += 1;
        let key = format!("{PREFIX}{}-{}", self.revision, own.last_number);
        operations.push(put(&key, range));
        (Record(Some(key)), operations)
    }

    /// Releases a record whose requests have all succeeded.
    pub fn complete(&self, record: Record) {
        if let Some(key) = record.0 {
            let mut own = self.own.lock();
            own.open = own.open.saturating_sub(1);
            own.completed.push(key);
        }
    }

    /// Records all keys, until the step ends.
    pub async fn add_all_keys(&self) -> Result<(), Failure> {
        let operations = vec![put(ALL_KEYS, &EncodedRange::ALL)];
        transact(&self.etcd, self.revision, operations).await
    }

    /// Records all keys unless the earlier holders have recorded their writes to the open step.
    pub async fn take_over_step(&self) -> Result<(), Failure> {
        let state = self.etcd.get(state::KEY.as_bytes()).await?;
        let marker = self.etcd.get(MARKER.as_bytes()).await?;
        if marker.map(|found| found.mod_revision) == state.map(|found| found.mod_revision) {
            return Ok(());
        }
        self.add_all_keys().await
    }

    /// Returns the operation that has to accompany each write of the state.
    pub fn with_state(&self, has_open_step: bool) -> RequestOp {
        if has_open_step {
            return op::put(MARKER, "");
        }

        let mut own = self.own.lock();
        own.open = 0;
        own.completed.clear();
        op::delete_prefix(PREFIX)
    }

    /// Returns the keys and the ranges of all records. A damaged one stands for all keys.
    pub async fn read(&self) -> Result<(Vec<Bytes>, Vec<EncodedRange>), Failure> {
        let (found, _) = self.etcd.get_prefix(PREFIX.as_bytes()).await?;
        let decode = |value: &[u8]| match serde_json::from_slice::<(Vec<u8>, Vec<u8>)>(value) {
            Ok((start, end)) => EncodedRange::new(start, end),
            Err(_) => EncodedRange::ALL,
        };

        Ok(found
            .into_iter()
            .filter(|record| record.key != MARKER.as_bytes())
            .map(|record| (record.key, decode(&record.value)))
            .unzip())
    }

    /// Removes records whose ranges were fenced.
    pub async fn remove(&self, keys: &[Bytes]) -> Result<(), Failure> {
        for keys in keys.chunks(MAX_DELETIONS) {
            let operations: Vec<_> = keys.iter().cloned().map(op::delete).collect();
            transact(&self.etcd, self.revision, operations).await?;
        }
        Ok(())
    }
}

fn put(key: &str, range: &EncodedRange) -> RequestOp {
    let bounds = (&range.start[..], &range.end[..]);
    op::put(key.to_owned(), json::encode(&bounds))
}
