//! The steps of every restore, in their order.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use pitr_cluster::tls::Security;
use pitr_failure::restore::{self, interrupted};
use pitr_failure::{Advice, Code, Failure};
use pitr_format::catalog::evidence::Listing;
use pitr_format::{EncodedRange, RawRange, Ts};
use pitr_notation::time;
use pitr_reader::tidb::{may_have_schema, unreadable};
use pitr_reader::{CheckedState, KeySelection, LogSource, LogState, Purpose, Warning};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::{Env, Progress};
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::raw_keys::RawKeys;
use pitr_tikv::cluster::{Cluster, tidb};
use pitr_tikv::juicefs::{self, MetadataUrls};
use tokio::time::sleep;

use super::archived_volumes::refuse_missing_volume;
use super::completion::Baseline;
use super::identity::Identity;
use super::proof::{self, Method, Proof};
use super::registration::{RegisteredRestore, Registration};
use super::staging::Staging;
use super::store_access::StoreAccess;
use super::store_space::{RestoredBytes, StoreSpace};
use super::volume_restore::{VolumeOrigin, VolumeRestore};
use super::workers::{WorkerProgress, WorkerSource};
use super::write::{Written, write};
use super::{checks, juicefs_counters, ledger, tiflash, transactions};

/// How long a restore still tries, after a stop signal, to keep restored volumes from overwriting files of living ones.
const COUNTERS_GRACE: Duration = Duration::from_secs(5);
const SEPARATED_EARLIER: &str = "`--keep-counters` has no effect, because this restore was begun without it and has already changed its volumes";

/// A restore: from where, into which cluster, and how.
pub struct Job {
    /// What is restored.
    pub source: Source,
    /// Into which cluster.
    pub target: TargetCluster,
    /// How.
    pub options: Options,
    /// Ends the restore when it completes.
    pub stop: StopSignal,
}

/// What is restored.
#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "there is one for each restore")]
pub enum Source {
    /// A log up to a moment, or one volume of it.
    Log(Box<LogSource>),
    /// A snapshot alone.
    Snapshot(Base, Env),
}

/// The cluster that a restore writes to. It is connected to when everything else is known to be in order.
pub struct TargetCluster {
    /// Addresses of PD.
    pub endpoints: Vec<String>,
    /// Certificates.
    pub security: Security,
    /// How clients of JuiceFS reach it.
    pub metadata_urls: MetadataUrls,
    /// How to reach the archives of its logs.
    pub clouds: CloudAccess,
}

/// How a restore is done.
#[derive(Clone)]
pub struct Options {
    /// Where sort runs and SST files wait.
    pub temp_dir: PathBuf,
    /// Bytes a second that each store may be sent; 0 = no limit.
    pub rate_limit: u64,
    /// The storage from which the stores fetch the files; `None` = the files are sent to them.
    pub staging: Option<Staging>,
    /// How the stores reach the snapshot, if they are to fetch its files themselves; `None` = these are sent to them.
    pub snapshot_access: Option<StoreAccess>,
    /// Lets the workers of the target restore a whole log; `None` = this process restores everything.
    pub workers: Option<WorkerSource>,
    /// Let restored volumes name their next files as the living ones do.
    pub keep_counters: bool,
    /// Which versions of each key are restored.
    pub versions: Versions,
    /// How the target is compared with the archive.
    pub verification: Method,
    /// The caller has checked the target, so only the ledger repeats that, before the first write.
    pub was_found_empty: bool,
    /// The caller has more to do, and then calls [`completion::record`](super::completion::record).
    pub defers_completion: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            temp_dir: std::env::temp_dir(),
            rate_limit: 0,
            staging: None,
            snapshot_access: None,
            workers: None,
            keep_counters: false,
            versions: Versions::Newest,
            verification: Method::default(),
            was_found_empty: false,
            defers_completion: false,
        }
    }
}

/// Completes when the restore should stop, for example after a signal.
pub type StopSignal = Shared<BoxFuture<'static, ()>>;

/// What happens during a restore, for the caller to show.
pub enum Event<'a> {
    /// A restore of this moment that was interrupted is resumed.
    Resuming(Ts),
    /// RawKV data of the source is not in the archive.
    RawKeysMissing(&'a RawKeys),
    /// What must be read before anything is restored.
    Warning(&'a str),
    /// Writing begins; the progress moves until the next event.
    Writing {
        /// What is restored.
        plan: &'a CheckedState,
        /// Its progress.
        progress: &'a Arc<Progress>,
        /// That of each worker.
        workers: &'a Arc<WorkerProgress>,
    },
    /// Everything was written.
    Written(&'a Written),
}

/// A restore that wrote everything.
pub struct Restored {
    /// What was restored.
    pub plan: CheckedState,
    /// The target.
    pub cluster_id: u64,
    /// What was written.
    pub written: Written,
    /// What readers of the target see; `None` if it could not be read.
    pub proof: Option<Proof>,
    /// What must be read before the target is used.
    pub warnings: Vec<Advice>,
    /// Whether the target shows what the archive holds, and that is proven to be exact.
    pub is_verified: bool,
    /// Why the restore is no success all the same.
    pub problem: Option<Failure>,
    /// What a repeated command compares the target with.
    pub(super) baseline: Option<Baseline>,
}

/// A restore that is planned, and the restore of a volume that it resumes.
struct Planned {
    plan: CheckedState,
    cluster: Cluster,
    origin: Option<VolumeOrigin>,
}

/// What `--dry-run` shows.
pub struct Preview {
    /// What would be restored.
    pub plan: CheckedState,
    /// Why the restore would be refused.
    pub refusal: Option<Failure>,
    /// The target, if one was given.
    pub cluster: Option<Cluster>,
}

/// Returns whether some keys of the archive of `source_cluster` can be restored into a cluster by ingesting files. Otherwise they need
/// transactions, because its other keys may be in use.
pub async fn can_ingest(
    cluster: &Cluster,
    source_cluster: Option<u64>,
    keys: &[RawRange],
) -> Result<bool, Failure> {
    let ranges = EncodedRange::of_user_keys(keys);
    let (tasks, _) = cluster.tasks.list().await?;
    let is_logged = tasks.iter().any(|task| task.logs_any_of(&ranges));
    if source_cluster == Some(cluster.pd.cluster_id()) || is_logged {
        return Ok(false);
    }

    // An unfinished restore has to be resumed first, and a repeated one shows its result.
    let is_same = |plan: ledger::Plan| plan.identity.target_ranges() == ranges;
    let is_begun = ledger::Plan::read_unfinished(cluster).await?.is_some()
        || ledger::Plan::read_complete(cluster)
            .await?
            .is_some_and(is_same);
    Ok(is_begun
        || !transactions::are_needed(cluster, Versions::Newest).await?
        || cluster
            .kv()
            .first_leftover(vec![EncodedRange::ALL])
            .await?
            .is_none())
}

/// Plans a restore, also one that would be refused for gaps, and checks its target as [`run`] does.
pub async fn preview(
    mut source: LogSource,
    target: Option<&TargetCluster>,
    options: &Options,
    events: &dyn Fn(Event<'_>),
) -> Result<Preview, Failure> {
    let accepts_gaps = std::mem::replace(&mut source.policy.accept_gaps, true);
    let (mut plan, cluster, checked) = match target {
        Some(target) => {
            let planned = plan(&Source::Log(Box::new(source)), target).await?;
            let checked = admit(&planned, target, options, events).await.map(drop);
            (planned.plan, Some(planned.cluster), checked)
        }
        None => {
            let plan = source.open().await?;
            let checked = refuse_nothing(&plan, options).await;
            (plan, None, checked)
        }
    };
    if may_have_schema(&plan)
        && let Err(failure) = plan.examine_ddl(&options.temp_dir).await
    {
        tracing::warn!(
            reason = failure.what,
            "the archive cannot be searched for DDL jobs of TiDB"
        );
    }
    let refusal = match plan.refuse_gaps() {
        Err(missing) if !accepts_gaps => Some(missing),
        _ => checked.err(),
    };
    Ok(Preview {
        plan,
        refusal,
        cluster,
    })
}

/// Runs a restore. An error means that not everything was written, and its effect states what the target holds.
pub async fn run(job: Job, events: &dyn Fn(Event<'_>)) -> Result<Restored, Failure> {
    let Job {
        source,
        target,
        options,
        stop,
    } = job;
    let mut planned = unless_stopped(&stop, plan(&source, &target)).await?;
    let reviewing = async {
        planned.plan.review_schema_changes(&options.temp_dir).await;
        Ok(())
    };
    unless_stopped(&stop, Box::pin(reviewing)).await?;
    let (registration, written) = loop {
        let volume = unless_stopped(&stop, prepare(&planned, &target, &options, events)).await?;
        let progress = Arc::new(Progress::default());
        let attempt = attempt(&planned, volume, &options, (&progress, &stop), events);
        match (attempt.await, &source) {
            (Ok(written), _) => break written,
            (Err(failure), Source::Log(source)) if !progress.target_touched() => {
                planned.plan = unless_stopped(&stop, source.reopen(planned.plan, failure)).await?;
            }
            (Err(failure), _) => return Err(failure),
        }
    };
    let Planned { plan, cluster, .. } = planned;

    let was_separated = options.keep_counters
        && written.finishes
        && unless_stopped(&stop, is_separated(&cluster, &plan, &written.volumes))
            .await
            .unwrap_or(false);
    if was_separated {
        events(Event::Warning(SEPARATED_EARLIER));
    }
    let keeps_counters = options.keep_counters && !was_separated;
    let renamed = if keeps_counters || !written.finishes {
        Ok(())
    } else {
        rename_next_files(&cluster, &written.volumes, &stop).await
    };
    if written.finishes {
        registration.complete(written.volume_id.clone()).await;
    }
    if plan.volume.is_none() && !options.defers_completion {
        ledger::complete(&cluster, &Identity::of(&plan, options.versions)).await;
    }
    registration.leave().await;
    events(Event::Written(&written));

    let keeps_counters = keeps_counters || renamed.is_err();
    let mut baseline = None;
    if options.defers_completion && written.finishes {
        let taking = Baseline::take(&cluster, &plan, &written, keeps_counters);
        baseline = unless_stopped(&stop, taking).await.ok();
    }
    let mut restored = Restored {
        baseline,
        warnings: warnings(&plan, &target, &written.volumes, keeps_counters),
        plan,
        cluster_id: cluster.pd.cluster_id(),
        proof: None,
        is_verified: false,
        problem: None,
        written,
    };
    match restored.written.proof.clone() {
        Ok(proof) => {
            let searched = restored.plan.find_r_keys(&cluster).await;
            let examining = examine_tidb(&cluster, &mut restored, &options.temp_dir);
            let examined = Box::pin(examining).await;
            restored.problem = restored.judge(&proof).and(searched).and(examined).err();
            restored.proof = Some(proof);
        }
        Err(failure) => {
            let (plan, report) = (&restored.plan, &restored.written.report);
            let keys = plan.target_keys();
            // A volume may have been written with new timestamps.
            let at = plan.volume.is_none().then_some(plan.restored);
            let failure = proof::unverified(failure, at, &keys, &report.expected_scan);
            restored.problem = Some(failure);
        }
    }
    let trust = restored.plan.trust(Purpose::Keys);
    restored.is_verified = restored.problem.is_none() && trust.is_exact();
    record(&restored).await;
    // Only one failure is reported, and a lack of proof is the least.
    restored.problem = restored.problem.or(renamed.err()).or(trust.require().err());
    Ok(restored)
}

/// Returns whether an interrupted run without `--keep-counters` has begun to guard the volumes. Half a guard must not remain.
async fn is_separated(
    cluster: &Cluster,
    plan: &CheckedState,
    volumes: &BTreeSet<String>,
) -> Result<bool, Failure> {
    // The keys of a single volume may have new timestamps, and such a restore is not resumed after its last write.
    if volumes.is_empty() || plan.volume.is_some() {
        return Ok(false);
    }
    let ranges = plan.target_ranges();
    let own = juicefs_counters::own_changes(cluster, volumes, &ranges, plan.restored).await?;
    Ok(own.before != own.after)
}

/// Runs a step before which nothing was written.
async fn unless_stopped<T>(
    stop: &StopSignal,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        done = step => done,
        () = stop.clone() => Err(interrupted(false, 0)),
    }
}

/// Plans the restore. One that is repeated gets the time and the snapshot of the one that has begun in the target.
async fn plan(source: &Source, target: &TargetCluster) -> Result<Planned, Failure> {
    let source = match source {
        Source::Log(source) => source,
        Source::Snapshot(base, env) => {
            return Ok(Planned {
                plan: CheckedState::of_snapshot(base.clone(), env.clone()).await?,
                cluster: target.connect().await?,
                origin: None,
            });
        }
    };
    let found = async {
        let cluster = target.connect().await?;
        let (origin, begun) = if let KeySelection::Volume(rename) = &source.keys {
            let origin = VolumeOrigin::read_unfinished(&cluster, &rename.to).await?;
            let begun = origin.as_ref().and_then(|origin| origin.identity.clone());
            (origin, begun)
        } else {
            (
                None,
                ledger::Plan::read_unfinished(&cluster)
                    .await?
                    .map(|plan| plan.identity),
            )
        };
        Ok::<_, Failure>((cluster, origin, begun))
    }
    .await;
    let begun = found.as_ref().ok().and_then(|(_, _, begun)| begun.as_ref());
    // Problems of the archive are reported before those of the target.
    let plan = Identity::open_after(begun, source).await?;
    let (cluster, origin, _) = found?;
    Ok(Planned {
        plan,
        cluster,
        origin,
    })
}

/// Reports what is known of the plan, and checks the target.
async fn prepare(
    planned: &Planned,
    target: &TargetCluster,
    options: &Options,
    events: &dyn Fn(Event<'_>),
) -> Result<Option<VolumeRestore>, Failure> {
    let plan = &planned.plan;
    if let Some(raw_keys) = plan.log.as_ref().and_then(|log| log.raw_keys.as_ref()) {
        events(Event::RawKeysMissing(raw_keys));
    }
    for warning in plan.warnings().iter().filter(|it| !it.is_accepted_risk()) {
        events(Event::Warning(&warning.to_string()));
    }
    admit(planned, target, options, events).await
}

/// Every check before the first write.
async fn admit(
    Planned {
        plan,
        cluster,
        origin,
    }: &Planned,
    target: &TargetCluster,
    options: &Options,
    events: &dyn Fn(Event<'_>),
) -> Result<Option<VolumeRestore>, Failure> {
    let identity = Identity::of(plan, options.versions);
    let mut volume = None;
    if let Some(rename) = plan.volume.clone() {
        if let Some(origin) = origin {
            origin.refuse_other(&rename, &identity)?;
            events(Event::Resuming(plan.restored));
        }
        let begun = origin.as_ref().and_then(|origin| origin.identity.clone());
        volume = Some(VolumeRestore {
            rename,
            clouds: target.clouds.clone(),
            is_resumed: origin.is_some(),
            identity: begun.or(Some(identity.clone())),
        });
    }
    check_target(plan, &identity, cluster, volume.as_ref(), options, events).await?;
    refuse_nothing(plan, options).await?;
    Ok(volume)
}

/// Registers the restore and writes everything. After a failure it is no longer registered.
async fn attempt(
    Planned { plan, cluster, .. }: &Planned,
    volume: Option<VolumeRestore>,
    options: &Options,
    (progress, stop): (&Arc<Progress>, &StopSignal),
    events: &dyn Fn(Event<'_>),
) -> Result<(Registration, Written), Failure> {
    let workers = &Arc::default();
    events(Event::Writing {
        plan,
        progress,
        workers,
    });
    let subject = Identity::of(plan, options.versions).subject;
    let restore = RegisteredRestore {
        archive: plan.slices.uri.clone(),
        restored: plan.restored,
        ranges: plan.target_ranges(),
        shared_name: volume.is_none().then(|| subject.registered_name()),
        volume,
    };
    let registration = Registration::enter(cluster, restore).await?;
    let failure = match write(
        cluster,
        plan,
        options,
        &registration,
        progress.clone(),
        workers,
        stop.clone(),
    )
    .await
    {
        Ok(written) if written.report.written > 0 => return Ok((registration, written)),
        Ok(_) => plan.nothing_to_read(),
        Err(failure) => failure,
    };
    registration.leave().await;
    Err(match &plan.volume {
        Some(volume) if progress.target_touched() => restore::of_volume(failure, &volume.to),
        _ => failure,
    })
}

impl TargetCluster {
    async fn connect(&self) -> Result<Cluster, Failure> {
        Cluster::connect(&self.endpoints, &self.security).await
    }
}

/// Refuses a restore that would bring nothing: it must not look like a success.
pub(super) async fn refuse_nothing(plan: &CheckedState, options: &Options) -> Result<(), Failure> {
    if let (Some(volume), Some(log)) = (&plan.volume, &plan.log) {
        refuse_missing_volume(plan, log, &volume.from, &options.temp_dir).await?;
    }
    if plan.is_empty() {
        return Err(plan.nothing_to_read());
    }
    Ok(())
}

/// Refuses a target that cannot take the data.
async fn check_target(
    plan: &CheckedState,
    identity: &Identity,
    cluster: &Cluster,
    volume: Option<&VolumeRestore>,
    options: &Options,
    events: &dyn Fn(Event<'_>),
) -> Result<(), Failure> {
    let ranges = plan.target_ranges();
    // Transactions need only a majority of the replicas.
    let by_transactions =
        volume.is_some() && transactions::are_needed(cluster, options.versions).await?;
    if !by_transactions {
        checks::reachable(cluster, &ranges).await?;
    }
    if let Some(volume) = volume {
        let to_be_empty: &[EncodedRange] = if volume.is_resumed { &[] } else { &ranges };
        checks::living_target(cluster, plan.restored, to_be_empty).await?;
        return volume.refuse_changed(cluster, plan.restored).await;
    }
    let begun = ledger::Plan::read_unfinished(cluster).await?;
    let is_resumed = begun.as_ref().is_some_and(|begun| begun.is_of(identity));
    let other = match &begun {
        Some(begun) => begun.refuse_other(cluster, identity).await.err(),
        None => None,
    };
    let skips_search = is_resumed || other.is_some() || options.was_found_empty;
    let checked = checks::target(cluster, &identity.subject, &ranges, skips_search).await;
    match (checked, other) {
        (Err(running), Some(other)) if running.code == Code::ImportRunning => {
            let what = format!("{}; {} ({})", running.what, other.what, other.place);
            return Err(Failure { what, ..running });
        }
        (Err(failure), _) | (Ok(()), Some(failure)) => return Err(failure),
        (Ok(()), None) => {}
    }
    if is_resumed {
        events(Event::Resuming(plan.restored));
        return Ok(());
    }
    let room = StoreSpace::of(cluster).await?;
    if let Some(warning) = room.judge(&RestoredBytes::of(plan, options.versions))? {
        events(Event::Warning(&warning));
    }
    Ok(())
}

/// Keeps the restored volumes from overwriting files of the living ones. A stop does not end this at once.
async fn rename_next_files(
    cluster: &Cluster,
    volumes: &BTreeSet<String>,
    stop: &StopSignal,
) -> Result<(), Failure> {
    if volumes.is_empty() {
        return Ok(());
    }
    let renaming = async {
        let now = cluster.now().await?;
        juicefs_counters::separate_from_originals(cluster, volumes, now).await
    };
    let stopped = async {
        stop.clone().await;
        sleep(COUNTERS_GRACE).await;
    };
    let renamed = tokio::select! {
        renamed = renaming => renamed,
        () = stopped => Err(Failure::new(Code::Interrupted, "ended by a signal")),
    };
    renamed.map_err(|failure| {
        let what = format!(
            "restored, but a JuiceFS volume could still overwrite or delete contents of the live volume: {}",
            failure.what
        );
        Failure { what, ..failure }.action("do not mount it for writing; restore it again")
    })
}

/// What must be known before somebody uses the target.
fn warnings(
    plan: &CheckedState,
    target: &TargetCluster,
    volumes: &BTreeSet<String>,
    keeps_counters: bool,
) -> Vec<Advice> {
    let describe = |warning: &Warning| {
        match warning {
        // Next to live data, a full copy would overwrite it.
        Warning::ChangesOnly(_) if plan.volume.is_none() => format!(
            "{warning} If `br backup txn` took a snapshot of the source between then and {}, restore it now into this \
             same target to complete the data:\n  br restore txn -u {} -s SNAPSHOT_URL",
            time::show(plan.restored).local,
target.endpoints.join(",")).into(),
_ => Advice::from(warning),
    }
    };
    let mut warnings: Vec<_> = plan.warnings().iter().map(describe).collect();
    let urls = &target.metadata_urls;
    warnings.extend(juicefs::warning_of_restored(volumes, urls, keeps_counters));
    warnings
}

impl Restored {
    /// Fails if the target does not show what the archive holds, or if that is not everything.
    fn judge(&self, proof: &Proof) -> Result<(), Failure> {
        let judged = proof::judge(proof, &self.written.report.expected_scan);
        judged.map_err(|failure| match &self.plan.volume {
            // Others use the cluster.
            Some(volume) => failure
                .effect(format!("do not use the volume {:?}", volume.to))
                .action("remove it with `--remove-volume --yes` and restore it again; make sure that no client mounts it meanwhile"),
            None => failure,
        })?;
        let Err(missing) = self.plan.trust(Purpose::Keys).require_no_known_loss() else {
            return Ok(());
        };
        let what = format!("restored, but {}", missing.what);
        if matches!(
            missing.code,
            Code::TidbNotVerified | Code::RestoredAroundGaps
        ) {
            return Err(Failure { what, ..missing });
        }
        Err(Failure::new(Code::RestoredAroundGaps, what).at(missing.place))
    }
}

/// Judges the DDL jobs if the target has data of TiDB, which may be wrong although its keys are right.
async fn examine_tidb(
    cluster: &Cluster,
    restored: &mut Restored,
    temp_dir: &Path,
) -> Result<(), Failure> {
    let is_whole_log = restored.plan.log.is_some() && !restored.plan.is_part;
    if !is_whole_log || cluster.kv().tidb_schema().await?.is_none() {
        return Ok(());
    }
    restored.warnings.push(tidb::BEFORE_START.into());
    restored.warnings.extend(tiflash::warning(cluster).await);
    let examined = restored.plan.examine_ddl(temp_dir).await;
    examined.map_err(|failure| unreadable(&failure))
}

/// Leaves the result in the archive of a log, where `status` finds it.
async fn record(restored: &Restored) {
    let plan = &restored.plan;
    let (Some(LogState { timeline, .. }), None) = (&plan.log, plan.long_term()) else {
        return;
    };
    let outcome = match restored.log_report() {
        None => "restored, but not proved",
        Some(_) if restored.problem.is_none() => "restored",
        Some(_) => "not restored as the archive has it",
    };
    let listing = Listing::new("restore point", timeline.now(), plan.restored, outcome, &[]);
    let recording = timeline.record_evidence(|evidence| evidence.put_partial_listing(&listing));
    if let Err(failure) = recording.await {
        tracing::info!(reason = failure.one_line(), "the result is not recorded");
    }
}
