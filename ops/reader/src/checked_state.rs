//! The state of an archive at one point in time, after all checks that need no records. The others run while it is read.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use pitr_archive::coverage::Completeness;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::snapshots::head::{Head, wanted};
use pitr_archive::states::State;
use pitr_archive::verdict::{self, Cause, Facts, Purpose};
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::snapshot_folders::{folder_of, list_path};
use pitr_catalog::states::examination;
use pitr_catalog::volumes_read::VolumesRead;
use pitr_catalog::{Timeline, summary};
use pitr_failure::restore::{restore_failure, stopped};
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_format::catalog::{Catalog, UnloggedChange, UnloggedKind};
use pitr_format::object_name::ROOT_DIR;
use pitr_format::{EncodedRange, RawRange, Ts};
use pitr_notation::{ranges, time};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::reader::{PartitionReader, PartitionVisitor};
use pitr_restore_worker::restore::{
    KnownFiles, Ledger, MemoryLedger, Outcome, Partition, PartitionIndex, PartitionSource,
    SharedRestore, Versions, target_ranges,
};
use pitr_restore_worker::target::Target;
use pitr_restore_worker::{Env, Plan, Progress, RestoreError, RestoreOptions};
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::raw_keys::RawKeys;
use pitr_tikv::cluster::{Cluster, scan};

use crate::completeness::proof::LogProof;
use crate::request::{RequestedTime, VolumeRename};
use crate::tidb::report::DdlReport;
use crate::trust::{Consent, Trust};
use crate::warning::Warning;

/// How a state is read, or written to a target.
#[derive(Clone, Copy)]
pub struct Writing<'a> {
    /// Which versions of each key.
    pub versions: Versions,
    /// What is left to do; everything if `None`.
    pub ledger: Option<&'a dyn Ledger>,
    /// How large the regions of the target should be; as large as a batch if `None`.
    pub region_bytes: Option<u64>,
    /// The result of [`CheckedState::index`].
    pub index: Option<&'a PartitionIndex>,
    /// Files of the snapshot that were read before.
    pub known_files: Option<&'a KnownFiles>,
    /// Whether the target outlasts a failure, which then has to state what it holds.
    pub is_durable: bool,
    /// Whether the scan digest of the result is shown or stored. If not, only its count and its cheaper forms are computed.
    pub needs_scan_digest: bool,
}

impl Default for Writing<'_> {
    fn default() -> Self {
        Writing {
            versions: Versions::Newest,
            ledger: None,
            region_bytes: None,
            index: None,
            known_files: None,
            is_durable: false,
            needs_scan_digest: true,
        }
    }
}

/// A state that a command reads. Only [`LogSource::open`] makes one of a log.
pub struct CheckedState {
    /// The slices of the log; none if a snapshot is restored alone.
    pub slices: Plan,
    /// Where the log lies, or the snapshot.
    pub storage: SharedStorage,
    /// Clock, threads, randomness and memory.
    pub env: Env,
    /// The snapshot with which the restore begins.
    pub base: Option<Base>,
    /// Changes up to this, inclusive, are restored.
    pub restored: Ts,
    /// How `restored` was given.
    pub requested: RequestedTime,
    /// The one volume that is restored; everything if `None`.
    pub volume: Option<VolumeRename>,
    /// Whether only some keys were selected. The target may then be in use.
    pub is_part: bool,
    /// What is known of the log; `None` if a snapshot is restored alone.
    pub log: Option<LogState>,
    /// `None` for a snapshot that belongs to no log.
    pub(crate) provenance: Option<Provenance>,
    pub(crate) volumes: Arc<VolumesRead>,
    pub(crate) ddl: Option<DdlReport>,
    found_damaged_snapshot: AtomicBool,
}

/// What is known of a log that is restored.
pub struct LogState {
    /// The archive.
    pub timeline: Timeline,
    /// The archive does not prove that there was nothing before it.
    pub changes_only: bool,
    /// RawKV data that `log start` found.
    pub raw_keys: Option<RawKeys>,
    /// Whether everything is there.
    pub completeness: LogProof,
    /// The snapshot with which the restore begins, with the files of all volumes.
    pub whole_base: Option<Base>,
}

impl LogState {
    /// Whether nothing is known to be missing.
    pub fn is_complete(&self) -> bool {
        self.completeness.verdict() != Completeness::Gaps
    }
}

/// What was decided when a state was taken from a timeline.
pub(crate) struct Provenance {
    pub timeline: Timeline,
    pub watch: Watch,
    pub facts: Facts,
    pub begin: verdict::Origin,
    /// What the archive knows about the snapshot, if it has chosen that.
    pub snapshot: Option<Snapshot>,
    pub consent: Consent,
    pub checks_volumes: bool,
    /// Those that are not findings of the verdict.
    pub warnings: Vec<Warning>,
}

impl Provenance {
    /// Returns all warnings, with one for each kind of unlogged change.
    pub fn warnings(&self, at: Ts) -> Vec<Warning> {
        let (mut all, mut kinds) = (self.warnings.clone(), BTreeSet::new());
        for gap in self.facts.judge_from(self.begin, at).gaps() {
            if let Cause::DoubtfulSnapshot(what) = &gap.cause {
                all.push(Warning::DoubtfulSnapshot(what.clone()));
            }
            let change = gap.cause.change().filter(|it| kinds.insert(it.kind));
            all.extend(change.map(Warning::Unlogged));
        }
        all
    }
}

impl CheckedState {
    pub(crate) fn new(slices: Plan, storage: SharedStorage, env: Env) -> Self {
        CheckedState {
            restored: slices.restored,
            slices,
            storage,
            env,
            base: None,
            requested: RequestedTime::Absolute,
            volume: None,
            is_part: false,
            log: None,
            provenance: None,
            volumes: Arc::default(),
            ddl: None,
            found_damaged_snapshot: AtomicBool::new(false),
        }
    }

    /// Opens all keys of a snapshot that belongs to no log.
    pub async fn of_snapshot(mut base: Base, env: Env) -> Result<Self, Failure> {
        let head = Head::read(&base.storage, &base.folder).await?;
        base.ranges = wanted(&head.map(|head| head.ranges()).unwrap_or_default());
        let mut slices = Plan::of_snapshot(base.storage.uri(), base.ts, &env);
        slices.ranges.clone_from(&base.ranges);
        let mut state = Self::new(slices, base.storage.clone(), env);
        state.base = Some(base);
        Ok(state)
    }

    /// Whether the archive holds every change that is read. A snapshot that is restored alone does.
    pub fn completeness(&self) -> Completeness {
        let log = self.log.as_ref();
        log.map_or(Completeness::Proven, |log| log.completeness.verdict())
    }

    /// Whether the archive has nothing that could be restored.
    pub fn is_empty(&self) -> bool {
        let has_files = self
            .base
            .as_ref()
            .is_some_and(|base| !base.files.is_empty());
        self.slices.reads.is_empty() && !has_files
    }

    /// The failure of a reader that would get nothing: that must not look like a success.
    pub fn nothing_to_read(&self) -> Failure {
        let what = format!("the archive holds no data at {}", time::line(self.restored));
        let failure = |what| Failure::new(Code::NothingToRestore, what).at(&self.slices.uri);
        // An empty snapshot does not tell whether the keys were deleted before it.
        if self.is_empty() || self.log.is_none() {
            return failure(what);
        }
        failure(format!(
            "{what}: all keys had been deleted, or none was committed yet"
        ))
        .action(advice![
            "choose an earlier point in time, before the deletion; ",
            command!["diff", Archive, "--since TIME"],
            " lists the changes with their times"
        ])
    }

    /// Fails if changes are missing, which the policy has accepted.
    pub fn refuse_gaps(&self) -> Result<(), Failure> {
        self.log
            .as_ref()
            .map_or(Ok(()), |log| log.completeness.require())
    }

    /// The encoded keys of the target that the restore writes to.
    pub fn target_ranges(&self) -> Vec<EncodedRange> {
        let rewrite = self.volume.as_ref().map(VolumeRename::rewrite);
        target_ranges(&self.slices, &rewrite.unwrap_or_default())
    }

    /// The same as raw keys.
    pub fn target_keys(&self) -> Vec<RawRange> {
        let ranges = self.target_ranges();
        ranges.iter().filter_map(EncodedRange::user_keys).collect()
    }

    /// Options for the restore-worker.
    pub fn worker_options(&self, temp_dir: PathBuf) -> RestoreOptions {
        let rewrite = self.volume.as_ref().map(VolumeRename::rewrite);
        RestoreOptions {
            rewrite: rewrite.unwrap_or_default(),
            ..RestoreOptions::rocks(temp_dir, self.env.clone())
        }
    }

    /// What its user has to know.
    pub fn warnings(&self) -> Vec<Warning> {
        let origin = self.provenance.as_ref();
        origin.map_or_else(Vec::new, |origin| origin.warnings(self.restored))
    }

    /// Its snapshot, if the archive has chosen one.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.provenance.as_ref()?.snapshot.as_ref()
    }

    /// The long-term state that it is read from. Its snapshot is then that state, to which no other snapshot may refer.
    pub fn long_term(&self) -> Option<&State> {
        self.snapshot()?.long_term.as_deref()
    }

    /// Returns how far it can be trusted for a purpose, by everything that has been read so far.
    pub fn trust(&self, purpose: Purpose) -> Trust {
        self.trust_at(self.restored, purpose)
    }

    /// Like [`CheckedState::trust`], for a reader that delivers an earlier time from the same log.
    pub fn trust_at(&self, at: Ts, purpose: Purpose) -> Trust {
        let (mut facts, begin) = match &self.provenance {
            Some(origin) => (origin.facts.clone(), origin.begin),
            None => (Facts::default(), verdict::Origin::snapshot(at, at)),
        };
        facts.has_r_keys |= self.volumes.has_r_keys();
        let verdict = facts.for_purpose(purpose).judge_from(begin, at);
        let origin = self.provenance.as_ref();
        let archive = origin.map(|origin| origin.timeline.archive());
        let consent = origin.map(|origin| origin.consent).unwrap_or_default();
        let proof = self.log.as_ref().map(|log| &log.completeness);
        Trust::of(verdict, archive, consent).with_log(
            &self.slices.uri,
            proof,
            at == self.restored,
            self.ddl(),
        )
    }

    /// The result of [`CheckedState::examine_ddl`]; `None` before that, and without TiDB.
    pub fn ddl(&self) -> Option<&DdlReport> {
        self.ddl.as_ref()
    }

    /// Looks for keys that begin with `r` in the restored cluster, if their changes may be missing. No process reads all records of a
    /// restore that is resumed, shared, or fetched by the stores.
    pub async fn find_r_keys(&self, target: &Cluster) -> Result<(), Failure> {
        let keys = ranges::unproven(&self.target_keys());
        if self.needs_all_records() && !scan::is_empty(target, &keys, self.restored).await? {
            self.volumes.note_r_key();
        }
        Ok(())
    }

    /// The JuiceFS volumes among the records that were read so far.
    pub fn volumes(&self) -> &Arc<VolumesRead> {
        &self.volumes
    }

    /// The summary of its snapshot. One that was found to be damaged before is read again instead.
    pub async fn summary(&self) -> KnownFiles {
        match self.base.as_ref().filter(|_| !self.is_snapshot_in_doubt()) {
            Some(snapshot) => summary::read(snapshot).await,
            None => summary::empty(),
        }
    }

    /// Whether its verdict depends on keys that no summary describes, so that a verification has to read all records.
    pub fn needs_all_records(&self) -> bool {
        let log = self.log.as_ref();
        log.is_some_and(|log| log.completeness.uncaptured().is_some())
    }

    /// Whether its snapshot was found to be damaged before.
    pub fn is_snapshot_in_doubt(&self) -> bool {
        self.snapshot().and_then(Snapshot::damage).is_some()
    }

    /// Whether reading it has shown that a file of its snapshot is damaged.
    pub fn found_damaged_snapshot(&self) -> bool {
        self.found_damaged_snapshot.load(Relaxed)
    }

    /// The partitions into which it is divided.
    pub fn partitions(&self, writing: Writing<'_>, options: &RestoreOptions) -> Vec<Partition> {
        let defaults = Default::default();
        let restore = self.restore(writing, options, &defaults);
        restore.partitions(options)
    }

    /// Finds what has to be read for each partition. The result stays in `dir`.
    pub async fn index(
        &self,
        writing: Writing<'_>,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<PartitionIndex, Failure> {
        let defaults = Default::default();
        let restore = self.restore(writing, options, &defaults);
        let index = restore
            .index(restore.partitions(options), options, dir)
            .await;
        index.map_err(|error| restore_failure(&error, false, 0))
    }

    /// Like [`CheckedState::index`], for a reader of a few partitions.
    pub async fn index_for_lookups(
        &self,
        writing: Writing<'_>,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<PartitionIndex, Failure> {
        let defaults = Default::default();
        let index = self
            .restore(writing, options, &defaults)
            .index_for_lookups(options, dir)
            .await;
        index.map_err(|error| restore_failure(&error, false, 0))
    }

    /// Reads all records, and writes them to a target.
    pub async fn write_to(
        &self,
        target: &dyn Target,
        writing: Writing<'_>,
        options: RestoreOptions,
        progress: Arc<Progress>,
    ) -> Result<Outcome, Failure> {
        self.watch_volumes(&progress);
        let defaults = Default::default();
        let restore = self.restore(writing, &options, &defaults);
        let ended = if writing.needs_scan_digest {
            Box::pin(restore.run(target, options, progress.clone())).await
        } else {
            Box::pin(restore.run_without_sha256(target, options, progress.clone())).await
        };
        self.conclude(ended, writing.is_durable, &progress).await
    }

    /// Reads all records, and calls `visit` with each partition, on several threads at a time. Discard its output after a failure.
    pub async fn read(
        &self,
        visit: impl Fn(&mut PartitionReader<'_>) -> Result<(), Failure> + Send + Sync + 'static,
        writing: Writing<'_>,
        options: RestoreOptions,
        progress: Arc<Progress>,
    ) -> Result<Outcome, Failure> {
        self.watch_volumes(&progress);
        let visitor: PartitionVisitor = Arc::new(move |reader| Ok(visit(reader)?));
        let defaults = Default::default();
        let restore = self.restore(writing, &options, &defaults);
        let reading = restore.read(
            visitor,
            options,
            progress.clone(),
            writing.needs_scan_digest,
        );
        let ended = Box::pin(reading).await;
        self.conclude(ended, writing.is_durable, &progress).await
    }

    /// Reads all records only to check them, and to compute their digests.
    pub async fn check_records(
        &self,
        writing: Writing<'_>,
        options: RestoreOptions,
    ) -> Result<Outcome, Failure> {
        self.read(|_| Ok(()), writing, options, Arc::default())
            .await
    }

    /// Prepares to read single partitions of `index`. Pass each result to [`CheckedState::conclude`].
    pub fn partition_source<'a>(
        &'a self,
        index: &'a PartitionIndex,
        versions: Versions,
        options: &'a RestoreOptions,
        progress: &'a Arc<Progress>,
    ) -> Result<PartitionSource<'a>, Failure> {
        self.watch_volumes(progress);
        let base = self.base.as_ref();
        PartitionSource::new(
            base,
            &self.slices,
            &self.storage,
            index,
            versions,
            options,
            progress,
        )
        .map_err(|error| restore_failure(&error, false, 0))
    }

    /// Returns the result of a read, or the failure to report. With `is_durable`, that states what the target holds.
    pub async fn conclude<T>(
        &self,
        ended: Result<T, RestoreError>,
        is_durable: bool,
        progress: &Progress,
    ) -> Result<T, Failure> {
        let is_touched = is_durable && progress.target_touched();
        let (_, records) = progress.ingested_amount();
        if let Some(Err(refusal)) = self.checked_volumes().map(|all| all.refuse_replaced()) {
            Box::pin(self.report_replaced_volumes()).await?;
            return Err(stopped(refusal, is_touched, records));
        }
        let error = match ended {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let original = match &error {
            RestoreError::Visitor(error) => error.downcast_ref::<Failure>(),
            RestoreError::Target(error) => error.original(),
            _ => None,
        };
        Err(match original.cloned() {
            Some(failure) if !is_durable || failure.code == Code::RestoreAborted => failure,
            Some(failure) => stopped(failure, is_touched, records),
            None => Box::pin(self.failure_of(&error, is_touched, records)).await,
        })
    }

    /// `juicefs destroy` deletes a range, and nobody may have noticed that. Once it is recorded, the verdict knows it, and a snapshot follows.
    async fn report_replaced_volumes(&self) -> Result<(), Failure> {
        let Some(origin) = self
            .provenance
            .as_ref()
            .filter(|_| self.long_term().is_none())
        else {
            return Ok(());
        };
        let verdict = origin.facts.judge_from(origin.begin, self.restored);
        let is_known = verdict.gaps().any(|gap| gap.cause.change().is_some());
        if is_known || origin.facts.judge(self.restored).origin() != Some(origin.begin) {
            return Ok(());
        }

        let Some(at) = self.volumes.first_replacement() else {
            return Ok(());
        };
        let change = UnloggedChange {
            kind: UnloggedKind::RangeDelete,
            from: at.prev(),
            to: at,
        };
        let add = |catalog: &mut Catalog| catalog.put_unlogged(change);
        origin.timeline.record_finding(add).await
    }

    /// Explains why it could not be read, and records a damaged object. Later readers avoid a damaged snapshot.
    pub async fn failure_of(
        &self,
        error: &RestoreError,
        is_touched: bool,
        records: u64,
    ) -> Failure {
        let failure = self
            .explain(restore_failure(error, is_touched, records))
            .await;
        match (error, &self.provenance) {
            (RestoreError::Damage(damage), Some(origin)) if damage.object.starts_with(ROOT_DIR) => {
                origin.timeline.report_failure(damage, &failure).await;
            }
            (RestoreError::Storage(error), Some(origin))
                if error.uri == origin.timeline.storage().uri() =>
            {
                let unreadable = Box::pin(origin.timeline.report_if_unreadable(error)).await;
                if unreadable.is_some_and(|damage| folder_of(&damage.object).is_some()) {
                    self.found_damaged_snapshot.store(true, Relaxed);
                }
            }
            _ => {}
        }
        let (RestoreError::Damage(damage), Some(origin), Some(base)) =
            (error, &self.provenance, &self.base)
        else {
            return failure;
        };
        let is_in_archive = base.storage.uri() == origin.timeline.storage().uri();
        let is_of_snapshot = base
            .files
            .iter()
            .any(|file| base.path_of(file) == damage.object);
        if failure.code != Code::ArchiveDamaged || !is_in_archive || !is_of_snapshot {
            return failure;
        }
        if let Some(state) = self.long_term() {
            let explaining = examination::explain(&origin.timeline, state, damage, failure);
            return Box::pin(explaining).await;
        }
        // A backup of BR may be in a folder of the archive, but no other snapshot replaces it.
        if folder_of(&list_path(&base.folder)).is_none() {
            return failure.action(
                "recover the object from a copy, or specify another full backup with `--snapshot URL`",
            );
        }
        origin.timeline.report_failure(damage, &failure).await;
        self.found_damaged_snapshot.store(true, Relaxed);
        let retry = if is_touched {
            "restore into an empty target"
        } else {
            "run the command again"
        };
        failure.action(advice!["recover the object with ", NextCommand::archive_repair(), ", and run the command again. If an older snapshot or the log alone covers this time, {retry}: the damaged \
                 snapshot is skipped from now on, provided that this process can write to the archive"])
    }

    /// Names a truncation as the cause of a failure, if one has removed what was being read.
    pub async fn explain(&self, failure: Failure) -> Failure {
        match &self.provenance {
            Some(origin) => origin.watch.explain(failure).await,
            None => failure,
        }
    }

    /// Nothing is delivered once the records show that a JuiceFS volume was replaced.
    fn watch_volumes(&self, progress: &Progress) {
        self.volumes.watch(progress);
        if let Some(volumes) = self.checked_volumes().cloned() {
            progress.guard(Arc::new(move || volumes.refuse_replaced().is_ok()));
        }
    }

    fn checked_volumes(&self) -> Option<&Arc<VolumesRead>> {
        let origin = self.provenance.as_ref();
        origin
            .is_none_or(|origin| origin.checks_volumes)
            .then_some(&self.volumes)
    }

    /// Returns the driver of the library for this state. The last argument has the defaults of `writing`.
    pub fn restore<'a>(
        &'a self,
        writing: Writing<'a>,
        options: &RestoreOptions,
        (ledger, known_files): &'a (MemoryLedger, KnownFiles),
    ) -> SharedRestore<'a> {
        SharedRestore {
            base: self.base.as_ref(),
            plan: &self.slices,
            storage: self.storage.clone(),
            region_bytes: writing.region_bytes.unwrap_or(options.batch_bytes),
            versions: writing.versions,
            ledger: writing.ledger.unwrap_or(ledger),
            index: writing.index,
            known_files: writing.known_files.unwrap_or(known_files),
        }
    }
}
