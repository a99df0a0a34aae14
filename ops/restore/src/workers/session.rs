//! A worker's part in one restore: the usual engine, with the ledger in PD.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use pitr_catalog::{Timeline, When};
use pitr_cluster::etcd::Lease;
use pitr_cluster::import::ImportClient;
use pitr_cluster::stores::StoreChannels;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_proto::backup::StorageBackend;
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Policy, Writing};
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::Versions;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Streaming;

use super::connection::Connection;
use super::protocol::{self, FromWorker, LEASE_TTL, Start, ToWorker};
use super::storage_watchdog::StorageWatchdog;
use crate::checks;
use crate::identity::Identity;
use crate::ledger::{PdLedger, Plan, WorkerRole};
use crate::proof::{Method, Verifier};
use crate::proven_ledger::ProvenLedger;
use crate::registration::Registration;
use crate::snapshot_fetch::SnapshotFetch;
use crate::stalls::Stalls;
use crate::store_access::StoreAccess;
use crate::target::{ClusterTarget, TargetOptions};
use crate::write::engine_options;

/// If revoking the lease takes longer, it is left to expire.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);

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
    let session = Session {
        host,
        command: Connection::new(sender),
        rate: Arc::default(),
        stalls,
    };
    let cluster_id = host.cluster.pd.cluster_id();
    session.command.send(FromWorker::Hello { cluster_id }).await;
    let start = match session.next_start(&mut inbound).await {
        Ok(start) => start,
        Err(reason) => return tracing::info!(reason, "the worker has left the restore"),
    };

    let lease = Lease::existing(
        host.cluster.etcd.clone(),
        start.lease,
        LEASE_TTL,
        Instant::now(),
    );
    // Planning blocks this thread, so another one renews the lease.
    let renewal = tokio::spawn(lease.clone().keep_alive(LEASE_TTL / 4));
    let work = async {
        match Box::pin(session.restore(&start)).await {
            Ok(()) => session.command.send(FromWorker::Finished).await,
            Err(failure) => session.command.fail(&failure).await,
        }
        // The command ends the lease first, after it has noted which partitions this worker had.
        std::future::pending().await
    };
    let ended = tokio::select! {
        biased;
        ended = session.next_start(&mut inbound) => ended,
        never = work => never,
    };
    renewal.abort();
    lease.end(REVOKE_TIMEOUT).await;
    let reason = ended.err();
    tracing::info!(reason, "the worker has left the restore");
}

impl Session<'_> {
    /// Handles the messages of the command until one is a start. The error is why the call has ended.
    async fn next_start(&self, inbound: &mut Streaming<ToWorker>) -> Result<Box<Start>, String> {
        loop {
            match protocol::receive(inbound).await? {
                ToWorker::Start(start) => return Ok(start),
                ToWorker::Heartbeat { rate } => self.rate.store(rate, Relaxed),
                ToWorker::MayWrite => self.command.allow_writing(),
            }
        }
    }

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
        let plan = LogSource::new(&timeline, &when, &KeySelection::Logged, &policy)
            .open()
            .await?;
        if begun.difference(&Identity::of(&plan, versions)).is_some()
            || protocol::fingerprint(&plan) != start.fingerprint
        {
            let what = "the worker and the command find different data at this URL";
            return Err(Failure::new(Code::OtherRestoreBegun, what).at(uri));
        }
        Ok(plan)
    }

    async fn restore(&self, start: &Start) -> Result<(), Failure> {
        let plan = Plan::read_unfinished(&self.host.cluster).await?;
        let begun = plan.ok_or_else(crate::ledger::progress::none)?.identity;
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
            registration,
            access,
        };
        tokio::select! {
            result = Box::pin(self.write(start, joined, storage.clone())) => result,
            failure = storage.stalled(self.host.storage_timeout) => Err(failure),
        }
    }

    async fn write(
        &self,
        start: &Start,
        joined: Joined,
        storage: SharedStorage,
    ) -> Result<(), Failure> {
        let cluster = &self.host.cluster;
        let Joined {
            begun,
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
        self.command.note_joined();
        tracing::info!(archive = plan.slices.uri, "the worker has joined a restore");

        let import =
            ImportClient::new(StoreChannels::new(cluster.pd.clone())).with_rate(self.rate.clone());
        // The stores get the credentials of the command, never those of the worker.
        let snapshot = match &plan.base {
            Some(base) if start.stores_fetch => Some(SnapshotFetch::new(
                access,
                base,
                cluster,
                import.clone(),
                self.stalls.clone(),
            )),
            _ => None,
        };
        let target_options = TargetOptions {
            snapshot,
            confirms_changes: start.verification == Method::Changes,
            stalls: self.stalls.clone(),
            command: Some(&self.command),
            ..TargetOptions::default()
        };
        let target = ClusterTarget::new(cluster, &registration, import, target_options);
        let role = WorkerRole {
            command: &self.command,
            start,
            fence: registration.conditions(),
        };
        let shared = PdLedger::new(cluster, &plan, versions, start.verification, start.lease);
        let shared = shared.for_worker(role);
        let ledger = ProvenLedger {
            ledger: &shared,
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
        plan.write_to(&target, writing, options, Arc::default())
            .await
            .map(drop)
    }
}
