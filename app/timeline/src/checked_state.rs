//! The state of an archive at one point in time, after all checks that need no records. The others run while it is read.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use bytes::Bytes;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verdict::{self, Cause, Facts, Purpose};
use pitr_failure::restore::{restore_failure, stopped, target_error};
use pitr_failure::{Advice, Code, Failure, NextCommand, advice};
use pitr_format::catalog::UnloggedChange;
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::cluster::{Cluster, scan};
use pitr_foundation::{ranges, time};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::reader::{PartitionReader, PartitionVisitor};
use pitr_restore_worker::restore::Partition;
use pitr_restore_worker::restore::{
    KnownFiles, Ledger, MemoryLedger, Outcome, PartitionIndex, SharedRestore, Versions,
};
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_restore_worker::{Env, Progress, RestoreError, RestoreOptions};

use super::meanwhile::Watch;
use super::plan::RestorePlan;
use super::recovery_window::DamagedSnapshot;
use super::snapshot_folders::{folder_of, list_path};
use super::states::report::CONTENTS_NOTICE;
use super::states::{self, State};
use super::tidb::{self, DdlReport};
use super::volumes_read::VolumesRead;
use super::{RequestedTime, Timeline, doubts, summary};
use crate::{Consent, Trust};

/// What the user of a state has to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// A newer snapshot is damaged, so more of the log is read.
    AvoidedSnapshot(DamagedSnapshot),
    /// The given snapshot may have another history than the log, which the policy accepts.
    DoubtfulSnapshot(String),
    /// Only the changes since this time are read.
    ChangesOnly(Ts),
    /// Changes are missing, which the policy accepts.
    AcceptedGaps(String),
    /// Nothing proves that the log has every change: when, and why.
    UnknownCompleteness(String),
    /// The cluster was changed past the log.
    Unlogged(UnloggedChange),
    /// The latest time that can be restored is much older than the log.
    StaleCheckpoint(Advice),
    /// `latest` is the newest proven time, although the log continues.
    UnprovenTail {
        /// The time that is read.
        proven: Ts,
        /// The end of the log.
        end: Ts,
    },
    /// A long-term state has a JuiceFS volume, whose bucket may no longer have the contents of that time.
    OldContents,
}

impl Warning {
    /// Whether the user has asked for what it warns of.
    pub fn is_accepted_risk(&self) -> bool {
        matches!(self, Warning::ChangesOnly(_) | Warning::AcceptedGaps(_))
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::StaleCheckpoint(text) => f.write_str(text),
            Warning::UnprovenTail { proven, end } => write!(
                f,
                "`latest` is {}, the newest proven time. The log continues without a proof until {}: to read that, specify `{end}` as the time, and `--accept-doubts`",
                time::show(*proven).local,
                time::show(*end).local
            ),
            Warning::OldContents => f.write_str(CONTENTS_NOTICE),
            Warning::UnknownCompleteness(why) => write!(f, "completeness is unknown {why}"),
            Warning::Unlogged(change) => write!(
                f,
                "{}. {} in a restore to a later time, up to the next snapshot of the cluster",
                doubts::describe_unlogged(change),
                doubts::effect_of(change)
            ),
            Warning::AvoidedSnapshot(DamagedSnapshot { at, what }) => {
                write!(
                    f,
                    "the snapshot of {} is damaged and is not used: {what}",
                    at.local
                )
            }
            Warning::ChangesOnly(from) => write!(
                f,
                "only the changes since {} were restored. Data that was written before is missing, and applications may not start.",
                time::show(*from).local
            ),
            Warning::AcceptedGaps(what) | Warning::DoubtfulSnapshot(what) => {
                write!(f, "the result may be wrong: {what}")
            }
        }
    }
}

impl From<&Warning> for Advice {
    fn from(warning: &Warning) -> Self {
        match warning {
            Warning::StaleCheckpoint(advice) => advice.clone(),
            other => other.to_string().into(),
        }
    }
}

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

/// See the module. Only [`Timeline::at`] makes one of a log.
pub struct CheckedState {
    plan: RestorePlan,
    /// `None` for a snapshot that lies by itself.
    origin: Option<Origin>,
    volumes: Arc<VolumesRead>,
    found_damaged_snapshot: AtomicBool,
    ddl: Option<DdlReport>,
}

/// What was decided when a state was taken from a timeline.
pub(super) struct Origin {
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

impl Origin {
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

/// What a state passes on to the one that replaces it.
pub(super) struct Predecessor {
    requested: RequestedTime,
    /// A [`Progress`] takes only one observer.
    volumes: Arc<VolumesRead>,
}

impl Deref for CheckedState {
    type Target = RestorePlan;

    fn deref(&self) -> &RestorePlan {
        &self.plan
    }
}

impl CheckedState {
    pub(super) fn new(plan: RestorePlan, origin: Option<Origin>) -> Self {
        CheckedState {
            plan,
            origin,
            volumes: Arc::default(),
            found_damaged_snapshot: AtomicBool::new(false),
            ddl: None,
        }
    }

    /// All keys of a snapshot that belongs to no log.
    pub async fn of_snapshot(base: Base, env: Env) -> Result<Self, Failure> {
        Ok(Self::new(RestorePlan::of_snapshot(base, env).await?, None))
    }

    /// What its user has to know.
    pub fn warnings(&self) -> Vec<Warning> {
        let origin = self.origin.as_ref();
        origin.map_or_else(Vec::new, |origin| origin.warnings(self.restored))
    }

    /// Its snapshot, if the archive has chosen one.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.origin.as_ref()?.snapshot.as_ref()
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
        let (mut facts, begin) = match &self.origin {
            Some(origin) => (origin.facts.clone(), origin.begin),
            None => (Facts::default(), verdict::Origin::snapshot(at, at)),
        };
        facts.has_r_keys |= self.volumes.has_r_keys();
        let verdict = facts.for_purpose(purpose).judge_from(begin, at);
        let origin = self.origin.as_ref();
        let archive = origin.map(|origin| origin.timeline.archive());
        let consent = origin.map(|origin| origin.consent).unwrap_or_default();
        Trust::of(verdict, archive, consent).with_plan(&self.plan, at, self.ddl())
    }

    /// The result of [`CheckedState::examine_ddl`]; `None` before that, and without TiDB.
    pub fn ddl(&self) -> Option<&DdlReport> {
        self.ddl.as_ref()
    }

    /// Reads the DDL jobs of TiDB, and adds the result to the facts of its verdict.
    pub async fn examine_ddl(&mut self, temp_dir: &Path) -> Result<(), Failure> {
        let (Some(log), None, None) = (&self.plan.log, &self.plan.volume, &self.ddl) else {
            return Ok(());
        };
        let report = Box::pin(tidb::examine(self, log, temp_dir)).await?;

        if let (Some(origin), Some(report)) = (&mut self.origin, &report) {
            report.add_to(&mut origin.facts);
        }
        self.ddl = report;
        Ok(())
    }

    /// Calls [`CheckedState::examine_ddl`] if the schema has changed since the snapshot. After a failure, the verdict stands.
    pub async fn review_schema_changes(&mut self, temp_dir: &Path) {
        if let Some(origin) = &self.origin
            && tidb::needs_review(&origin.facts, &self.trust(Purpose::Keys), self.restored)
            && let Err(failure) = self.examine_ddl(temp_dir).await
        {
            tracing::warn!(reason = failure.what, "the DDL jobs of TiDB cannot be read");
        }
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

    /// Its plan, for a reader that narrows it.
    pub fn plan_mut(&mut self) -> &mut RestorePlan {
        &mut self.plan
    }

    pub(super) fn into_predecessor(self) -> Predecessor {
        Predecessor {
            requested: self.plan.requested,
            volumes: self.volumes,
        }
    }

    pub(super) fn after(mut self, predecessor: Predecessor) -> Self {
        self.plan.requested = predecessor.requested;
        self.volumes = predecessor.volumes;
        self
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
        let index = restore.index(options, dir).await;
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
        self.volumes.watch(&progress);
        let guarded = GuardedTarget {
            target,
            state: self,
        };
        let defaults = Default::default();
        let restore = self.restore(writing, &options, &defaults);
        let ended = if writing.needs_scan_digest {
            Box::pin(restore.run(&guarded, options, progress.clone())).await
        } else {
            Box::pin(restore.run_without_sha256(&guarded, options, progress.clone())).await
        };
        self.conclude(ended, writing, &progress).await
    }

    /// Reads all records, and calls `visit` with each partition, on several threads at a time. Discard its output after a failure.
    pub async fn read(
        &self,
        visit: impl Fn(&mut PartitionReader<'_>) -> Result<(), Failure> + Send + Sync + 'static,
        writing: Writing<'_>,
        options: RestoreOptions,
        progress: Arc<Progress>,
    ) -> Result<Outcome, Failure> {
        self.volumes.watch(&progress);
        let checked_volumes = self.checked_volumes().cloned();
        let visitor: PartitionVisitor = Arc::new(move |reader| {
            if let Some(volumes) = &checked_volumes {
                volumes.refuse_replaced()?;
            }
            Ok(visit(reader)?)
        });
        let defaults = Default::default();
        let restore = self.restore(writing, &options, &defaults);
        let reading = restore.read(
            visitor,
            options,
            progress.clone(),
            writing.needs_scan_digest,
        );
        let ended = Box::pin(reading).await;
        self.conclude(ended, writing, &progress).await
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

    async fn conclude(
        &self,
        ended: Result<Outcome, RestoreError>,
        writing: Writing<'_>,
        progress: &Progress,
    ) -> Result<Outcome, Failure> {
        let is_touched = writing.is_durable && progress.target_touched();
        let (_, records) = progress.ingested_amount();
        if let Err(refusal) = self.refuse_replaced_volume() {
            return Err(stopped(refusal, is_touched, records));
        }
        match ended {
            Ok(outcome) => Ok(outcome),
            Err(RestoreError::Visitor(error)) => Err(error
                .downcast_ref()
                .cloned()
                .unwrap_or_else(|| Failure::from_error(Code::Internal, &*error))),
            Err(error) => Err(self.failure_of(&error, is_touched, records).await),
        }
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
        if let (RestoreError::Damage(damage), Some(origin)) = (error, &self.origin) {
            Box::pin(origin.timeline.record_log_damage(damage, &failure)).await;
        }
        let (RestoreError::Damage(damage), Some(origin), Some(base)) =
            (error, &self.origin, &self.base)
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
            let explaining = states::damage::explain(&origin.timeline, state, damage, failure);
            return Box::pin(explaining).await;
        }
        // A backup of BR may be in a folder of the archive, but no other snapshot replaces it.
        if folder_of(&list_path(&base.folder)).is_none() {
            return failure.action(
                "recover the object from a copy, or specify another full backup with `--snapshot URL`",
            );
        }
        origin.timeline.record_snapshot_damage(damage).await;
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
        match &self.origin {
            Some(origin) => origin.watch.explain(failure).await,
            None => failure,
        }
    }

    fn refuse_replaced_volume(&self) -> Result<(), Failure> {
        self.checked_volumes()
            .map_or(Ok(()), |volumes| volumes.refuse_replaced())
    }

    fn checked_volumes(&self) -> Option<&Arc<VolumesRead>> {
        let origin = self.origin.as_ref();
        origin
            .is_none_or(|origin| origin.checks_volumes)
            .then_some(&self.volumes)
    }

    fn restore<'a>(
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

/// Passes nothing on once a volume is known to have been replaced.
struct GuardedTarget<'a> {
    target: &'a dyn Target,
    state: &'a CheckedState,
}

impl GuardedTarget<'_> {
    fn check(&self) -> Result<(), TargetError> {
        let checked = self.state.refuse_replaced_volume();
        checked.map_err(|refusal| target_error(&refusal))
    }
}

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl Target for GuardedTarget<'_> {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.check()?;
        self.target.regions(range).await
    }

    async fn prepare(&self, starts: &[Bytes]) -> Result<(), TargetError> {
        self.check()?;
        self.target.prepare(starts).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.target.ingest(region, ssts).await
    }

    async fn can_fetch(&self, snapshot: &Base) -> bool {
        self.target.can_fetch(snapshot).await
    }

    async fn prefetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.target.prefetch(region, keys, snapshot, files).await
    }

    fn needs_upload(&self, region: &TargetRegion, files: &[&File]) -> bool {
        self.target.needs_upload(region, files)
    }

    fn parallelism(&self) -> usize {
        self.target.parallelism()
    }

    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        self.target.fetch(region, keys, snapshot, files).await
    }
}
