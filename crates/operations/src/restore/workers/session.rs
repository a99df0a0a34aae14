//! A worker's part in one restore: the usual engine, with the command as its ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use pitr_cluster::import::ImportClient;
use pitr_cluster::stores::StoreChannels;
use pitr_format::{Class, EncodedRange, Ts};
use pitr_proto::backup::{File, StorageBackend};
use pitr_restore_worker::Env;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{KnownFiles, Ledger, Partition, RestoredPartition, Versions};
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_storage::SharedStorage;
use tokio::sync::{OnceCell, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;

use super::protocol::{self, CONCURRENT_VERIFICATIONS, FromWorker, Start, Step, ToWorker};
use crate::cluster::Cluster;
use crate::codes::Code;
use crate::failure::Failure;
use crate::restore::identity::Identity;
use crate::restore::ledger::{self, Done};
use crate::restore::proven_ledger::{KeepsProofs, ProvenLedger};
use crate::restore::registration::Registration;
use crate::restore::snapshot_fetch::SnapshotFetch;
use crate::restore::spread_regions;
use crate::restore::stalls::{RETRY_INTERVAL, Stalls, TARGET_TIMEOUT};
use crate::restore::store_access::StoreAccess;
use crate::restore::target::{ClusterTarget, FileSources};
use crate::restore::write::engine_options;
use crate::timeline::{
    Begin, CheckedState, KeySelection, Policy, Timeline, When, Writing, kept_files,
};

/// A worker that cannot reach the storage delays a restore by at most this.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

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
}

/// The connection to the command.
struct Session<'a> {
    host: &'a Host,
    sender: mpsc::Sender<FromWorker>,
    partitions: tokio::sync::Mutex<mpsc::Receiver<Vec<usize>>>,
    allowed: watch::Sender<Option<Step>>,
    rate: Arc<AtomicU64>,
    stalls: Arc<Stalls>,
    /// Whether it is known to read the same data as the command.
    has_joined: AtomicBool,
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
        sender,
        partitions: partitions.into(),
        allowed: watch::Sender::new(None),
        rate: Arc::default(),
        stalls,
        has_joined: AtomicBool::new(false),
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
                Ok(ToWorker::Allow(step)) => session.allowed.send_replace(Some(step)) < Some(step),
            };
            if !is_expected {
                return "the command sent an unexpected message".to_owned();
            }
        }
    };
    let work = async {
        let cluster_id = host.cluster.pd.cluster_id();
        session.send(FromWorker::Hello { cluster_id }).await;
        if let Some(start) = start.recv().await
            && let Err(failure) = Box::pin(session.restore(&start, verifications)).await
        {
            session.fail(&failure).await;
        }
    };
    tokio::select! {
        biased;
        reason = listen => tracing::info!(reason, "the worker has left the restore"),
        () = work => {}
    }
}

impl Session<'_> {
    async fn send(&self, message: FromWorker) {
        // If the connection is closed, the listener ends the session.
        let _ = self.sender.send(message).await;
    }

    async fn fail(&self, failure: &Failure) {
        let mut reason = failure.one_line();
        if !self.has_joined.load(Relaxed) {
            reason = format!("{reason}. On the worker: {}", failure.action);
        }
        tracing::warn!(reason, "the worker cannot take part in the restore");
        let is_about_data = matches!(
            failure.code,
            Code::VolumeReplaced | Code::ArchiveDamaged | Code::TargetDiffers
        ) && self.has_joined.load(Relaxed);
        self.send(FromWorker::Failed {
            reason,
            is_about_data,
        })
        .await;
    }

    async fn ask(&self, step: Step) {
        self.send(FromWorker::Ask(step)).await;
        let mut allowed = self.allowed.subscribe();
        // The sender is a field of `self`, so this cannot fail.
        let _ = allowed.wait_for(|allowed| *allowed >= Some(step)).await;
    }

    /// Plans the restore that has `begun`, and fails unless it reads the same data as the command.
    async fn plan(
        &self,
        start: &Start,
        access: &StoreAccess,
        begun: &Identity,
        versions: Versions,
    ) -> Result<CheckedState, Failure> {
        let storage = (self.host.open_archive)(access.backend())?;
        let uri = storage.uri();
        let opened = timeout(OPEN_TIMEOUT, Timeline::open(storage, self.host.env.clone())).await;
        let mut timeline = opened.map_err(|_| {
            Failure::new(Code::StorageUnreachable, "the storage does not respond").at(&uri)
        })??;
        timeline.temp_dir = Some(self.host.temp_dir.clone());
        let policy = Policy {
            begin: match begun.subject.snapshot_ts {
                0 => Begin::LogOnly,
                ts => Begin::Preferred(Ts::new(ts)),
            },
            accept_gaps: start.accept_gaps,
            accept_destroyed: start.accept_destroyed,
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
        mut verifications: mpsc::Receiver<RestoredPartition>,
    ) -> Result<(), Failure> {
        let cluster = &self.host.cluster;
        let (begun, partitions) = ledger::unfinished(cluster).await?;
        let registration = Registration::join(cluster, &begun, &start.registration).await?;
        let versions = if begun.subject.newest_only {
            Versions::Newest
        } else {
            Versions::All
        };
        let access = StoreAccess::decode(&start.backend, start.snapshot_cipher.as_deref())?;
        let plan = self.plan(start, &access, &begun, versions).await?;
        self.has_joined.store(true, Relaxed);
        tracing::info!(archive = plan.slices.uri, "the worker has joined a restore");

        let import =
            ImportClient::new(StoreChannels::new(cluster.pd.clone())).with_rate(self.rate.clone());
        // The stores get the credentials of the command, never those of the worker.
        let snapshot = plan.base.as_ref().map(|base| SnapshotFetch {
            access: access.for_snapshot(base),
            cluster,
            import: import.clone(),
        });
        let sources = FileSources {
            staged: None,
            snapshot,
        };
        let target = WorkerTarget {
            target: ClusterTarget::new(cluster, &registration, import, sources)
                .with_stalls(self.stalls.clone()),
            session: self,
            stores_fetch: start.stores_fetch,
            prepared: OnceCell::new(),
            ingesting: OnceCell::new(),
        };
        let remote = RemoteLedger {
            session: self,
            plan: &plan,
            partitions: &partitions,
            proven: Mutex::default(),
        };
        let ledger = ProvenLedger {
            ledger: &remote,
            cluster,
            restored: plan.restored,
            ranges: plan.target_ranges(),
            sets_counters: !start.keep_counters,
            stop: std::future::pending().boxed().shared(),
            stalls: self.stalls.clone(),
            state: Mutex::default(),
        };
        let known_files = match &plan.base {
            Some(snapshot) => kept_files::read(snapshot).await,
            None => KnownFiles::default(),
        };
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
                self.send(FromWorker::Verified {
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

/// Gets partitions from the command. It never runs out: until the command disconnects, another worker may leave some.
struct RemoteLedger<'a> {
    session: &'a Session<'a>,
    plan: &'a CheckedState,
    partitions: &'a [Partition],
    /// The JuiceFS volumes of partitions that are proven and not reported yet.
    proven: Mutex<BTreeMap<usize, BTreeSet<String>>>,
}

#[async_trait]
impl Ledger for RemoteLedger<'_> {
    async fn begin(&self, _: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        Ok(self.partitions.to_vec())
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        self.session.send(FromWorker::Take(most)).await;
        let taken = self.session.partitions.lock().await.recv().await;
        let exists = |number: &usize| *number < self.partitions.len();
        taken
            .filter(|taken| (1..=most).contains(&taken.len()) && taken.iter().all(exists))
            .ok_or_else(|| {
                TargetError::new(Class::Permanent, "the command sent invalid partitions")
            })
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        let Some(volumes) = self.proven.lock().remove(&partition.partition) else {
            let what = "the target differs from the restored data, or cannot be read";
            self.session
                .fail(&Failure::new(Code::TargetDiffers, what))
                .await;
            return Err(TargetError::new(Class::Permanent, what));
        };
        let proven = FromWorker::Proven {
            partition: partition.partition,
            done: Box::new(Done::of(&partition, Some(volumes))),
            has_r_keys: self.plan.volumes().has_r_keys(),
        };
        self.session.send(proven).await;
        Ok(())
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        Err(TargetError::new(
            Class::Permanent,
            "only the command finishes a restore",
        ))
    }
}

#[async_trait]
impl KeepsProofs for RemoteLedger<'_> {
    async fn done_before(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        Ok(Vec::new())
    }

    async fn reopen(&self, _: usize) -> Result<(), TargetError> {
        Ok(())
    }

    fn is_unproven(&self, partition: usize) {
        self.proven.lock().remove(&partition);
    }

    fn set_volumes(&self, partition: usize, volumes: &BTreeSet<String>) {
        self.proven.lock().insert(partition, volumes.clone());
    }
}

/// The cluster, which is changed only after the command has allowed it.
struct WorkerTarget<'a> {
    target: ClusterTarget<'a>,
    session: &'a Session<'a>,
    stores_fetch: bool,
    prepared: OnceCell<()>,
    ingesting: OnceCell<()>,
}

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl Target for WorkerTarget<'_> {
    async fn prepare(&self, starts: &[Bytes]) -> Result<(), TargetError> {
        // The first call is for the bounds of all partitions, which the command prepares. Later ones divide one partition.
        if self.prepared.initialized() {
            spread_regions::prepare(&self.session.host.cluster, starts, &[], &[]).await;
        }
        self.prepared
            .get_or_init(|| self.session.ask(Step::Prepare))
            .await;
        Ok(())
    }

    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        outlast_outage(|| self.target.regions(range)).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.ingesting
            .get_or_init(|| self.session.ask(Step::Ingest))
            .await;
        outlast_outage(|| self.target.ingest(region, ssts)).await
    }

    async fn can_fetch(&self, _: &Base) -> bool {
        self.stores_fetch
    }

    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.ingesting
            .get_or_init(|| self.session.ask(Step::Ingest))
            .await;
        outlast_outage(|| self.target.fetch(region, keys, snapshot, files)).await
    }
}

/// The engine of a worker has few attempts, so that others take over soon if it loses the storage. An outage of the target affects all
/// of them, so it must not use up those attempts.
async fn outlast_outage<T, Call: Future<Output = Result<T, TargetError>>>(
    call: impl Fn() -> Call,
) -> Result<T, TargetError> {
    let deadline = Instant::now() + TARGET_TIMEOUT;
    loop {
        match call().await {
            Err(error) if error.class == Class::Retry => {
                if Instant::now() >= deadline {
                    return Err(TargetError::new(Class::Permanent, error.message));
                }
                tracing::debug!(target: "restore_retries", %error, "retrying a call to the target");
                sleep(error.wait.unwrap_or(RETRY_INTERVAL)).await;
            }
            result => return result,
        }
    }
}
