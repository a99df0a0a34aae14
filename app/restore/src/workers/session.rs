//! A worker's part in one restore: the usual engine, with the command as its ledger.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use pitr_cluster::import::ImportClient;
use pitr_cluster::stores::StoreChannels;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::cluster::Cluster;
use pitr_proto::backup::StorageBackend;
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::{Partition, RestoredPartition, Versions};
use pitr_storage::SharedStorage;
use pitr_timeline::{Begin, CheckedState, KeySelection, Policy, Timeline, When, Writing};
use tokio::sync::{OnceCell, mpsc, watch};
use tonic::Streaming;

use super::connection::Connection;
use super::protocol::{self, CONCURRENT_VERIFICATIONS, FromWorker, Start, ToWorker};
use super::remote_ledger::RemoteLedger;
use super::storage_watchdog::StorageWatchdog;
use super::target::WorkerTarget;
use crate::identity::Identity;
use crate::proof::Verifier;
use crate::proven_ledger::ProvenLedger;
use crate::registration::Registration;
use crate::snapshot_fetch::SnapshotFetch;
use crate::stalls::Stalls;
use crate::store_access::StoreAccess;
use crate::target::{ClusterTarget, TargetOptions};
use crate::write::engine_options;
use crate::{checks, ledger};

/// Opens the archive that a caller names, with its keys, if the access policy of the worker allows it.
pub type OpenArchive = Arc<dyn Fn(&StorageBackend) -> Result<SharedStorage, Failure> + Send + Sync>;

/// What the process provides to its worker.
pub struct Host {
    /// The only cluster that it restores into.
    pub cluster: Cluster,
    /// Has the memory budget for restores.
    pub env: Env,
    /// For sort runs and SST files.
    pub temp_dir: PathBuf,
    /// The only way to a storage.
    pub open_archive: OpenArchive,
    /// Normally [`STORAGE_TIMEOUT`](super::STORAGE_TIMEOUT).
    pub storage_timeout: Duration,
}

struct Session<'a> {
    host: &'a Host,
    command: Connection,
    rate: Arc<AtomicU64>,
    stalls: Arc<Stalls>,
}

/// The restore that the command has registered in PD.
struct Joined {
    begun: Identity,
    partitions: Vec<Partition>,
    registration: Registration,
    access: StoreAccess,
}

/// Works until the command disconnects, or until the first failure.
pub(super) async fn run(
    host: &Host,
    mut inbound: Streaming<ToWorker>,
    sender: mpsc::Sender<FromWorker>,
    stalls: Arc<Stalls>,
) {
    let (starts, mut start) = mpsc::channel(1);
    let (assigned, partitions) = mpsc::channel(1);
    let (to_verify, verifications) = mpsc::channel(CONCURRENT_VERIFICATIONS);
    let session = Session {
        host,
        command: Connection {
            sender,
            partitions: partitions.into(),
            allowed: watch::Sender::new(None),
            has_joined: AtomicBool::new(false),
        },
        rate: Arc::default(),
        stalls,
    };
    let listen = async {
        loop {
            let is_expected = match protocol::receive(&mut inbound).await {
                Err(reason) => return reason,
                Ok(ToWorker::Start(start)) => starts.try_send(start).is_ok(),
                Ok(ToWorker::Partitions(numbers)) => assigned.try_send(numbers).is_ok(),
                Ok(ToWorker::Verify(number, done)) => done
                    .partition(number)
                    .is_some_and(|done| to_verify.try_send(done).is_ok()),
                Ok(ToWorker::Heartbeat { rate }) => {
                    session.rate.store(rate, Relaxed);
                    true
                }
                Ok(ToWorker::Allow(step)) => {
                    session.command.allowed.send_replace(Some(step)) < Some(step)
                }
            };
            if !is_expected {
                return "the command sent an unexpected message".to_owned();
            }
        }
    };
    let work = async {
        let cluster_id = host.cluster.pd.cluster_id();
        session.command.send(FromWorker::Hello { cluster_id }).await;
        if let Some(start) = start.recv().await
            && let Err(failure) = Box::pin(session.restore(&start, verifications)).await
        {
            session.command.fail(&failure).await;
        }
    };
    tokio::select! {
        biased;
        reason = listen => tracing::info!(reason, "the worker has left the restore"),
        () = work => {}
    }
}

impl Session<'_> {
    /// Plans the restore that has `begun`, and fails unless it reads the same data as the command.
    async fn plan(
        &self,
        start: &Start,
        storage: SharedStorage,
        begun: &Identity,
        versions: Versions,
    ) -> Result<CheckedState, Failure> {
        let uri = storage.uri();
        let mut timeline = Timeline::open(storage, self.host.env.clone()).await?;
        timeline.temp_dir = Some(self.host.temp_dir.clone());
        let policy = Policy {
            begin: match begun.subject.snapshot_ts {
                0 => Begin::LogOnly,
                ts => Begin::Preferred(Ts::new(ts)),
            },
            accept_gaps: start.accept_gaps,
            accept_destroyed: start.accept_destroyed,
            ..Policy::default()
        };
        let when = When::at(begun.restored());
        let plan = timeline.at(&when, &KeySelection::Logged, &policy).await?;
        if begun.difference(&Identity::of(&plan, versions)).is_some()
            || protocol::fingerprint(&plan) != start.fingerprint
        {
            let what = "the worker and the command find different data at this URL";
            return Err(Failure::new(Code::OtherRestoreBegun, what).at(uri));
        }
        Ok(plan)
    }

    async fn restore(
        &self,
        start: &Start,
        verifications: mpsc::Receiver<RestoredPartition>,
    ) -> Result<(), Failure> {
        let (begun, partitions) = ledger::unfinished(&self.host.cluster).await?;
        let registration =
            Registration::join(&self.host.cluster, &begun, &start.registration).await?;
        let access = StoreAccess::decode(
            &start.backend,
            start.snapshot_cipher.as_deref(),
            &start.registration,
        )?;
        let storage = StorageWatchdog::new((self.host.open_archive)(access.backend())?);
        let joined = Joined {
            begun,
            partitions,
            registration,
            access,
        };
        tokio::select! {
            result = Box::pin(self.write(start, joined, storage.clone(), verifications)) => result,
            failure = storage.stalled(self.host.storage_timeout) => Err(failure),
        }
    }

    async fn write(
        &self,
        start: &Start,
        joined: Joined,
        storage: SharedStorage,
        mut verifications: mpsc::Receiver<RestoredPartition>,
    ) -> Result<(), Failure> {
        let cluster = &self.host.cluster;
        let Joined {
            begun,
            partitions,
            registration,
            access,
        } = joined;
        let versions = if begun.subject.newest_only {
            Versions::Newest
        } else {
            Versions::All
        };
        let plan = self.plan(start, storage, &begun, versions).await?;
        checks::reachable_from_worker(cluster, &plan.target_ranges())
            .await
            .map_err(|failure| failure.action("check the network and the firewall"))?;
        self.command.has_joined.store(true, Relaxed);
        tracing::info!(archive = plan.slices.uri, "the worker has joined a restore");

        let import =
            ImportClient::new(StoreChannels::new(cluster.pd.clone())).with_rate(self.rate.clone());
        // The stores get the credentials of the command, never those of the worker.
        let snapshot = plan.base.as_ref().map(|base| {
            SnapshotFetch::new(access, base, cluster, import.clone(), self.stalls.clone())
        });
        let target_options = TargetOptions {
            snapshot,
            stalls: self.stalls.clone(),
            ..TargetOptions::default()
        };
        let target = WorkerTarget {
            target: ClusterTarget::new(cluster, &registration, import, target_options),
            command: &self.command,
            stores_fetch: start.stores_fetch,
            prepared: OnceCell::new(),
            ingesting: OnceCell::new(),
        };
        let remote = RemoteLedger {
            command: &self.command,
            plan: &plan,
            partitions: &partitions,
            proven: Mutex::default(),
        };
        let ledger = ProvenLedger {
            ledger: &remote,
            cluster,
            verifier: Verifier::new(start.verification),
            volumes: plan.volumes(),
            restored: plan.restored,
            ranges: plan.target_ranges(),
            stop: std::future::pending().boxed().shared(),
            stalls: self.stalls.clone(),
            state: Mutex::default(),
        };
        let known_files = plan.summary().await;
        let writing = Writing {
            versions,
            ledger: Some(&ledger),
            region_bytes: start.region_bytes,
            known_files: Some(&known_files),
            ..Writing::default()
        };
        let options = engine_options(&plan, &self.host.temp_dir, start.rate_limit);
        let verify = stream::poll_fn(|context| verifications.poll_recv(context))
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_VERIFICATIONS, async |done| {
                let partition = done.partition;
                let is_intact =
                    partition < partitions.len() && ledger.is_intact(&partitions, done).await?;
                self.command
                    .send(FromWorker::Verified {
                        partition,
                        is_intact,
                    })
                    .await;
                Ok(())
            });
        tokio::try_join!(
            plan.write_to(&target, writing, options, Arc::default()),
            verify
        )
        .map(drop)
    }
}
