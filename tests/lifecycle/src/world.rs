//! A cluster, its archive and the model of both, step by step.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use pitr_catalog::{Timeline, archive};
use pitr_encryption::{Keys, rotation};
use pitr_failure::Failure;
use pitr_format::catalog::{CATALOG_DIR, MARKER};
use pitr_format::start_probe::StartProbe;
use pitr_format::{Ts, claim};
use pitr_notation::ranges;
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::cluster::ClusterTarget;
use crate::commands::expire_replaced_locks;
use crate::copy::{LogState, Original, claim_of};
use crate::counts::Counts;
use crate::model::Model;
use crate::oracle::{Base, Interval};
use crate::process::Process;
use crate::rollback::Disks;
use crate::second_copy::CopyHistory;
use crate::source::{KEYS, Unflushed};
use crate::standby::ModelStandby;
use crate::steps::{Sealing, Setup, Step, Time};
use crate::storage::ModelStorage;
use crate::targets::Target;
use crate::tikv_log::TikvLog;
use crate::writer::Writer;
use crate::{Bug, Invariant, Violation};

pub(crate) const CLUSTER_ID: u64 = 7;
pub(crate) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Noon of 2025-01-01 in UTC.
const START_MS: u64 = 1_735_732_800_000;
/// No step waits for so long on purpose.
pub(crate) const HANG: Duration = Duration::from_secs(24 * 60 * 60);
const HANG_IN_REAL_TIME: Duration = Duration::from_secs(200);
/// See the module.
pub struct World {
    /// What is true.
    pub model: Model,
    /// The archive.
    pub storage: Arc<ModelStorage>,
    /// The start of the log.
    pub start: Ts,
    /// Up to where the log is durable.
    pub checkpoint: Ts,
    /// The storages of snapshots outside of the archive, by time.
    pub elsewhere: Vec<(Ts, Arc<ModelStorage>)>,
    /// What `archive copy` writes.
    pub second_copy: Arc<ModelStorage>,
    pub(crate) copy_history: CopyHistory,
    /// The cluster that follows the archive.
    pub standby: ModelStandby,
    /// What commands are given; nothing unless the archive is encrypted.
    pub(crate) keys: Keys,
    /// Another key of the ring.
    pub(crate) second_keys: Option<Keys>,
    pub(crate) counts: RefCell<Counts>,
    /// The commits that depend on each log file and meta.
    pub(crate) commits_by_object: HashMap<String, Interval>,
    /// The times of TiKV's log that have lacked a seal after any step.
    pub(crate) ever_unsealed: Vec<Interval>,
    pub(crate) saved_disks: Option<Disks>,
    /// How many master keys there have been.
    pub(crate) key_count: u8,
    /// Objects up to this version have been searched for plaintext.
    pub(crate) searched_version: Cell<Option<u64>>,
    pub(crate) bug: Option<Bug>,
    pub(crate) process: Arc<Process>,
    /// The times at which something has happened, ascending.
    pub(crate) times: Vec<Ts>,
    /// The archive has objects that the catalog may not know, whose loss nothing could notice yet.
    pub(crate) is_ahead_of_catalog: bool,
    /// The content of an object was changed, and `verify data` has not run since.
    pub(crate) has_silent_damage: bool,
    /// An object was harmed at some time.
    pub(crate) was_harmed: bool,
    pub(crate) now_ms: u64,
    pub(crate) writer: Option<Writer>,
    /// What the metas of the writer call its claim.
    pub(crate) claim: u64,
    pub(crate) unflushed: Unflushed,
    pub(crate) log_state: LogState,
    pub(crate) tikv: TikvLog,
    /// Set while a copy of the cluster has the archive.
    pub(crate) original: Option<Original>,
    /// Metas of a clone that were damaged during a take-over, which therefore could not remove them.
    pub(crate) foreign_metas: Vec<String>,
    pub(crate) target: Target,
    /// They are stopped outside of a runtime.
    pub(crate) used_clusters: Vec<ClusterTarget>,
    /// Another task of the cluster, once a step needs it.
    pub(crate) other: Option<Box<World>>,
    /// The last time that a step asked for.
    last_asked: Cell<Ts>,
    has_target_cluster: bool,
    pub(crate) tables: Tables,
    pub(crate) is_written_by_tikv: bool,
    dir: TempDir,
    pub(crate) runtime: Rc<Runtime>,
}

impl Drop for World {
    fn drop(&mut self) {
        self.process.stop();
    }
}

impl World {
    /// A log that has just been started.
    pub fn new(setup: Setup) -> Self {
        World::with_bug(setup, None)
    }

    pub(crate) fn with_bug(setup: Setup, bug: Option<Bug>) -> Self {
        World::starting_at(START_MS, setup, bug)
    }

    pub(crate) fn starting_at(start_ms: u64, setup: Setup, bug: Option<Bug>) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let start = Ts::compose(start_ms, 0);
        let tables = crate::tables::cached();
        let mut world = World {
            model: Model::default(),
            storage: ModelStorage::new(),
            start,
            checkpoint: start,
            elsewhere: Vec::new(),
            second_copy: ModelStorage::new(),
            copy_history: CopyHistory::default(),
            standby: ModelStandby::new(tables.clone()),
            keys: Keys::default(),
            second_keys: None,
            counts: RefCell::default(),
            commits_by_object: HashMap::new(),
            ever_unsealed: Vec::new(),
            saved_disks: None,
            key_count: 0,
            searched_version: Cell::default(),
            bug,
            process: Arc::default(),
            times: vec![start],
            is_ahead_of_catalog: setup.is_begun_by_released,
            has_silent_damage: false,
            was_harmed: false,
            now_ms: start_ms,
            writer: None,
            claim: 0,
            unflushed: Unflushed::default(),
            log_state: LogState::Running,
            tikv: TikvLog::default(),
            original: None,
            foreign_metas: Vec::new(),
            target: Target::default(),
            used_clusters: Vec::new(),
            other: None,
            last_asked: Cell::new(start),
            has_target_cluster: setup.has_target_cluster,
            tables,
            is_written_by_tikv: setup.is_written_by_tikv,
            // In memory if possible: RocksDB synchronizes its files, which would take most of the time.
            dir: tempfile::tempdir_in("/dev/shm")
                .or_else(|_| tempfile::tempdir())
                .unwrap(),
            runtime: Rc::new(runtime.unwrap()),
        };
        if setup.is_encrypted {
            world.keys = world.new_master_key();
        }
        if !setup.has_older_data {
            world.model.oracle.bases.push(Base::new(start, None));
        }
        let old = world.planted(b"old");
        for key in KEYS.iter().step_by(2).filter(|_| setup.has_older_data) {
            world.model.set(
                key.as_bytes(),
                Ts::compose(start_ms - 1000, 0),
                Some(old.clone()),
            );
        }
        let probe = StartProbe {
            task: "model".to_owned(),
            start_ts: start,
            ranges: vec![ranges::everything()],
            empty: !setup.has_older_data,
        };
        world.block_on(async {
            archive::claim(&world.shared(), false).await.unwrap();
            archive::create(&world.shared(), CLUSTER_ID, "8.5.7", &probe)
                .await
                .unwrap();
            rotation::enroll(&world.shared(), &world.keys)
                .await
                .unwrap();
        });
        let mut contents = world.storage.contents();
        if setup.is_written_by_tikv {
            let by_stores = claim::encode(&claim_of(start, true)).unwrap();
            contents.set(&claim::path(1), by_stores);
        }
        contents.drops_catalog = bug == Some(Bug::NoCatalog);
        contents.hangs_on_lost = bug == Some(Bug::ReadWaitsForever);
        contents.refuses_damaged_claim = bug == Some(Bug::DamagedClaimIsFatal);
        if setup.is_begun_by_released || contents.drops_catalog {
            contents
                .objects
                .retain(|path, _| !path.starts_with(CATALOG_DIR) && path != MARKER);
        }
        drop(contents);
        world
    }

    /// Runs steps up to the first violation.
    pub fn run(&mut self, steps: &[Step]) -> Result<(), Violation> {
        // A test may have damaged an object without a step.
        self.was_harmed |= !self.storage.contents().harmed.is_empty();
        steps.iter().try_for_each(|step| {
            let (request, uses_target) = match *step {
                Step::Restore(request) | Step::InterruptRestore(request, _) => {
                    (Some(request), true)
                }
                _ => (None, matches!(step, Step::ChangeTarget(_))),
            };
            if request.is_some_and(|request| request.is_other_archive) {
                self.other.get_or_insert_with(World::other_task);
            }
            let (runtime, limit) = match step {
                Step::LiveAuditJob
                | Step::LiveAuditOfHiddenCommit
                | Step::RotationJob
                | Step::RotationOfHiddenCommit => real_time(),
                _ => self.runtime_for(uses_target),
            };
            let before = self.observe(*step);
            runtime.block_on(in_time(
                format!("{step:?}"),
                limit,
                Box::pin(self.step(*step)),
            ))?;
            let had_effect = self.observe(*step) != before;
            self.counts.get_mut().add_step(&step.kind(), had_effect);
            self.check_ciphertext()
        })
    }

    /// Checks that the archive works again once all faults have ended.
    pub fn recover(&mut self) -> Result<(), Violation> {
        self.block_on(self.check_verdicts())?;
        self.repair();
        expire_replaced_locks(&self.storage);
        let (runtime, limit) = self.runtime_for(self.target.cluster.is_some());
        runtime.block_on(in_time(
            "the last restore".to_owned(),
            limit,
            Box::pin(self.finish_restore()),
        ))?;
        let (runtime, limit) = self.runtime_for(false);
        runtime.block_on(in_time(
            "the recovery".to_owned(),
            limit,
            Box::pin(self.check_recovery()),
        ))
    }

    /// The runtime of a step, and after how long it hangs. Starts the target cluster if the step needs one.
    fn runtime_for(&mut self, uses_target: bool) -> (Rc<Runtime>, Duration) {
        self.used_clusters.clear();
        if !(uses_target && self.has_target_cluster) {
            return (self.runtime.clone(), HANG);
        }
        let start = || ClusterTarget::start(self.dir.path());
        self.target.cluster.get_or_insert_with(start);
        real_time()
    }

    /// An archive that has other data at every time of the first one.
    fn other_task() -> Box<World> {
        let mut other = World::starting_at(START_MS - 10_500, Setup::default(), None);
        let steps = [
            Step::Write(64),
            Step::Write(69),
            Step::Days(u8::MAX),
            Step::Flush,
        ];
        other.run(&steps).unwrap();
        Box::new(other)
    }

    /// Runs a future with the simulated clock.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// The archive as the product sees it.
    pub fn shared(&self) -> SharedStorage {
        self.keys.open(self.storage.clone())
    }

    /// Writes the objects of a storage into a directory.
    pub fn export(storage: &ModelStorage, dir: &Path) {
        for (path, object) in &storage.contents().objects {
            let file = dir.join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, &object.bytes).unwrap();
        }
    }

    /// Opens an archive as the command line does.
    pub(crate) fn timeline(
        &self,
        storage: SharedStorage,
    ) -> LocalBoxFuture<'_, Result<Timeline, Failure>> {
        Box::pin(async move {
            let cache = storage.uri().replace("://", "-");
            let mut timeline = Timeline::open(self.keys.open(storage), self.process.env()).await?;
            timeline.tables = self.tables.clone();
            timeline.key_index.min_metas = 0;
            timeline.temp_dir = Some(self.temp_dir());
            timeline.completeness_cache = Some(self.folder("cache").join(cache));
            Ok(timeline)
        })
    }

    pub(crate) fn temp_dir(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn resolve(&self, time: Time) -> Ts {
        let logged = self.times.partition_point(|at| *at <= self.checkpoint);
        self.last_asked.set(match time {
            Time::End => self.checkpoint,
            Time::Back(steps) => self.times[logged - 1 - usize::from(steps) % logged],
            Time::Again => self.last_asked.get(),
        });
        self.last_asked.get()
    }

    /// The largest futures are boxed where they are created, because an unoptimized build would overflow its stack.
    pub(crate) async fn step(&mut self, step: Step) -> Result<(), Violation> {
        match step {
            Step::Flush
            | Step::UseSecondKey
            | Step::UseUnsharedKey
            | Step::BeginSnapshot
            | Step::ResumeSnapshot
            | Step::SnapshotJob
            | Step::AuditJob
            | Step::LiveAuditJob
            | Step::LiveAuditOfHiddenCommit
            | Step::RotationJob
            | Step::RotationOfHiddenCommit
            | Step::BeginBlindness
            | Step::EndBlindness
            | Step::WithdrawBlindness
            | Step::LatestCheckJob
            | Step::FindUncapturedKey
            | Step::FindDifference
            | Step::SaveDisks
            | Step::Snapshot
            | Step::SnapshotDuringBypass
            | Step::SnapshotElsewhere
            | Step::Bypass
            | Step::FlushSealed(_)
            | Step::DeleteRange
                if self.log_state != LogState::Running => {}
            Step::Write(number) => self.write(number),
            Step::BeginLongTransaction(number) => self.begin_transaction(number),
            Step::Flush => Box::pin(self.flush(Sealing::AtOnce)).await,
            Step::FlushSealed(sealing) => Box::pin(self.flush(sealing)).await,
            Step::DeleteRange => Box::pin(self.delete_range()).await,
            Step::Restart => {
                self.writer = None;
                self.tikv.restart(self.now_ms);
            }
            Step::Snapshot => Box::pin(self.snapshot(false)).await,
            Step::SnapshotDuringBypass => Box::pin(self.snapshot(true)).await,
            Step::SnapshotElsewhere => Box::pin(self.snapshot_elsewhere()).await,
            Step::Bypass => Box::pin(self.bypass()).await,
            Step::Minutes(minutes) => self.now_ms += u64::from(minutes) * 60_000,
            Step::Days(days) => self.now_ms += u64::from(days) * DAY_MS,
            Step::Run(command) => return Box::pin(self.run_command(command)).await,
            Step::Interrupt(command, changes) => {
                return Box::pin(self.interrupt_command(command, changes)).await;
            }
            Step::RunWithLag(command) => return Box::pin(self.run_command_with_lag(command)).await,
            Step::ChangeVolume(work) => self.change_volume(work),
            Step::ReadVolume(query) => return Box::pin(self.read_volume(query)).await.map(drop),
            Step::ChangeTable(work) => self.change_table(work),
            Step::ExportTable(time) => return Box::pin(self.check_export(time)).await.map(drop),
            Step::UndoTable(since) => return Box::pin(self.check_undo(since)).await.map(drop),
            Step::Rewind(at, until) => return Box::pin(self.rewind(at, until)).await,
            Step::Gaps => return self.check_gaps().await,
            Step::Read(reader, time) => return self.check_reader(reader, time).await,
            Step::ReadStates => return Box::pin(self.check_states()).await,
            Step::ReadWithLag(time) => return Box::pin(self.check_reader_with_lag(time)).await,
            Step::Restore(request) => return Box::pin(self.restore_target(request, None)).await,
            Step::InterruptRestore(request, reads) => {
                return Box::pin(self.restore_target(request, Some(reads))).await;
            }
            Step::ChangeTarget(change) => Box::pin(self.change_target(change)).await,
            Step::BeginCopy => Box::pin(self.begin_copy()).await,
            Step::TakeOver => return Box::pin(self.take_over(None, false)).await,
            Step::TwoTakeOvers => return Box::pin(self.take_over(None, true)).await,
            Step::InterruptTakeOver(changes) => {
                return Box::pin(self.take_over(Some(changes), false)).await;
            }
            Step::Damage(harm, kind, object, place) => {
                Box::pin(self.damage(harm, kind, object, place)).await
            }
            Step::DamageIndex(place) => self.damage_index(place),
            Step::DamageCache(place) => self.damage_cache(place),
            Step::Repair => self.repair(),
            Step::CopyArchive(pass) => return self.copy_archive(pass).await,
            Step::RetainCopy(time) => return Box::pin(self.retain_copy(time)).await,
            Step::RepairFromCopy => return Box::pin(self.repair_from_copy()).await,
            Step::Follow(time, kill) => return Box::pin(self.follow(time, kill)).await,
            Step::Disturb(event) => return Box::pin(self.disturb_standby(event)).await,
            Step::Promote(target, attempt) => return Box::pin(self.promote(target, attempt)).await,
            Step::UseSecondKey => return Box::pin(self.use_second_key(true)).await,
            Step::UseUnsharedKey => return Box::pin(self.use_second_key(false)).await,
            Step::SwitchKey => self.switch_key(),
            Step::BeginSnapshot => Box::pin(self.begin_snapshot()).await,
            Step::ResumeSnapshot => Box::pin(self.resume_snapshot()).await,
            Step::SnapshotJob => return Box::pin(self.run_snapshot_job()).await,
            Step::AuditJob => return Box::pin(self.run_audit_job()).await,
            Step::LiveAuditJob
            | Step::LiveAuditOfHiddenCommit
            | Step::RotationJob
            | Step::RotationOfHiddenCommit => {
                return Box::pin(self.compare_with_cluster(step)).await;
            }
            Step::BeginBlindness => return Box::pin(self.begin_blindness()).await,
            Step::EndBlindness | Step::WithdrawBlindness => {
                return Box::pin(self.end_blindness(step == Step::EndBlindness)).await;
            }
            Step::LatestCheckJob => return Box::pin(self.run_latest_check_job()).await,
            Step::StoreAsFormat1 => self.storage.contents().store_as_format_1(),
            Step::LoseLogFile => Box::pin(self.lose_log_file()).await,
            Step::FindUncapturedKey => Box::pin(self.find_uncaptured_key()).await,
            Step::FindDifference => return Box::pin(self.find_difference()).await,
            Step::SaveDisks => self.save_disks(),
            Step::RollBack => self.roll_back(),
            Step::LoseCheckpoint => self.lose_checkpoint(),
            Step::LoseInCopy(kind, object) => self.lose_in_copy(kind, object),
            Step::RotateKey => return Box::pin(self.rotate_key()).await,
        }
        Ok(())
    }

    pub(crate) fn tick(&mut self) -> Ts {
        self.now_ms += 1000;
        let now = Ts::compose(self.now_ms, 0);
        self.times.push(now);
        now
    }
}

/// The runtime of a step that talks to a cluster, and after how long that hangs.
pub(crate) fn real_time() -> (Rc<Runtime>, Duration) {
    let runtime = Builder::new_current_thread().enable_all().build();
    (Rc::new(runtime.unwrap()), HANG_IN_REAL_TIME)
}

pub(crate) async fn in_time(
    what: String,
    limit: Duration,
    work: LocalBoxFuture<'_, Result<(), Violation>>,
) -> Result<(), Violation> {
    match tokio::time::timeout(limit, work).await {
        Ok(ended) => ended.map_err(|violation| Violation {
            what: format!("{what}: {}", violation.what),
            ..violation
        }),
        Err(_) => Invariant::NothingHangs.violated(what),
    }
}
