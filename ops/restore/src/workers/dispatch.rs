//! The command's part: starts the workers, follows their progress, and frees the partitions of one that fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use futures::StreamExt;
use futures::future::select_all;
use futures::stream::BoxStream;
use pitr_failure::Failure;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::restore::Partition;
use pitr_restore_worker::target::{Target, TargetError};
use pitr_restore_worker::{Progress, RestoreOptions};
use tokio::sync::mpsc;

use super::protocol::{self, FromWorker, LEASE_TTL, Start, ToWorker};
use super::{WorkerProgress, WorkerReport, discovery, suspects};
use crate::Options;
use crate::proven_ledger::ProvenLedger;
use crate::registration::Registration;
use crate::stalls::Stall;
use crate::target::ClusterTarget;

/// The restore that workers help with.
#[derive(Clone, Copy)]
pub(crate) struct Restore<'a> {
    pub plan: &'a CheckedState,
    pub options: &'a Options,
    pub registration: &'a Registration,
    pub writing: Writing<'a>,
    pub engine: &'a RestoreOptions,
    pub ledger: &'a ProvenLedger<'a>,
    pub target: &'a ClusterTarget<'a>,
    /// The current rate limit.
    pub rate: &'a AtomicU64,
    pub progress: &'a Progress,
    pub workers: &'a WorkerProgress,
}

/// Lets the workers of the target restore as much as they can. Returns at once if it has none, or if this restore cannot use them.
pub(crate) async fn delegate(restore: Restore<'_>) -> Result<(), Failure> {
    let Restore { plan, options, .. } = restore;
    let is_possible = plan.log.is_some() && !plan.is_part && options.staging.is_none();
    if options.workers.is_none() || !is_possible {
        return Ok(());
    }
    let addresses = discovery::addresses(restore.ledger.cluster).await?;
    if addresses.is_empty() {
        return Ok(());
    }

    let working = async {
        let mut dispatcher = Dispatcher::start(restore, addresses).await?;
        dispatcher.run().await?;
        Ok((dispatcher.partitions, dispatcher.suspects))
    };
    let ended = working.await.map_err(|error: TargetError| error.into());
    let (partitions, suspects) = plan.conclude(ended, true, restore.progress).await?;
    suspects::check(restore, partitions, suspects).await
}

/// The connection to one worker, which stops when this is dropped.
struct Link {
    sender: mpsc::Sender<ToWorker>,
    inbound: BoxStream<'static, Result<FromWorker, String>>,
    start: Start,
    phase: Phase,
    restoring: BTreeSet<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It plans the restore, and reads back the partitions of an earlier run.
    Starting,
    Reading,
    /// It waits for [`ToWorker::MayWrite`].
    Ready,
    Writing,
}

impl Link {
    fn send(&self, message: ToWorker) {
        // The queue has room for both messages of a call, and `inbound` reports a closed connection.
        let _ = self.sender.try_send(message);
    }
}

struct Dispatcher<'a> {
    restore: Restore<'a>,
    /// The remaining workers, by their position in [`WorkerProgress`].
    links: BTreeMap<usize, Link>,
    rate_share: Arc<AtomicU64>,
    partitions: Vec<Partition>,
    /// The partitions that are not known to be done.
    open: BTreeSet<usize>,
    /// The partitions of a worker that found a problem with the data before anything was written.
    suspects: BTreeSet<usize>,
}

impl<'a> Dispatcher<'a> {
    /// Records the partitions in PD, prepares their regions, and calls the workers.
    async fn start(restore: Restore<'a>, addresses: BTreeSet<String>) -> Result<Self, TargetError> {
        let Restore { plan, ledger, .. } = restore;
        let defaults = Default::default();
        let driver = plan.restore(restore.writing, restore.engine, &defaults);
        restore.progress.begin(driver.plain_bytes());
        let proposed = driver.proposed_partitions(restore.engine).await;
        let partitions = ledger.open(proposed).await?;
        restore.progress.divide(&partitions);

        let done = ledger.unverified();
        let mut dispatcher = Dispatcher {
            restore,
            links: BTreeMap::new(),
            rate_share: Arc::default(),
            open: (0..partitions.len())
                .filter(|it| !done.contains(it))
                .collect(),
            partitions,
            suspects: BTreeSet::new(),
        };
        let starts = (0..dispatcher.partitions.len())
            .flat_map(|partition| ledger.ranges_of(&dispatcher.partitions, partition))
            .map(|range| range.start);
        let starts = Vec::from_iter(starts);
        if !dispatcher.open.is_empty() {
            restore.target.prepare(&starts).await?;
        }

        let count = addresses.len();
        if let Some(mut start) = dispatcher.common_start(count).await {
            for (position, address) in addresses.into_iter().enumerate() {
                start.verifies = done.iter().copied().skip(position).step_by(count).collect();
                dispatcher.call(address, start.clone());
            }
        }
        Ok(dispatcher)
    }

    async fn common_start(&self, workers: usize) -> Option<Start> {
        let Restore { plan, options, .. } = self.restore;
        let source = options.workers.as_ref()?;
        let stores_fetch = match &plan.base {
            Some(snapshot) => self.restore.target.can_fetch(snapshot).await,
            None => false,
        };
        let (backend, snapshot_cipher) = source.archive.encode();
        Some(Start {
            registration: self.restore.registration.name().to_owned(),
            backend,
            stores_fetch,
            snapshot_cipher: if stores_fetch { snapshot_cipher } else { None },
            fingerprint: protocol::fingerprint(plan),
            accept_gaps: source.accept_gaps,
            accept_destroyed: source.accept_destroyed,
            verification: options.verification,
            region_bytes: self.restore.writing.region_bytes,
            rate_limit: options.rate_limit,
            lease: 0,
            max_taken: self.open.len().div_ceil(workers).max(1),
            verifies: Vec::new(),
        })
    }

    fn call(&mut self, address: String, start: Start) {
        let share = self.rate_share.clone();
        let (sender, outbound) = protocol::outbound(move || ToWorker::Heartbeat {
            rate: share.load(Relaxed),
        });
        let security = self.restore.ledger.cluster.pd.security();
        let link = Link {
            sender,
            inbound: protocol::call(security, &address, outbound),
            start,
            phase: Phase::Starting,
            restoring: BTreeSet::new(),
        };
        let mut reports = self.restore.workers.0.lock();
        self.links.insert(reports.len(), link);
        reports.push(WorkerReport {
            address,
            ..WorkerReport::default()
        });
    }

    /// Returns when all partitions are done, or no worker is left.
    async fn run(&mut self) -> Result<(), TargetError> {
        let is_verifying = |link: &Link| !link.start.verifies.is_empty();
        while !self.links.is_empty() {
            if self.open.is_empty() && !self.links.values().any(is_verifying) {
                break;
            }
            self.allow_writing().await?;
            let (worker, message) = self.receive().await;
            match message {
                Ok(message) => self.handle(worker, message).await,
                Err(reason) => self.fail(worker, &reason, false).await,
            }
        }
        self.dismiss_all().await;
        Ok(())
    }

    /// Nobody writes before all have read what fits into their memory. As in a single process, damage or a replaced volume in that
    /// part then leaves the target empty.
    async fn allow_writing(&mut self) -> Result<(), TargetError> {
        let taken: usize = self.links.values().map(|link| link.restoring.len()).sum();
        let is_reading = |link: &Link| match link.phase {
            Phase::Starting => taken < self.open.len(),
            Phase::Reading => !link.restoring.is_empty(),
            Phase::Ready | Phase::Writing => false,
        };
        if !self.restore.progress.target_touched() && self.links.values().any(is_reading) {
            return Ok(());
        }
        for link in self.links.values_mut() {
            if link.phase == Phase::Ready {
                self.restore.progress.begin_remote_writes();
                self.restore.target.may_write().await?;
                link.phase = Phase::Writing;
                link.send(ToWorker::MayWrite);
            }
        }
        Ok(())
    }

    /// Waits for a message from any worker. There must be one.
    async fn receive(&mut self) -> (usize, Result<FromWorker, String>) {
        // Each worker sends to every store.
        let rate = self.restore.rate.load(Relaxed);
        let share = rate.div_ceil(self.links.len() as u64);
        self.rate_share.store(share, Relaxed);
        let workers: Vec<_> = self.links.keys().copied().collect();
        let receiving = self.links.values_mut().map(|link| link.inbound.next());
        let (message, position, _) = select_all(receiving).await;
        let closed = || Err("the connection was closed".to_owned());
        (workers[position], message.unwrap_or_else(closed))
    }

    async fn handle(&mut self, worker: usize, message: FromWorker) {
        let Restore {
            ledger, progress, ..
        } = self.restore;
        let Some(link) = self.links.get_mut(&worker) else {
            return;
        };
        match message {
            FromWorker::Hello { cluster_id } => {
                if cluster_id != ledger.cluster.pd.cluster_id() {
                    return self
                        .fail(worker, "it belongs to another cluster", false)
                        .await;
                }
                match ledger.cluster.etcd.grant_lease(LEASE_TTL).await {
                    Ok(lease) => link.start.lease = lease,
                    Err(error) => return self.fail(worker, &error.to_string(), false).await,
                }
                link.send(ToWorker::Start(Box::new(link.start.clone())));
            }
            FromWorker::Heartbeat { stalls } => self.report_stalls(worker, stalls).await,
            FromWorker::Reopened(partition) => {
                ledger.note_reopened(partition);
                self.open.insert(partition);
            }
            FromWorker::Took(partitions) => {
                if link.phase == Phase::Starting {
                    link.phase = Phase::Reading;
                    ledger.note_verified(&std::mem::take(&mut link.start.verifies));
                }
                progress.assign(&partitions);
                link.restoring.extend(partitions);
            }
            FromWorker::Ready => link.phase = Phase::Ready,
            FromWorker::Proven {
                partition,
                done,
                has_r_keys,
            } => {
                link.restoring.remove(&partition);
                self.open.remove(&partition);
                if has_r_keys {
                    self.restore.plan.volumes().note_r_key();
                }
                let report = done.partition(partition).unwrap_or_default().report;
                progress.add_remote(&report);
                progress.complete(partition);
                if let Some(total) = self.restore.workers.0.lock().get_mut(worker) {
                    total.partitions += 1;
                    total.bytes_written += report.written_bytes;
                }
            }
            FromWorker::Finished => self.dismiss(worker).await,
            FromWorker::Failed {
                reason,
                is_about_data,
            } => self.fail(worker, &reason, is_about_data).await,
        }
    }

    async fn report_stalls(&mut self, worker: usize, stalls: BTreeMap<String, Stall>) {
        let ledger = self.restore.ledger;
        for (subject, stall) in stalls {
            if ledger
                .stalls
                .is_only_of_worker(ledger.cluster, &subject, &stall)
                .await
            {
                let reason = format!("{subject} from there; check the network and the firewall");
                return self.fail(worker, &reason, false).await;
            }
            ledger.stalls.record(subject, stall);
        }
    }

    /// Dismisses a worker. After a problem with the data, it dismisses all: the command will find that too, and report it.
    async fn fail(&mut self, worker: usize, reason: &str, is_about_data: bool) {
        if is_about_data {
            if !self.restore.progress.target_touched() {
                let taken = self.links.get(&worker).map(|link| link.restoring.clone());
                self.suspects = taken.unwrap_or_default();
                self.suspects.retain(|it| *it < self.partitions.len());
            }
            self.dismiss_all().await;
        }
        self.dismiss(worker).await;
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
    }

    /// Ends the call and the lease of a worker, which returns its partitions to the backlog.
    async fn dismiss(&mut self, worker: usize) {
        let lease = self.links.remove(&worker).map(|link| link.start.lease);
        if let Some(lease) = lease.filter(|lease| *lease != 0)
            && let Err(error) = self.restore.ledger.cluster.etcd.end_lease(lease).await
        {
            tracing::debug!(%error, "cannot revoke the lease of a worker; it will expire");
        }
    }

    async fn dismiss_all(&mut self) {
        while let Some(&worker) = self.links.keys().next() {
            self.dismiss(worker).await;
        }
    }
}
