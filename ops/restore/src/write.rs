//! Writes what a plan reads into a cluster, whose stores are in import mode meanwhile, and reads it back.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pitr_catalog::summary;
use pitr_cluster::import::ImportClient;
use pitr_cluster::stores::StoreChannels;
use pitr_failure::restore::{interrupted, stopped};
use pitr_failure::{Code, Failure};
use pitr_notation::ranges;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::restore::{KnownFiles, MemoryLedger, Outcome};
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_restore_worker::{Progress, Report, RestoreOptions};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::rate::{self, Limited};
use pitr_tikv::juicefs;

use super::import_mode::ImportMode;
use super::ledger::PdLedger;
use super::proof::{Method, Proof, Verifier};
use super::proven_ledger::ProvenLedger;
use super::registration::Registration;
use super::snapshot_fetch::SnapshotFetch;
use super::staging::Staged;
use super::target::{ClusterTarget, TargetOptions};
use super::workers::{self, Restore, WorkerProgress, WorkerReport};
use super::{Options, StopSignal, spread_regions, transactions};

/// Attempts of one request to the storage or the target, 2 s apart: about 20 minutes.
const TARGET_ATTEMPTS: u32 = 600;
/// The smallest batch that a rate limit leads to.
const MIN_BATCH_BYTES: u64 = 1 << 20;

/// What was written.
pub struct Written {
    /// Numbers and digests.
    pub report: Report,
    /// Records that were left out because of newer versions.
    pub superseded: u64,
    /// What readers of the target see, or why it could not be read.
    pub proof: Result<Proof, Failure>,
    /// The weakest method by which a part was compared.
    pub verified_by: Method,
    /// The JuiceFS volumes that the target has now, by their paths.
    pub volumes: BTreeSet<String>,
    /// The id of the volume, if one was restored next to live data.
    pub volume_id: Option<String>,
    /// Whether this process does what is left to do. Another one does if several worked on the restore.
    pub finishes: bool,
    /// What each worker of the target did.
    pub workers: Vec<WorkerReport>,
    /// How long it took.
    pub elapsed: Duration,
    /// For how long of this only the last partitions were read back.
    pub elapsed_after_writing: Duration,
}

/// Writes everything, and reads it back. If `stop` ends first, the target's stores still leave import mode, and the failure says
/// what the target holds.
pub async fn write(
    cluster: &Cluster,
    plan: &CheckedState,
    options: &Options,
    registration: &Registration,
    progress: Arc<Progress>,
    workers: &WorkerProgress,
    stop: StopSignal,
) -> Result<Written, Failure> {
    let began = Instant::now();
    // Import mode slows down whoever uses the stores.
    let mode = if plan.is_part {
        None
    } else {
        Some(ImportMode::enter(cluster).await)
    };
    let volumes = plan.volumes();
    let shared = PdLedger::new(
        cluster,
        plan,
        options.versions,
        options.verification,
        registration.lease(),
    );
    let alone = MemoryLedger::default();
    let ledger = ProvenLedger {
        ledger: if plan.volume.is_some() {
            &alone
        } else {
            &shared
        },
        cluster,
        verifier: Verifier::new(options.verification),
        volumes,
        restored: plan.restored,
        ranges: plan.target_ranges(),
        stop: stop.clone(),
        stalls: Arc::default(),
        state: Mutex::default(),
    };
    let known_files = match options.snapshot_access {
        Some(_) => plan.summary().await,
        None => summary::empty(),
    };
    let work = Work {
        cluster,
        plan,
        options,
        registration,
        workers,
        ledger: &ledger,
        known_files: &known_files,
        progress: &progress,
    };
    let ended = work.ingest(stop).await;
    let elapsed_after_writing = ledger.since_last_write();
    if let Some(mode) = mode {
        mode.leave().await;
    }
    let outcome = ended?;
    if let Err(refusal) = registration.confirm().await
        && matches!(refusal.code, Code::TargetIsLogged | Code::ImportRunning)
    {
        // A log that began during the last ingest lacks it.
        let (_, records) = progress.ingested_amount();
        return Err(stopped(refusal, progress.target_touched(), records));
    }
    let mut restored = volumes.restored();
    let proof = ledger.into_proof();
    if let (Some(snapshot), Ok(proof)) = (&plan.base, &proof) {
        let holds = proof.holds(&outcome.report.expected_scan);
        if holds && known_files.has_more() {
            summary::store_if_possible(snapshot, &known_files).await;
        } else if !holds && known_files.was_used() {
            summary::remove(snapshot).await;
        }
    }
    // The proof covers every key, also those that the stores fetched or another process wrote.
    restored.extend(proof.iter().flat_map(|proof| proof.volumes.clone()));
    restored.extend(shared.volumes());
    if !shared.knows_all_volumes() && (shared.is_shared() || known_files.was_used()) {
        restored.extend(search_volumes(cluster, plan).await?);
    }
    Ok(Written {
        report: outcome.report,
        superseded: outcome.superseded,
        proof,
        verified_by: shared.verified_by(),
        volumes: restored,
        workers: workers.reports(),
        elapsed: began.elapsed(),
        elapsed_after_writing,
        finishes: plan.volume.is_some() || shared.finishes().await?,
        volume_id: plan
            .volume
            .as_ref()
            .and_then(|volume| volumes.id_of(&volume.to)),
    })
}

/// Looks for volumes in a target that was not read back completely.
async fn search_volumes(cluster: &Cluster, plan: &CheckedState) -> Result<Vec<String>, Failure> {
    let restored = plan.target_keys();
    let found = juicefs::all_volumes(cluster, cluster.now().await?).await?;
    let is_restored = |path: &String| ranges::overlap(&restored, &juicefs::range_of(path));
    Ok(found.into_iter().filter(is_restored).collect())
}

/// What a process needs to work on a restore.
struct Work<'a> {
    cluster: &'a Cluster,
    plan: &'a CheckedState,
    options: &'a Options,
    registration: &'a Registration,
    workers: &'a WorkerProgress,
    ledger: &'a ProvenLedger<'a>,
    known_files: &'a KnownFiles,
    progress: &'a Arc<Progress>,
}

impl Work<'_> {
    async fn ingest(&self, stop: StopSignal) -> Result<Outcome, Failure> {
        let (plan, options, progress) = (self.plan, self.options, self.progress);
        let stores = StoreChannels::new(self.cluster.pd.clone());
        let rate = Arc::new(AtomicU64::new(options.rate_limit));
        let import = ImportClient::new(stores).with_rate(rate.clone());
        let by_transactions = plan.volume.is_some()
            && transactions::are_needed(self.cluster, options.versions).await?;
        let staging = options.staging.as_ref().filter(|_| !by_transactions);
        let staged = staging.map(|staging| {
            let stalls = self.ledger.stalls.clone();
            Staged::new(staging, self.cluster, import.clone(), plan.restored, stalls)
        });
        let snapshot = options
            .snapshot_access
            .as_ref()
            .zip(plan.base.as_ref())
            .filter(|_| !by_transactions)
            .map(|(access, base)| {
                let stalls = self.ledger.stalls.clone();
                SnapshotFetch::new(access.clone(), base, self.cluster, import.clone(), stalls)
                    .rewriting_files(staging.is_some())
            });
        let stores = self
            .cluster
            .tikv_stores()
            .await
            .map_or(0, |stores| stores.len());
        let target_options = TargetOptions {
            staged: staged.as_ref(),
            snapshot,
            confirms_changes: options.verification == Method::Changes && plan.volume.is_none(),
            writes_transactions: by_transactions,
            stores,
            stalls: self.ledger.stalls.clone(),
            command: None,
        };
        let target = ClusterTarget::new(self.cluster, self.registration, import, target_options);
        let restoring = async {
            if let Some(staged) = &staged {
                staged
                    .begin(&plan.target_ranges(), &options.temp_dir)
                    .await?;
            }
            let region_bytes = spread_regions::region_bytes(self.cluster).await;
            let engine = RestoreOptions {
                // A store that is away for a while costs no more than that time.
                attempts: TARGET_ATTEMPTS,
                ..engine_options(plan, &options.temp_dir, options.rate_limit)
            };
            let writing = Writing {
                versions: options.versions,
                ledger: Some(self.ledger),
                region_bytes,
                index: None,
                known_files: Some(self.known_files),
                is_durable: true,
                needs_scan_digest: true,
            };
            let restore = Restore {
                plan,
                options,
                registration: self.registration,
                writing,
                engine: &engine,
                ledger: self.ledger,
                target: &target,
                rate: &rate,
                progress,
                workers: self.workers,
            };
            Box::pin(workers::delegate(restore)).await?;
            plan.write_to(&target, writing, engine, progress.clone())
                .await
        };
        let mut restoring = Box::pin(restoring);
        let following = rate::follow(self.cluster, Limited::Restores, &rate);
        let ended = tokio::select! {
            ended = &mut restoring => Some(ended),
            () = stop => None,
            never = following => match never {},
        };
        let ended = match ended {
            // Only proofs were left, and the same signal has ended them.
            None if self.ledger.is_written() => Some(restoring.await),
            ended => {
                // Nothing may be ingested after the way back to normal mode.
                drop(restoring);
                ended
            }
        };
        target.end(matches!(ended, Some(Ok(_)))).await;
        if let Some(staged) = staged {
            staged.end().await;
        }
        let (_, records) = progress.ingested_amount();
        ended.unwrap_or_else(|| Err(interrupted(progress.target_touched(), records)))
    }
}

/// The options of the engine for a restore into a cluster.
pub(super) fn engine_options(
    plan: &CheckedState,
    temp_dir: &Path,
    rate_limit: u64,
) -> RestoreOptions {
    let mut worker = plan.worker_options(temp_dir.to_owned());
    worker.sst = Arc::new(RocksSstFactory::for_tikv());
    if rate_limit > 0 {
        // What was under way to a region that splits has to be sent again, so that is kept small.
        let batch = worker.batch_bytes.min(rate_limit / 2);
        worker.batch_bytes = batch.max(MIN_BATCH_BYTES);
        worker.sst_bytes = worker.sst_bytes.min(worker.batch_bytes);
    }
    worker
}
