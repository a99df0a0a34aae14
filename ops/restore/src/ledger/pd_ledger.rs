//! The ledger of a restore that others may resume and help with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_authority::process::ProcessName;
use pitr_buckets::json;
use pitr_catalog::volumes_read::VolumesRead;
use pitr_cluster::etcd::{compare, op};
use pitr_failure::restore::target_error;
use pitr_failure::{Code, Failure};
use pitr_format::EncodedRange;
use pitr_proto::etcdserverpb::Compare;
use pitr_reader::CheckedState;
use pitr_restore_worker::restore::{Ledger, Partition, RestoredPartition, Versions};
use pitr_restore_worker::target::TargetError;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use uuid::Uuid;

use super::backlog::Backlog;
use super::done::Done;
use super::{PLAN, PREFIX, Plan, UNPROVEN, VERSION};
use crate::checks;
use crate::identity::Identity;
use crate::proof::Method;
use crate::proven_ledger::KeepsProofs;
use crate::workers::connection::Connection;
use crate::workers::protocol::{FromWorker, Start};

/// Bounds in one key; a key may have 1.5 MiB.
const BOUNDS_PER_KEY: usize = 4000;
/// How often others are looked at that work on the last partitions.
const HELPERS_CHECKED_EVERY: Duration = Duration::from_millis(500);

/// Where a partition begins.
#[derive(Serialize, Deserialize)]
struct Bound {
    /// Hex.
    start: String,
    bytes: u64,
}

/// See [`super`].
pub(crate) struct PdLedger<'a> {
    cluster: &'a Cluster,
    identity: Identity,
    /// The records of the log that the restore reads. The partitions must add up to them.
    planned_records: u64,
    /// What has to be empty when the restore begins.
    ranges: Vec<EncodedRange>,
    /// Ends with this process.
    lease: i64,
    backlog: Backlog,
    method: Method,
    state: Mutex<State>,
    volumes_read: &'a VolumesRead,
    /// `None` in a command.
    worker: Option<WorkerRole<'a>>,
}

/// A worker takes and records partitions as a command does. It reports each step, and neither begins nor finishes the restore.
pub(crate) struct WorkerRole<'a> {
    pub command: &'a Connection,
    pub start: &'a Start,
    /// Holds while the command is registered. A worker that has lost it must not write into the ledger of a later restore.
    pub fence: Vec<Compare>,
}

#[derive(Default)]
struct State {
    partitions: usize,
    /// Partitions that this process has written, and that are not proven.
    unproven: BTreeSet<usize>,
    /// The JuiceFS volumes of each partition that was read back.
    volumes: BTreeMap<usize, BTreeSet<String>>,
    /// Whether others began the restore, or this command when it ran before.
    has_joined: bool,
    /// Partitions that were done before this process began, and that it has verified again.
    verified_again: BTreeSet<usize>,
    /// The weakest method that has confirmed one of the others.
    weakest_method: Option<Method>,
}

impl<'a> PdLedger<'a> {
    pub fn new(
        cluster: &'a Cluster,
        plan: &'a CheckedState,
        versions: Versions,
        method: Method,
        lease: i64,
    ) -> Self {
        let (write, default) = (&plan.slices.write, &plan.slices.default);
        PdLedger {
            cluster,
            identity: Identity::of(plan, versions),
            planned_records: write.records.saturating_add(default.records),
            ranges: plan.target_ranges(),
            lease,
            backlog: Backlog::new(cluster.etcd.clone(), lease),
            method,
            state: Mutex::default(),
            volumes_read: plan.volumes(),
            worker: None,
        }
    }

    pub fn for_worker(mut self, role: WorkerRole<'a>) -> Self {
        self.worker = Some(role);
        self
    }

    async fn report(&self, message: FromWorker) {
        if let Some(worker) = &self.worker {
            worker.command.send(message).await;
        }
    }

    /// Adds the fence of a worker to a condition.
    fn conditions(&self, condition: Compare) -> Vec<Compare> {
        let fence = self.worker.iter().flat_map(|worker| worker.fence.clone());
        fence.chain([condition]).collect()
    }

    /// Whether this process did not do everything.
    pub fn is_shared(&self) -> bool {
        self.backlog.is_shared() || self.state.lock().has_joined
    }

    /// The weakest method by which a process has verified a partition, once the restore is done.
    pub fn verified_by(&self) -> Method {
        let weakest = self.state.lock().weakest_method;
        weakest
            .unwrap_or(Method::ReadBack)
            .max(self.method_of_ledger())
    }

    /// The method for the partitions that the engine has not confirmed.
    fn method_of_ledger(&self) -> Method {
        match self.method {
            Method::ReadBack | Method::Changes => Method::ReadBack,
            Method::Checksum => Method::Checksum,
        }
    }

    /// The JuiceFS volumes that all processes found, once the restore is done.
    pub fn volumes(&self) -> BTreeSet<String> {
        let state = self.state.lock();
        state.volumes.values().flatten().cloned().collect()
    }

    /// Whether [`PdLedger::volumes`] covers every partition.
    pub fn knows_all_volumes(&self) -> bool {
        let state = self.state.lock();
        state.partitions > 0 && state.volumes.len() == state.partitions
    }

    /// Whether this process is the one that finishes the restore, when all partitions are done.
    pub async fn finishes(&self) -> Result<bool, Failure> {
        let key = format!("{PREFIX}finishing");
        let own = op::put_leased(key.clone(), json::encode(&ProcessName::own()), self.lease);
        let plan = Plan::read_unfinished(self.cluster).await?;
        let absent = vec![compare::absent(key)];
        Ok(plan.is_some() && self.cluster.etcd.txn(absent, vec![own]).await?.succeeded)
    }

    async fn agree(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, Failure> {
        loop {
            let revision = self.plan_revision().await?;
            let unfinished = Plan::read_unfinished(self.cluster).await?;
            if let Some(plan) = unfinished
                .as_ref()
                .filter(|plan| plan.is_of(&self.identity))
            {
                self.state.lock().has_joined = true;
                self.set_partitions(plan.partitions);
                return read_bounds(self.cluster, plan).await;
            }
            if self.worker.is_some() {
                return Err(super::progress::none());
            }
            let is_empty = checks::empty(self.cluster, &self.ranges).await;
            // Others may have begun the same restore meanwhile, and written already.
            if let Some(begun) = Plan::read_unfinished(self.cluster).await? {
                if begun.is_of(&self.identity) {
                    continue;
                }
                begun.refuse_other(self.cluster, &self.identity).await?;
            }
            is_empty?;
            // Of another restore there is nothing: it ended before its first write.
            if self.write_plan(&proposed, revision).await? {
                return Ok(proposed);
            }
        }
    }

    fn set_partitions(&self, partitions: usize) {
        self.state.lock().partitions = partitions;
        self.backlog.begin(partitions);
    }

    /// When the plan was written last; 0 if there is none.
    async fn plan_revision(&self) -> Result<i64, Failure> {
        let stored = self.cluster.etcd.get(PLAN.as_bytes()).await?;
        Ok(stored.map_or(0, |kv| kv.mod_revision))
    }

    /// Writes the plan if nobody has written one since `revision`.
    async fn write_plan(&self, partitions: &[Partition], revision: i64) -> Result<bool, Failure> {
        let bounds = Uuid::new_v4().to_string();
        for (number, chunk) in partitions.chunks(BOUNDS_PER_KEY).enumerate() {
            let chunk = chunk.iter().map(|partition| Bound {
                start: hex::encode(&partition.start),
                bytes: partition.bytes,
            });
            let chunk: Vec<_> = chunk.collect();
            let key = format!("{PREFIX}bounds/{bounds}/{number:04}");
            self.cluster.etcd.put(key, json::encode(&chunk)).await?;
        }
        let plan = Plan {
            version: VERSION,
            identity: self.identity.clone(),
            began_ts: self.cluster.now().await?.get(),
            bounds: bounds.clone(),
            partitions: partitions.len(),
            bytes: partitions.iter().map(|partition| partition.bytes).sum(),
            is_complete: false,
            completion: None,
        };
        let folders = ["done/", "taken/", UNPROVEN, "finishing"]
            .into_iter()
            .map(|folder| op::delete_prefix(format!("{PREFIX}{folder}")));
        let write = op::put(PLAN, json::encode(&plan));
        let same = vec![compare::unchanged(PLAN, revision)];
        let operations = folders.chain([write]).collect();
        let is_written = self.cluster.etcd.txn(same, operations).await?.succeeded
            || Plan::read(self.cluster).await?.as_ref() == Some(&plan);
        if is_written {
            self.set_partitions(partitions.len());
        } else {
            let unused = op::delete_prefix(format!("{PREFIX}bounds/{bounds}/"));
            self.cluster.etcd.txn(Vec::new(), vec![unused]).await?;
        }
        Ok(is_written)
    }

    async fn next(&self, most: usize) -> Result<Vec<usize>, Failure> {
        if let Some(worker) = &self.worker {
            worker.command.wait_to_take().await;
        }
        let limit = self.worker.as_ref().map(|worker| worker.start.max_taken);
        let most = limit.map_or(most, |limit| limit.min(most));
        let mut is_waiting = false;
        loop {
            self.confirm().await?;
            let (taken, remaining) = self.backlog.take(|_| most).await?;
            if !taken.is_empty() || !is_waiting {
                self.report(FromWorker::Took(taken.clone())).await;
            }
            if !taken.is_empty() || remaining == 0 {
                return Ok(taken);
            }
            is_waiting = true;
            sleep(HELPERS_CHECKED_EVERY).await;
        }
    }

    /// Fails if somebody has aborted the restore.
    async fn confirm(&self) -> Result<(), Failure> {
        match Plan::read(self.cluster).await? {
            Some(plan) if plan.is_of(&self.identity) => Ok(()),
            _ => Err(Failure::new(
                Code::RestoreAborted,
                "the restore was aborted",
            )),
        }
    }

    async fn note(&self, partition: &RestoredPartition) -> Result<(), Failure> {
        let number = partition.partition;
        // Whoever resumes the restore looks for what is done only.
        let is_unproven = self.state.lock().unproven.contains(&number);
        if is_unproven && self.worker.is_some() {
            let what = "the target differs from the restored data, or cannot be read";
            return Err(Failure::new(Code::TargetDiffers, what));
        }
        let key = if is_unproven {
            format!("{PREFIX}{UNPROVEN}{number:06}")
        } else {
            self.backlog.done_key(number)
        };
        let volumes = self.state.lock().volumes.get(&number).cloned();
        let mut done = Done::of(partition, volumes);
        done.planned_records = Some(self.planned_records);
        done.verified_by = if partition.is_confirmed {
            Method::Changes
        } else {
            self.method_of_ledger()
        };
        let operations = vec![
            op::put(key, json::encode(&done)),
            op::delete(self.backlog.taken_key(number)),
        ];
        let conditions = self.conditions(compare::exists(PLAN));
        let outcome = self.cluster.etcd.txn(conditions, operations).await?;
        self.confirm().await?;
        if !outcome.succeeded {
            let what = "the command is no longer registered for the restore";
            return Err(Failure::new(Code::ImportRunning, what));
        }
        if !is_unproven {
            self.backlog.finish(number);
        }
        let proven = FromWorker::Proven {
            partition: number,
            done: Box::new(done),
            has_r_keys: self.volumes_read.has_r_keys(),
        };
        self.report(proven).await;
        Ok(())
    }

    /// The partitions with a key below `folder`.
    async fn read(&self, folder: &str) -> Result<Vec<(RestoredPartition, Done)>, Failure> {
        let prefix = format!("{PREFIX}{folder}");
        let (found, _) = self.cluster.etcd.get_prefix(prefix.as_bytes()).await?;
        let parsed = found.iter().map(|kv| {
            let name = std::str::from_utf8(&kv.key).ok()?;
            let done = serde_json::from_slice::<Done>(&kv.value).ok()?;
            Some((
                done.partition(name.strip_prefix(&prefix)?.parse().ok()?)?,
                done,
            ))
        });
        let parsed: Option<_> = parsed.collect();
        parsed.ok_or_else(|| damaged(&prefix))
    }

    /// The partitions that are done. Those that were read before the log was compacted or repaired are reopened: their records
    /// would not add up with those of the others.
    async fn reusable(&self) -> Result<Vec<RestoredPartition>, Failure> {
        let assigned = self.worker.as_ref().map(|worker| &worker.start.verifies);
        if assigned.is_some_and(Vec::is_empty) {
            return Ok(Vec::new());
        }
        let mut found = self.read("done/").await?;
        if let Some(assigned) = assigned {
            found.retain(|(partition, _)| assigned.binary_search(&partition.partition).is_ok());
        }
        let mut reusable = Vec::new();
        for (partition, done) in found {
            if done.planned_records == Some(self.planned_records) {
                self.state.lock().verified_again.insert(partition.partition);
                reusable.push(partition);
            } else {
                let partition = partition.partition;
                tracing::warn!(
                    partition,
                    "the log may have changed since the partition was read; it is restored again"
                );
                self.forget_done(partition).await?;
            }
        }
        Ok(reusable)
    }

    /// Fails if another process has completed the restore: its target may be in use, so nothing is written there any more.
    async fn forget_done(&self, partition: usize) -> Result<(), Failure> {
        self.state.lock().verified_again.remove(&partition);
        let etcd = &self.cluster.etcd;
        let same = compare::unchanged(PLAN, self.plan_revision().await?);
        let forget = op::delete(self.backlog.done_key(partition));
        if Plan::read_unfinished(self.cluster).await?.is_some()
            && etcd
                .txn(self.conditions(same), vec![forget])
                .await?
                .succeeded
        {
            self.report(FromWorker::Reopened(partition)).await;
            return Ok(());
        }
        self.confirm().await?;
        let what = "another process has completed the restore, and this one can no longer confirm the result";
        Err(Failure::new(Code::TargetNotEmpty, what).action("rely on the report of that process"))
    }

    async fn all(&self) -> Result<Vec<RestoredPartition>, Failure> {
        let mut found = self.read(UNPROVEN).await?;
        // What another process could not prove must not pass for proven.
        let own = self.state.lock().unproven.clone();
        found.retain(|(partition, _)| own.contains(&partition.partition));
        found.extend(self.read("done/").await?);
        let mut all = BTreeMap::new();
        for (partition, done) in found {
            if let Some(volumes) = &done.volumes {
                self.set_volumes(partition.partition, volumes);
            }
            let mut state = self.state.lock();
            if !state.verified_again.contains(&partition.partition) {
                state.weakest_method = state.weakest_method.max(Some(done.verified_by));
            }
            all.insert(partition.partition, partition);
        }
        if all.len() != self.state.lock().partitions {
            return Err(damaged(PREFIX));
        }
        Ok(all.into_values().collect())
    }
}

#[async_trait]
impl Ledger for PdLedger<'_> {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        self.agree(proposed)
            .await
            .map_err(|failure| target_error(&failure))
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        self.next(most)
            .await
            .map_err(|failure| target_error(&failure))
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        self.note(&partition)
            .await
            .map_err(|failure| target_error(&failure))
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        self.all().await.map_err(|failure| target_error(&failure))
    }

    fn is_partial(&self) -> bool {
        self.worker.is_some()
    }
}

#[async_trait]
impl KeepsProofs for PdLedger<'_> {
    async fn done_before(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        self.reusable()
            .await
            .map_err(|failure| target_error(&failure))
    }

    async fn reopen(&self, partition: usize) -> Result<(), TargetError> {
        self.forget_done(partition)
            .await
            .map_err(|failure| target_error(&failure))
    }

    fn is_unproven(&self, partition: usize) {
        self.state.lock().unproven.insert(partition);
    }

    fn set_volumes(&self, partition: usize, volumes: &BTreeSet<String>) {
        self.state.lock().volumes.insert(partition, volumes.clone());
    }
}

async fn read_bounds(cluster: &Cluster, plan: &Plan) -> Result<Vec<Partition>, Failure> {
    let prefix = format!("{PREFIX}bounds/{}/", plan.bounds);
    let (found, _) = cluster.etcd.get_prefix(prefix.as_bytes()).await?;
    let mut partitions = Vec::with_capacity(plan.partitions);
    for kv in found {
        let chunk: Vec<Bound> = serde_json::from_slice(&kv.value).unwrap_or_default();
        partitions.extend(chunk.into_iter().map(|bound| Partition {
            start: Bytes::from(hex::decode(bound.start).unwrap_or_default()),
            bytes: bound.bytes,
        }));
    }
    let is_whole = partitions.len() == plan.partitions
        && partitions
            .first()
            .is_some_and(|first| first.start.is_empty())
        && partitions.is_sorted_by(|a, b| a.start < b.start);
    if !is_whole {
        return Err(damaged(&prefix));
    }
    Ok(partitions)
}

fn damaged(prefix: &str) -> Failure {
    Failure::new(
        Code::RegistryDamaged,
        "PD has lost part of the state that is needed to resume the restore",
    )
    .at(prefix)
}
