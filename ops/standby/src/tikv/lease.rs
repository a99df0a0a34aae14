//! A leased key in the standby's PD. The state changes only on the condition that this key is unchanged.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use pitr_authority::process::{ProcessName, host_name};
use pitr_buckets::json;
use pitr_catalog::Timeline;
use pitr_cluster::etcd::{self, EtcdClient, LeasedKey, compare, op};
use pitr_cluster::kv::{KvClient, KvError, LockMode, resolve_locks};
use pitr_cluster::stores::StoreChannels;
use pitr_cluster::tasks::imports;
use pitr_failure::{Code, Failure};
use pitr_format::key_version::KeyVersion;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::etcdserverpb::RequestOp;
use pitr_restore::juicefs_counters::separate_from_originals;
use pitr_restore::last::LastRestore;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::in_flight::InFlight;
use super::load::{self, RegisteredImport};
use crate::cluster::{Import, LateRequests, Lease, LoadOptions, Loaded};
use crate::state;

const KEY: &str = "/tikv-pitr/v1/standby/follower";
/// How long the key of a process that died on another machine stays.
const TTL: Duration = Duration::from_secs(10);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// For how long after a confirmation of the seat a process may begin requests to the stores.
const WRITE_WINDOW: Duration = Duration::from_secs(5);

/// The value of the key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub host: String,
    process: Option<ProcessName>,
    /// A command that a user waits for, as opposed to a follower.
    is_command: bool,
}

impl Holder {
    /// Reads the holder, and the revision of its key.
    pub async fn read(cluster: &Cluster) -> Result<Option<(Holder, i64)>, Failure> {
        let found = cluster.etcd.get(KEY.as_bytes()).await?;
        let unknown = || Holder {
            host: "unknown".to_owned(),
            process: None,
            is_command: true,
        };
        Ok(found.map(|found| {
            (
                serde_json::from_slice(&found.value).unwrap_or_else(|_| unknown()),
                found.mod_revision,
            )
        }))
    }

    pub fn is_dead(&self) -> bool {
        self.process.as_ref().is_some_and(ProcessName::is_dead)
    }
}

pub(super) struct PdLease {
    cluster: Cluster,
    client: KvClient,
    key: LeasedKey,
    in_flight: Arc<InFlight>,
    taken: Instant,
    /// When the last successful confirmation was sent.
    confirmed: Mutex<Option<Instant>>,
}

impl PdLease {
    pub async fn take(
        cluster: &Cluster,
        is_command: bool,
    ) -> Result<Option<Box<dyn Lease>>, Failure> {
        let previous = Holder::read(cluster).await?;
        let running = previous.as_ref().filter(|(holder, _)| !holder.is_dead());
        if running.is_some_and(|(holder, _)| holder.is_command || !is_command) {
            return Ok(None);
        }
        let lease = etcd::Lease::grant(cluster.etcd.clone(), TTL).await?;
        let own = Holder {
            host: host_name(),
            process: ProcessName::own(),
            is_command,
        };
        let unchanged =
            compare::unchanged(KEY, previous.as_ref().map_or(0, |(_, revision)| *revision));
        let value = json::encode(&own);
        let taking = LeasedKey::put_if(lease.clone(), KEY.to_owned(), value, vec![unchanged]);
        let Some(key) = taking.await? else {
            lease.end(RENEW_INTERVAL).await;
            return Ok(None);
        };
        Ok(Some(Box::new(PdLease {
            cluster: cluster.clone(),
            client: cluster.kv(),
            in_flight: Arc::new(InFlight::new(cluster.etcd.clone(), key.revision())),
            key,
            taken: Instant::now(),
            confirmed: Mutex::default(),
        })))
    }

    async fn transact(&self, operations: Vec<RequestOp>) -> Result<(), Failure> {
        transact(&self.cluster.etcd, self.key.revision(), operations).await
    }

    /// Notes that a transaction which was sent at this time has succeeded.
    fn note_confirmation(&self, sent: Instant) {
        let mut confirmed = self.confirmed.lock();
        *confirmed = confirmed.max(Some(sent));
    }

    /// Whether a request to a store may begin now.
    fn may_write(&self) -> bool {
        self.confirmed
            .lock()
            .is_some_and(|sent| sent.elapsed() < WRITE_WINDOW)
    }
}

#[async_trait]
impl Lease for PdLease {
    async fn renew(&self) -> Failure {
        let mut lease = self.key.lease.clone();
        loop {
            sleep(RENEW_INTERVAL).await;
            let check = async {
                Ok::<_, Failure>(
                    lease.renew().await?
                        && !self
                            .confirm()
                            .await
                            .is_err_and(|failure| failure.code == Code::StandbyBusy),
                )
            };
            if matches!(tokio::time::timeout(TTL / 2, check).await, Ok(Ok(false)))
                || lease.may_have_expired()
            {
                return lost();
            }
        }
    }

    async fn release(&self) {
        self.key.lease.end(RENEW_INTERVAL).await;
    }

    async fn confirm(&self) -> Result<(), Failure> {
        let sent = Instant::now();
        self.transact(Vec::new()).await?;
        self.note_confirmation(sent);
        Ok(())
    }

    async fn store(
        &self,
        state: Vec<u8>,
        is_reserved: bool,
        has_open_step: bool,
    ) -> Result<(), Failure> {
        let import = imports::key_of(imports::STANDBY_NAME);
        let reservation = if is_reserved {
            op::put(import, "")
        } else {
            op::delete(import)
        };
        let operations = vec![op::put(state::KEY, state), reservation];
        self.in_flight.store_state(operations, has_open_step).await
    }

    async fn take_over(&self, has_open_step: bool) -> Result<(), Failure> {
        if has_open_step {
            self.in_flight.take_over_step().await?;
        }

        let (found, _) = self
            .cluster
            .etcd
            .get_prefix(imports::key_of(imports::OWN_NAME).as_bytes())
            .await?;
        for key in found.iter().filter(|key| key.lease != 0) {
            self.cluster.etcd.end_lease(key.lease).await?;
        }
        Ok(())
    }

    async fn fence(&self, requests: LateRequests) -> Result<(), Failure> {
        // Until then, the previous holder may begin requests with new epochs.
        sleep_until(self.taken + WRITE_WINDOW).await;

        let (records, mut ranges) = self.in_flight.unfinished();
        if requests == LateRequests::All {
            ranges.push(EncodedRange::ALL);
        }
        self.client.fence_ranges(ranges).await?;
        self.in_flight.remove(&records).await
    }

    fn load<'a>(
        &'a self,
        timeline: &'a Timeline,
        to: Ts,
        temp_dir: &'a Path,
        options: &'a LoadOptions,
    ) -> LocalBoxFuture<'a, Result<Option<Loaded>, Failure>> {
        Box::pin(async move {
            self.in_flight.add_all_keys().await?;
            load::restore(&self.cluster, timeline, to, temp_dir, options).await
        })
    }

    async fn end_restore(&self) -> Result<(), Failure> {
        LastRestore::mark_ended(&self.cluster).await
    }

    async fn write(&self, versions: &[KeyVersion]) -> Result<(), Failure> {
        let may_write = || self.may_write();
        let mut rest = versions;
        while let Some(batch) = self.client.next_batch(rest).await? {
            let sent = Instant::now();
            let record = self.in_flight.add(&batch.range).await?;
            self.note_confirmation(sent);

            match self.client.put_batch(&batch, &may_write).await {
                Err(error @ KvError::TooLarge { .. }) => {
                    return Err(Failure::from_error(Code::ClusterRefused, &error));
                }
                written => written?,
            }
            self.in_flight.complete(record);
            rest = batch.rest;
        }
        Ok(())
    }

    async fn read(&self, keys: &[Bytes], at: Ts) -> Result<HashMap<Bytes, Bytes>, Failure> {
        Ok(self.client.committed_values(keys, at).await?)
    }

    async fn import(&self, archive: String, until: Ts) -> Result<Box<dyn Import>, Failure> {
        Ok(Box::new(
            RegisteredImport::enter(&self.cluster, self.in_flight.clone(), archive, until).await?,
        ))
    }

    async fn resolve_locks(&self) -> Result<(), Failure> {
        let (stores, now) = (
            StoreChannels::new(self.cluster.pd.clone()),
            self.cluster.now().await?,
        );
        self.confirm().await?;
        // The next check finds the locks of a client that is still running.
        resolve_locks(&stores, EncodedRange::ALL, now, LockMode::GcRollback).await?;
        Ok(())
    }

    async fn collect_garbage(&self, safe_point: Ts) -> Result<(), Failure> {
        self.confirm().await?;
        let pd = &self.cluster.pd;
        pd.raise_gc_safe_point(pd.raise_txn_safe_point(safe_point).await?)
            .await?;
        Ok(())
    }

    async fn raise_counters(&self, volumes: &BTreeSet<String>) -> Result<(), Failure> {
        self.confirm().await?;
        separate_from_originals(&self.cluster, volumes, self.cluster.now().await?).await
    }
}

/// Runs the operations if the key of the lease still has this revision.
pub(super) async fn transact(
    etcd: &EtcdClient,
    revision: i64,
    operations: Vec<RequestOp>,
) -> Result<(), Failure> {
    let is_held = compare::unchanged(KEY, revision);
    let outcome = etcd.txn(vec![is_held], operations).await?;
    outcome.succeeded.then_some(()).ok_or_else(lost)
}

fn lost() -> Failure {
    Failure::new(
        Code::StandbyBusy,
        "this process has lost its lease on the standby",
    )
}
