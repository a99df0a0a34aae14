//! The command's part: hands the partitions of the ledger to workers, and takes back those of a worker that fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use async_trait::async_trait;
use futures::StreamExt;
use futures::future::select_all;
use futures::stream::BoxStream;
use pitr_failure::Failure;
use pitr_format::Class;
use pitr_restore_worker::restore::{Ledger, Outcome, Partition, RestoredPartition};
use pitr_restore_worker::target::{Target, TargetError};
use pitr_restore_worker::{Progress, RestoreOptions};
use pitr_timeline::{CheckedState, Writing};
use tokio::sync::{Mutex, mpsc};

use super::protocol::{self, CONCURRENT_VERIFICATIONS, FromWorker, Start, Step, ToWorker};
use super::suspects::Suspects;
use super::{WorkerProgress, WorkerReport, discovery};
use crate::Options;
use crate::ledger::{Done, PdLedger};
use crate::proven_ledger::{KeepsProofs, ProvenLedger};
use crate::registration::Registration;
use crate::target::ClusterTarget;

/// The restore that is spread.
#[derive(Clone, Copy)]
pub(crate) struct Restore<'a> {
    pub plan: &'a CheckedState,
    pub shared: &'a PdLedger<'a>,
    /// The same ledger, for what the command restores itself.
    pub own: &'a ProvenLedger<'a>,
    pub target: &'a ClusterTarget<'a>,
    /// The current rate limit.
    pub rate: &'a AtomicU64,
    pub progress: &'a Progress,
    pub workers: &'a WorkerProgress,
}

/// A ledger that leaves to the command's own engine only what no worker can do.
pub(crate) struct SpreadLedger<'a> {
    restore: Restore<'a>,
    dispatcher: Mutex<Dispatcher<'a>>,
}

impl<'a> SpreadLedger<'a> {
    /// `None` if the target has no workers, or if this restore cannot use them.
    pub async fn find(
        restore: Restore<'a>,
        options: &Options,
        registration: &Registration,
        region_bytes: Option<u64>,
    ) -> Result<Option<Self>, Failure> {
        let (plan, cluster) = (restore.plan, restore.own.cluster);
        let is_possible = plan.log.is_some() && plan.volume.is_none() && options.staging.is_none();
        let (Some(workers), true) = (&options.workers, is_possible) else {
            return Ok(None);
        };
        let addresses = discovery::addresses(cluster).await?;
        if addresses.is_empty() {
            return Ok(None);
        }
        let stores_fetch = match &plan.base {
            Some(snapshot) => restore.target.can_fetch(snapshot).await,
            None => false,
        };
        let (backend, snapshot_cipher) = workers.archive.encode();
        let start = Start {
            registration: registration.name().to_owned(),
            backend,
            stores_fetch,
            snapshot_cipher: snapshot_cipher.filter(|_| stores_fetch),
            fingerprint: protocol::fingerprint(plan),
            accept_gaps: workers.accept_gaps,
            accept_destroyed: workers.accept_destroyed,
            keep_counters: options.keep_counters,
            verification: options.verification,
            region_bytes,
            rate_limit: options.rate_limit,
        };
        let mut dispatcher = Dispatcher {
            restore,
            start,
            links: BTreeMap::new(),
            rate_share: Arc::default(),
            partitions: Vec::new(),
            unverified: Vec::new(),
            unassigned: None,
            is_prepared: false,
            suspects: Vec::new(),
        };
        for address in addresses {
            dispatcher.add(address);
        }
        Ok(Some(SpreadLedger {
            restore,
            dispatcher: Mutex::new(dispatcher),
        }))
    }

    /// Runs the restore, with the result that [`CheckedState::write_to`] has without workers.
    pub async fn write(
        &self,
        writing: Writing<'_>,
        options: impl Fn() -> RestoreOptions,
        progress: &Arc<Progress>,
    ) -> Result<Outcome, Failure> {
        let Restore { plan, target, .. } = self.restore;
        let writing = Writing {
            ledger: Some(self),
            ..writing
        };
        loop {
            let result = plan
                .write_to(target, writing, options(), progress.clone())
                .await;
            let mut dispatcher = self.dispatcher.lock().await;
            if dispatcher.suspects.is_empty() {
                return result;
            }
            let suspects = Suspects {
                all: dispatcher.partitions.clone(),
                unread: std::mem::take(&mut dispatcher.suspects).into(),
            };
            suspects.check(plan, writing, options()).await?;
        }
    }
}

#[async_trait]
impl Ledger for SpreadLedger<'_> {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        let mut dispatcher = self.dispatcher.lock().await;
        if !dispatcher.partitions.is_empty() {
            return Ok(dispatcher.partitions.clone());
        }
        let (partitions, done) = self.restore.own.open(proposed).await?;
        dispatcher.partitions.clone_from(&partitions);
        let unverified = dispatcher.verify(done).await?;
        self.restore.own.read_back(&partitions, unverified).await?;
        Ok(partitions)
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        self.dispatcher.lock().await.restore().await?;
        self.restore.own.take(most).await
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        self.restore.own.written(partition).await
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        self.restore.own.restored().await
    }
}

/// The connection to one worker, which stops when this is dropped.
struct Link {
    sender: mpsc::Sender<ToWorker>,
    inbound: BoxStream<'static, Result<FromWorker, String>>,
    phase: Phase,
    /// How many more partitions it has asked for.
    wanted: usize,
    restoring: BTreeSet<usize>,
    verifying: BTreeMap<usize, RestoredPartition>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Planning,
    Reading,
    /// It has read its first partitions, and waits for [`Step::Prepare`].
    Waiting,
    /// The stores check those files of its first partitions that it has not read.
    Prefetching,
    /// It waits for [`Step::Ingest`].
    Ready,
    Writing,
}

impl Link {
    fn send(&self, message: ToWorker) {
        // The queue has room for all outstanding messages, and `inbound` reports a closed connection.
        let _ = self.sender.try_send(message);
    }
}

struct Dispatcher<'a> {
    restore: Restore<'a>,
    start: Start,
    /// The remaining workers, by their position in [`WorkerProgress`].
    links: BTreeMap<usize, Link>,
    rate_share: Arc<AtomicU64>,
    partitions: Vec<Partition>,
    /// Partitions of an earlier run that nobody reads back yet.
    unverified: Vec<RestoredPartition>,
    /// How many partitions are neither done nor with these workers; `None` if the ledger has to be asked.
    unassigned: Option<usize>,
    is_prepared: bool,
    /// The partitions of a worker that found a problem with the data before anything was written.
    suspects: Vec<usize>,
}

impl Dispatcher<'_> {
    fn add(&mut self, address: String) {
        let share = self.rate_share.clone();
        let (sender, outbound) = protocol::outbound(move || ToWorker::Heartbeat {
            rate: share.load(Relaxed),
        });
        let link = Link {
            sender,
            inbound: protocol::call(self.restore.own.cluster.pd.security(), &address, outbound),
            phase: Phase::Planning,
            wanted: 0,
            restoring: BTreeSet::new(),
            verifying: BTreeMap::new(),
        };
        let mut reports = self.restore.workers.0.lock();
        self.links.insert(reports.len(), link);
        reports.push(WorkerReport {
            address,
            ..WorkerReport::default()
        });
    }

    /// Has the workers read back the partitions of an earlier run. Returns those for which no worker was left.
    async fn verify(
        &mut self,
        done: Vec<RestoredPartition>,
    ) -> Result<Vec<RestoredPartition>, TargetError> {
        self.unverified = done;
        loop {
            for link in self.links.values_mut() {
                while link.phase > Phase::Planning
                    && link.verifying.len() < CONCURRENT_VERIFICATIONS
                    && let Some(done) = self.unverified.pop()
                {
                    link.send(ToWorker::Verify(
                        done.partition,
                        Box::new(Done::of(&done, None)),
                    ));
                    link.verifying.insert(done.partition, done);
                }
            }
            let is_idle = self.links.values().all(|link| link.verifying.is_empty());
            if self.links.is_empty() || (is_idle && self.unverified.is_empty()) {
                return Ok(std::mem::take(&mut self.unverified));
            }
            self.handle_next().await?;
        }
    }

    /// Returns when all partitions are done, or no worker is left.
    async fn restore(&mut self) -> Result<(), TargetError> {
        while !self.links.is_empty() {
            self.assign().await?;
            self.allow_writing().await?;
            if self.unassigned == Some(0) && self.assigned() == 0 {
                self.links.clear();
            } else {
                self.handle_next().await?;
            }
        }
        if !self.suspects.is_empty() {
            // Ends the engine, whose memory `SpreadLedger::write` needs to read them.
            return Err(TargetError::new(
                Class::Permanent,
                "a worker has found a problem with the data",
            ));
        }
        Ok(())
    }

    fn assigned(&self) -> usize {
        self.links.values().map(|link| link.restoring.len()).sum()
    }

    async fn assign(&mut self) -> Result<(), TargetError> {
        let (workers, mut assigned) = (self.links.len(), self.assigned());
        for link in self.links.values_mut() {
            let wanted = link.wanted;
            if wanted == 0 || self.unassigned == Some(0) {
                continue;
            }
            // Otherwise the first worker would take all of a small restore.
            let share = move |free: usize| wanted.min((free + assigned).div_ceil(workers));
            let (taken, unassigned) = self.restore.shared.take_now(share).await?;
            self.unassigned = Some(unassigned);
            if taken.is_empty() {
                break;
            }
            assigned += taken.len();
            link.wanted = 0;
            link.restoring.extend(&taken);
            self.restore.progress.assign(&taken);
            link.send(ToWorker::Partitions(taken));
        }
        Ok(())
    }

    /// Nobody writes before all have read what fits into their memory. As in a single process, damage or a replaced volume in that
    /// part then leaves the target empty.
    async fn allow_writing(&mut self) -> Result<(), TargetError> {
        if !self.is_prepared {
            let is_reading = |link: &Link| match link.phase {
                Phase::Planning => self.unassigned != Some(0),
                Phase::Reading => !link.restoring.is_empty(),
                Phase::Waiting | Phase::Prefetching | Phase::Ready | Phase::Writing => false,
            };
            if self.assigned() == 0 || self.links.values().any(is_reading) {
                return Ok(());
            }
            let mut starts = Vec::new();
            for partition in 0..self.partitions.len() {
                let ranges = self.restore.own.ranges_of(&self.partitions, partition);
                starts.extend(ranges.into_iter().map(|range| range.start));
            }
            self.restore.target.prepare(&starts).await?;
            self.is_prepared = true;
        }
        for link in self.links.values_mut() {
            if link.phase == Phase::Waiting {
                link.phase = Phase::Prefetching;
                link.send(ToWorker::Allow(Step::Prepare));
            }
        }
        let is_prefetching =
            |link: &Link| link.phase == Phase::Prefetching && !link.restoring.is_empty();
        if !self.restore.progress.target_touched() && self.links.values().any(is_prefetching) {
            return Ok(());
        }
        for link in self.links.values_mut() {
            if link.phase == Phase::Ready {
                self.restore.progress.begin_remote_writes();
                self.restore.target.may_write().await?;
                link.phase = Phase::Writing;
                link.send(ToWorker::Allow(Step::Ingest));
            }
        }
        Ok(())
    }

    /// Waits for a message from any worker. There must be one.
    async fn handle_next(&mut self) -> Result<(), TargetError> {
        // Each worker sends to every store.
        let share = self
            .restore
            .rate
            .load(Relaxed)
            .div_ceil(self.links.len() as u64);
        self.rate_share.store(share, Relaxed);
        let mut receiving = Vec::new();
        for (worker, link) in &mut self.links {
            receiving.push(Box::pin(
                async move { (*worker, link.inbound.next().await) },
            ));
        }
        let (worker, message) = select_all(receiving).await.0;
        match message {
            Some(Ok(message)) => self.handle(worker, message).await,
            Some(Err(reason)) => self.fail(worker, &reason, false).await,
            None => self.fail(worker, "the connection was closed", false).await,
        }
    }

    async fn handle(&mut self, worker: usize, message: FromWorker) -> Result<(), TargetError> {
        let restore = self.restore;
        let Some(link) = self.links.get_mut(&worker) else {
            return Ok(());
        };
        match message {
            FromWorker::Hello { cluster_id } => {
                if cluster_id != restore.own.cluster.pd.cluster_id() {
                    return self
                        .fail(worker, "it belongs to another cluster", false)
                        .await;
                }
                link.send(ToWorker::Start(Box::new(self.start.clone())));
            }
            FromWorker::Heartbeat { stalls } => {
                for (subject, warning) in stalls {
                    if restore
                        .own
                        .stalls
                        .is_only_of_worker(restore.own.cluster, &subject)
                        .await
                    {
                        let reason =
                            format!("{subject} from there; check the network and the firewall");
                        return self.fail(worker, &reason, false).await;
                    }
                    restore.own.stalls.warn_once(subject, warning);
                }
            }
            FromWorker::Take(wanted) => {
                link.phase = link.phase.max(Phase::Reading);
                link.wanted = wanted;
            }
            FromWorker::Ask(Step::Prepare) => link.phase = Phase::Waiting,
            FromWorker::Ask(Step::Ingest) => link.phase = Phase::Ready,
            FromWorker::Proven {
                partition,
                done,
                has_r_keys,
            } => {
                let (Some(restored), Some(volumes), true) = (
                    done.partition(partition),
                    &done.volumes,
                    link.restoring.contains(&partition),
                ) else {
                    return self.fail(worker, "it sent an invalid result", false).await;
                };
                link.restoring.remove(&partition);
                if has_r_keys {
                    restore.plan.volumes().note_r_key();
                }
                restore.progress.add_remote(&restored.report);
                restore.progress.complete(partition);
                if let Some(report) = restore.workers.0.lock().get_mut(worker) {
                    report.partitions += 1;
                    report.bytes_written += restored.report.written_bytes;
                }
                restore.shared.set_volumes(partition, volumes);
                restore.shared.written(restored).await?;
            }
            FromWorker::Verified {
                partition,
                is_intact,
            } => {
                if link.verifying.remove(&partition).is_some() && !is_intact {
                    restore.own.restore_again(partition).await?;
                }
            }
            FromWorker::Failed {
                reason,
                is_about_data,
            } => {
                if is_about_data && !restore.progress.target_touched() {
                    self.suspects.extend(&link.restoring);
                }
                return self.fail(worker, &reason, is_about_data).await;
            }
        }
        Ok(())
    }

    /// Takes back the work of a worker. After a problem with the data, that of all: the command will find it too, and report it.
    async fn fail(
        &mut self,
        worker: usize,
        reason: &str,
        is_about_data: bool,
    ) -> Result<(), TargetError> {
        let mut released = Vec::new();
        self.links.retain(|other, link| {
            let remains = *other != worker && !is_about_data;
            if !remains {
                released.extend(&link.restoring);
                self.unverified.extend(link.verifying.values().cloned());
            }
            remains
        });
        if let Some(report) = self.restore.workers.0.lock().get_mut(worker) {
            report.failed = true;
            let successor = if self.links.is_empty() {
                "on this machine"
            } else {
                "with the other workers"
            };
            tracing::warn!(
                "the worker at {} failed, and the restore continues {successor}: {reason}",
                report.address
            );
        }
        self.unassigned = None;
        self.restore.shared.release(&released).await
    }
}
