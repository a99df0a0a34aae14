//! The steps of a sequence. Their numbers are resolved against the world when they run, so any step can be left out.

/// How the archive begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// The cluster has data before the log, so a restore needs a snapshot.
    pub has_older_data: bool,
    /// A released version begins the archive, without a catalog.
    pub is_begun_by_released: bool,
    /// The metas are those of TiKV's own log backup, which need seals to prove that none is missing.
    pub is_written_by_tikv: bool,
    /// The target of restores is a cluster instead of a directory.
    pub has_target_cluster: bool,
    /// The log is started with a master key.
    pub is_encrypted: bool,
}

/// One of the times at which something has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// The end of the log.
    End,
    /// So many steps back among those times, beginning again at the newest one after the oldest.
    Back(u8),
    /// The one that the last step asked for.
    Again,
}

/// The time of a restore, as its user gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedTime {
    /// A TSO, or none for [`Time::End`].
    At(Time),
    /// `-8s`.
    SecondsAgo(u8),
}

/// The arguments of `restore point`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The point in time.
    pub time: RequestedTime,
    /// Only some keys.
    pub is_part: bool,
    /// From the archive of another task of the same cluster.
    pub is_other_archive: bool,
}

/// What happens to the target of an interrupted restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Restored keys are removed.
    Remove,
    /// A key is written.
    Add,
}

/// A command that changes the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `snapshot create --from-archive`.
    MakeBase(Time),
    /// `log compact`.
    Compact,
    /// `log truncate --until`.
    TruncateUntil(Time),
    /// The retention job of `serve`, for a period that begins at this time.
    Retain(Time),
    /// The same with `br-backups`. The snapshots outside of the archive stand for the full backups.
    RetainForBr(Time),
    /// `log truncate --keep-daily`.
    KeepDaily(u8),
    /// The same with `--until`.
    KeepDailyAndSince(u8, Time),
    /// `keep`, with the number of the name.
    Keep(u8, Time),
    /// `keep` without a time. While it waits, the log is flushed and retention runs.
    KeepNow(u8),
    /// `release`.
    Release(u8),
    /// `keep --only`, with the number of the name.
    KeepOnly(u8, Time),
    /// `release` of such a name.
    ReleaseState(u8),
    /// `--keep-monthly 12` is stored, so later truncations create long-term states.
    KeepMonthly,
    /// `verify data`.
    VerifyData,
    /// What the coordinator does in the background: it updates the catalog and the index of the metas.
    Upkeep,
    /// The job that sorts the log which is older than an hour.
    SortJob,
    /// The job that sorts the newest log of JuiceFS volumes. All keys count as theirs.
    VolumeSortJob,
    /// The job that summarizes snapshots, until it has nothing left to do. Restores then fetch their files without reading them.
    SummaryJob,
    /// The job that derives a snapshot when the log has grown.
    DeriveJob,
    /// The job that looks for gaps.
    GapsJob,
    /// The job that restores a random time.
    VerifyJob,
}

/// What a client of TiDB does to the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableWork {
    /// `CREATE TABLE`, also after a drop.
    Create,
    /// The number selects a row, and whether it is deleted or gets a long or a short value.
    Write(u8),
    /// `DROP TABLE`.
    Drop,
}

/// A way to read the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A restore into a map.
    Restore,
    /// The same of some keys only.
    RestorePart,
    /// `verify restore`.
    Verify,
    /// `scan`, with the caches of earlier ones.
    Scan,
    /// The same of some keys only.
    ScanPart,
    /// `State` and `restore` of the library.
    Library,
}

/// What happens to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// It is gone.
    Lost,
    /// It ends early.
    Cut,
    /// One bit differs.
    Changed,
    /// It exceeds the size limit of its kind.
    Oversized,
    /// Its older version is back, if it had one.
    Outdated,
}

/// When a flush of TiKV is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sealing {
    /// Before the checkpoint rises.
    AtOnce,
    /// With a later one: another process raises the checkpoint.
    Later,
    /// After its meta was lost.
    AfterLoss,
    /// Before the checkpoint rises, but the name of its meta has the time zero.
    Undated(UndatedName),
}

/// How TiKV names a meta if it has no time for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndatedName {
    /// Up to 8.5.2: without the times of the records.
    Decimal,
    /// 8.5.3 and 8.5.4.
    Hex,
}

/// How a pass of `archive copy` goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyPass {
    /// It runs to its end.
    Whole,
    /// The same in the job of `serve`, which outlives its passes.
    Job,
    /// The same, and the copy is checked as it was after each of its objects.
    CutEverywhere,
    /// It is killed at one of its changes of the copy.
    Killed(u8),
    /// It waits at one of them, while a command runs in the source.
    Overtaken(u8, Command),
    /// Listings of the source lack its newest objects.
    WithLag,
}

/// See [`Step::Disturb`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// A client commits a key, which may be outside of the log.
    ClientWrites(u8),
    /// A client leaves a lock.
    ClientLocks,
    /// A client deletes a range.
    ClientDeletesRange,
    /// The clock of PD is wrong by so many minutes.
    Skew(i8),
    /// One of three stores stops, or starts again.
    StoreDown,
    /// The disks are almost full, until a promotion reports that.
    DisksFull,
    /// All later steps are large enough for an ingest.
    LargeSteps,
    /// PD loses or damages one of the keys that record the unfinished writes of the open step.
    DamageWriteRecord(Harm, u8),
    /// `standby reload`.
    Reload,
}

/// The flags of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromoteTo {
    /// None.
    Latest,
    /// `--at TSO`.
    At(Time),
    /// `--at -8s`.
    SecondsAgo(u8),
    /// `--at latest --accept-doubts`.
    LatestWithDoubts,
    /// `--without-archive`.
    Position,
    /// `--source-pd`.
    Source,
}

/// How a promotion goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// After a dry run.
    Undisturbed,
    /// It is killed before or after one of its writes, and repeated later.
    Killed(u8),
    /// The same for each of its writes.
    KilledEverywhere,
    /// It is killed, and the user cancels it.
    Cancelled(u8),
    /// A client writes to the standby meanwhile.
    WithStandbyClient,
    /// A client writes to the source meanwhile.
    WithSourceClient,
}

/// What an accident does to each file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accident {
    /// It deletes it.
    Delete,
    /// It overwrites it in place.
    Overwrite,
    /// It appends a suffix to its name.
    Rename,
    /// It changes its mode.
    Chmod,
}

/// What a client does in the JuiceFS volume. Each happens at most once in a history, and in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileWork {
    /// The volume is created, with a folder of files.
    Format,
    /// An accident harms half of them, and stalls.
    Begin(Accident),
    /// It harms the others, unless it has stalled for long.
    Continue,
    /// Some minutes later, a harmed file is overwritten.
    EditLater,
}

/// `--since` and `--until` of `volumes undo`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndoTimes {
    /// Neither. `volumes recover` chooses its time in the same way.
    None,
    /// Only `--until latest`.
    UntilLatest,
    /// Those of the most likely burst that `volumes history --bursts` lists now.
    Listed,
    /// Those of the whole accident, which the user has noted earlier.
    OfAccident,
}

impl UndoTimes {
    /// Each variant.
    pub const ALL: [Self; 4] = [
        Self::None,
        Self::UntilLatest,
        Self::Listed,
        Self::OfAccident,
    ];
}

/// A question about the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// `volumes history --bursts`.
    Bursts,
    /// What `volumes undo` reads from the archive.
    Undo(UndoTimes),
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A transaction puts or deletes a key.
    Write(u8),
    /// A transaction writes a long value, and commits after the next flush.
    BeginLongTransaction(u8),
    /// The log becomes durable up to now.
    Flush,
    /// The same, with another seal where TiKV writes the log.
    FlushSealed(Sealing),
    /// A client deletes a range of keys, and the coordinator notices it by the counters of the store.
    DeleteRange,
    /// The writer of the log restarts, and continues from its end.
    Restart,
    /// A snapshot of the cluster into the archive.
    Snapshot,
    /// The same while a volume is restored or removed beside the live one, which the stores see at the snapshot's older time too.
    SnapshotDuringBypass,
    /// A snapshot into a storage of its own.
    SnapshotElsewhere,
    /// A snapshot is begun, and its process is killed.
    BeginSnapshot,
    /// That snapshot is finished. It shows the range deletes and imports that have occurred since its time.
    ResumeSnapshot,
    /// The snapshot job of `serve`.
    SnapshotJob,
    /// The job that compares the snapshots of the cluster with the log, once the newest one is old enough.
    AuditJob,
    /// After a flush, the same job reads the cluster, if nothing has confirmed the log for more than eight days. This runs in real time.
    LiveAuditJob,
    /// The same after a commit that the log has missed.
    LiveAuditOfHiddenCommit,
    /// At the same occasion, the rotating check catches up with a whole round, and compares each share with the cluster.
    RotationJob,
    /// The same after a commit that the log has missed.
    RotationOfHiddenCommit,
    /// The coordinator records that it cannot read the metrics of the store.
    BeginBlindness,
    /// It reads them again, after the store has restarted.
    EndBlindness,
    /// It reads them again from the same process, whose counters cover the interval.
    WithdrawBlindness,
    /// The job that looks for gaps, between two checks of the whole archive. Then the latest time that `status` offers is restored.
    LatestCheckJob,
    /// The archive is stored in format 1, until a command migrates it.
    StoreAsFormat1,
    /// The newest log file is lost.
    LoseLogFile,
    /// An upgraded sidecar records that the log lacks a key that begins with `r`.
    FindUncapturedKey,
    /// The log misses a transaction, and `verify live` finds the difference after the next flush.
    FindDifference,
    /// The disks of the cluster and of the archive are saved.
    SaveDisks,
    /// They are rolled back to that state.
    RollBack,
    /// The only checkpoint object is lost.
    LoseCheckpoint,
    /// The second copy loses an object: the number of its kind, and its own.
    LoseInCopy(u8, u8),
    /// A volume is restored beside the live one, or removed by a range delete. No log has that.
    Bypass,
    /// So many days pass.
    Days(u8),
    /// So many minutes pass.
    Minutes(u8),
    /// A command runs to its end.
    Run(Command),
    /// The process of a command is killed at one of its changes of the archive.
    Interrupt(Command, u8),
    /// A command runs while listings lack the objects of the last steps.
    RunWithLag(Command),
    /// A client changes files.
    ChangeVolume(FileWork),
    /// The archive is searched for what has happened to them.
    ReadVolume(Query),
    /// A client of TiDB changes a table.
    ChangeTable(TableWork),
    /// `tables export`, with `--at` or without. Then `tables ls`, `tables ddl`, and the DDL verdict of a restore of the exported time.
    ExportTable(Option<Time>),
    /// `tables ls`, `tables ddl` and `tables history` since this time, and `tables undo` of the next changes.
    UndoTable(Time),
    /// `restore point --range --yes` in the source cluster, from the first time until the second one, or until now.
    Rewind(Time, Option<Time>),
    /// `gaps` and `status`, and a restore of the edges of what they call restorable.
    Gaps,
    /// A reader.
    Read(Reader, Time),
    /// A restore of every long-term state.
    ReadStates,
    /// A restore while listings lack the objects of the last steps.
    ReadWithLag(Time),
    /// `restore point` into the target, which may hold an interrupted restore.
    Restore(Request),
    /// The same is interrupted at one of its reads.
    InterruptRestore(Request, u8),
    /// The target of an interrupted restore is changed.
    ChangeTarget(Change),
    /// A copy of the cluster continues the log, with changes of its own.
    BeginCopy,
    /// The copy ends, and the original runs `log start --take-over`.
    TakeOver,
    /// The same command runs twice at the same time.
    TwoTakeOvers,
    /// It is killed at one of its changes of the archive.
    InterruptTakeOver(u8),
    /// An object is harmed: the number of its kind among those that there are, of the object, and of the place in it.
    Damage(Harm, u8, u8, u16),
    /// A bit changes in a cache on this machine.
    DamageCache(u16),
    /// A bit changes in the key section of an index object.
    DamageIndex(u16),
    /// Every harmed object comes back from a copy.
    Repair,
    /// `archive copy`.
    CopyArchive(CopyPass),
    /// The retention of that second copy, for a period that begins at this time.
    RetainCopy(Time),
    /// `archive repair` from it.
    RepairFromCopy,
    /// `key add` and `key remove`, unless the archive is not encrypted. The old key is then no longer used for the archive.
    RotateKey,
    /// `key add`, and a flush with the added key, unless the archive is not encrypted. Later steps use the first key again.
    UseSecondKey,
    /// The same with a writer that encrypts only for the added key, followed by the key ring job.
    UseUnsharedKey,
    /// Later steps use the other one of these two keys.
    SwitchKey,
    /// A standby follows up to a time, which stands for its delay. If set, the follower is killed before or after one of its writes.
    Follow(Time, Option<u8>),
    /// Something happens to the standby.
    Disturb(Disturbance),
    /// `standby promote`, and its advice after a refusal. An empty cluster then becomes the next standby.
    Promote(PromoteTo, Attempt),
}

/// A setup and its steps.
#[derive(Clone, Debug)]
pub struct Sequence {
    /// The beginning.
    pub setup: Setup,
    /// What happens then.
    pub steps: Vec<Step>,
}
