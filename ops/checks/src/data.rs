//! `verify data`: every byte of an archive, its snapshots included, against what its metadata says.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use pitr_archive::inventory::Inventory;
use pitr_archive::inventory::checkpoint::lost_end;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verify::{VerifyOptions, VerifyReport, verify_objects};
use pitr_archive::{Archive, ArchiveError, Damage, Env};
use pitr_buckets::storage::if_exists;
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::repair::{close_filled_gaps, repair};
use pitr_catalog::states::store::{self, INDEX_DIR};
use pitr_catalog::states::unindexed::Unindexed;
use pitr_catalog::states::{Index, STATES_DIR, folder_of, losses, record_updates};
use pitr_catalog::unreadable::ReadProbe;
use pitr_catalog::{Timeline, base, snapshot_folders};
use pitr_failure::{Advice, Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_format::catalog::CATALOG_DIR;
use pitr_format::cipher::DataKey;
use pitr_format::object_name::{BACKUP_META, CHECKPOINT_DIR, START_PROBE};
use pitr_notation::time;
use pitr_reader::latest;
use pitr_recovery_window::assessment::{self, Assessment};
use pitr_storage::SharedStorage;

use super::read_back::check_flushes;
use super::snapshots::{SnapshotCheck, SnapshotReader};

/// What a check is reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The log: the bytes so far, and their total.
    Log(u64, u64),
    /// The same for the files of snapshots and long-term states.
    Snapshots(u64, u64),

    /// The metadata, for gaps.
    Metadata,
}

/// What was found.
pub struct DataCheck {
    /// The storage, without credentials.
    pub storage: String,
    /// Of the log. Its problems include those of snapshots and long-term states.
    pub found: VerifyReport,
    /// The snapshots.
    pub snapshots: Vec<SnapshotCheck>,
    /// The long-term states.
    pub long_term: Vec<SnapshotCheck>,
    /// Whether every change is there; `None` without a checkpoint, which says up to when.
    pub assessment: Option<Assessment>,
    /// Why the end of the log is unknown.
    pub lost_checkpoint: Option<Failure>,
}

impl DataCheck {
    /// Fails because of a wrong summary, but does not let that hide damage to the data.
    fn unless(self, wrong_summary: Option<Failure>) -> Result<Self, Failure> {
        match wrong_summary {
            Some(failure) if self.judge().is_ok() => Err(failure),
            _ => Ok(self),
        }
    }

    /// Fails if something is damaged or missing.
    pub fn judge(&self) -> Result<(), Failure> {
        let Some(first) = self.found.problems.first() else {
            self.lost_checkpoint.clone().map_or(Ok(()), Err)?;
            return self
                .assessment
                .as_ref()
                .map_or(Ok(()), |found| found.completeness.require());
        };
        let others = match self.found.problems.len() - 1 {
            0 => String::new(),
            n => format!(" (and {n} more)"),
        };
        let what = format!("the archive is damaged: {}{others}", first.what);
        Err(Failure::new(Code::ArchiveDamaged, what)
            .at(format!("{} in {}", first.object, self.storage))
            .of_object(&first.object)
            .effect("a restore that needs the object will fail")
            .action(advice_for(&first.object)))
    }
}

/// A new snapshot replaces no object of a long-term state.
fn advice_for(object: &str) -> Advice {
    if object == INDEX_DIR {
        return store::rebuild_advice();
    }
    if object == STATES_DIR {
        return losses::advice("TSO");
    }
    let repair = advice!["recover the object with ", NextCommand::archive_repair()];
    if folder_of(object).is_some() {
        return repair
            .then(" or from an older version of the bucket. Only long-term states need it");
    }
    advice![
        repair,
        ". Without a copy, run ",
        NextCommand::snapshot_create(),
        ": later times do not need the object"
    ]
}

/// Whether a storage that cannot be opened as an archive holds a snapshot. The head of an encrypted one looks like damage.
async fn is_snapshot(storage: &SharedStorage, error: &ArchiveError) -> bool {
    match error {
        ArchiveError::NotALog { .. } => true,
        ArchiveError::Damage(damage) if damage.object == BACKUP_META => {
            let (checkpoints, catalog) =
                tokio::join!(storage.list(CHECKPOINT_DIR), storage.list(CATALOG_DIR));
            [checkpoints, catalog].into_iter().all(|listed| {
                if_exists(listed).is_ok_and(|found| found.unwrap_or_default().is_empty())
            })
        }
        _ => false,
    }
}

/// Checks the archive, or the single snapshot, in a storage, and records the result there.
///
/// `snapshot_key` is the key of a standalone snapshot. The keys of an archive come with its storage.
pub async fn check_with_key(
    storage: SharedStorage,
    snapshot_key: Option<&DataKey>,
    env: Env,
    temp_dir: &Path,
    progress: impl Fn(Stage) + Sync,
) -> Result<DataCheck, Failure> {
    let storage: SharedStorage = ReadProbe::new(storage, &env);
    let watch = Watch::begin(&storage).await?;
    let mut checked = DataCheck {
        storage: storage.uri(),
        found: VerifyReport::default(),
        snapshots: Vec::new(),
        long_term: Vec::new(),
        assessment: None,
        lost_checkpoint: None,
    };
    let total = AtomicU64::new(0);
    let of_snapshots = |done| progress(Stage::Snapshots(done, total.load(Relaxed)));
    let mut reader = SnapshotReader::new(&env, temp_dir);
    reader.needs_key = true;
    reader.progress = &of_snapshots;
    let archive = match Archive::open(storage.clone(), env.clone()).await {
        Err(error) if is_snapshot(&storage, &error).await => {
            let base = base::open_alone(&storage, snapshot_key).await?;
            total.store(base.bytes(), Relaxed);
            checked.snapshots.push(reader.check(base).await?.1);
            checked.found.problems.extend(reader.damage);
            return checked.unless(reader.wrong_summary);
        }
        opened => opened?,
    };
    let of_log = |done, total| progress(Stage::Log(done, total));
    checked.found = verify_objects(&archive, &VerifyOptions::default(), &of_log).await?;
    // The proof below may read their copies, and tolerates a missing note that a copy of the archive refuses.
    let suspect_metas = std::mem::take(&mut checked.found.suspect_metas);
    for damage in check_flushes(&archive, suspect_metas).await? {
        if checked
            .found
            .problems
            .iter()
            .all(|it| it.object != damage.object)
        {
            checked.found.problems.push(damage);
        }
    }
    let is_empty = checked.found.metas == 0 && checked.found.is_sound();
    if is_empty && archive.info.backup_meta.is_none() && base::list(&storage).await?.is_empty() {
        return Err(
            Failure::new(Code::NoBackupMeta, "the storage holds no archive")
                .at(&checked.storage)
                .effect("nothing was verified")
                .action("check the URL, and that the storage is mounted"),
        );
    }
    let timeline = match Timeline::of(close_filled_gaps(archive).await?).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            checked
                .found
                .problems
                .push(Damage::new(START_PROBE, failure.what));
            return Ok(checked);
        }
        opened => opened?,
    };

    let log_until = timeline.info().log_max;
    let is_log_sound = checked.found.is_sound();
    let index = Box::pin(check_index(timeline.archive(), &mut checked)).await?;
    let (archive, listed) = (
        timeline.archive(),
        snapshot_folders::objects(&storage).await?,
    );
    let bytes: u64 = listed.iter().map(|listed| listed.object.size).sum();
    total.store(bytes + index.stored_bytes(), Relaxed);
    let query = timeline.query(timeline.ranges(), None);
    let inventory = Inventory::load_with(archive, &query, &listed).await?;
    for (at, folder) in base::expected(archive, &listed) {
        let recorded = Snapshot::of_catalog(archive, at, &folder);
        let examined = inventory.snapshots.iter().find(|it| it.folder == folder);
        match reader.read(&timeline, examined.unwrap_or(&recorded)).await {
            // It was removed on purpose.
            Err(failure) if failure.code == Code::NoBackupMeta => {}
            read => checked.snapshots.push(read?.1),
        }
    }
    checked.long_term = reader.read_states(&timeline, &index.states).await?;
    checked.found.problems.extend(reader.damage.clone());
    if let Err(damage) = checked.judge() {
        // What a truncation removed meanwhile is neither reported nor recorded as damage.
        let failure = watch.explain(damage).await;
        if failure.code == Code::TruncationRunning {
            return Err(failure);
        }
    }
    progress(Stage::Metadata);
    checked
        .found
        .warnings
        .extend(repair(timeline.archive()).await?);
    let is_cleared = |path: &str| reader.damage.iter().all(|it| it.object != path);
    // In one change, so that an entry which stands for many objects is never withdrawn without its successors.
    let mut found = checked.found.problems.clone();
    found.retain(|damage| !damage.object.starts_with(STATES_DIR));
    Box::pin(timeline.report_reads(is_cleared, &[], &found, timeline.now())).await?;
    // Verifying needs no write access.
    match Box::pin(reader.record(&timeline, time::local_now())).await {
        Ok(_) if index.states.is_empty() => {}
        Ok(_) => record_updates::update_all(archive, &store::read(&storage).await?).await,
        Err(failure) => tracing::info!(reason = failure.one_line(), "the result is not recorded"),
    }
    if let Some(until) = log_until {
        let assessed = assessment::assess(&timeline, until).await?;
        assessed
            .record(&timeline, "verify data", !is_log_sound)
            .await?;
        checked.assessment = Some(assessed);
    }
    if lost_end(timeline.archive()).await?.is_some() {
        checked.lost_checkpoint = latest(
            timeline.archive(),
            &timeline.inventory(Some(Ts::MAX)).await?.facts,
        )
        .err();
    }
    checked.unless(reader.wrong_summary)
}

/// Reads the index of the long-term states, and adds what is wrong with it to the result.
async fn check_index(archive: &Archive, checked: &mut DataCheck) -> Result<Index, Failure> {
    let found = &mut checked.found;
    let index = match store::read(archive.storage()).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            found.problems.push(Damage::new(INDEX_DIR, failure.what));
            return Ok(Index::default());
        }
        read => read?,
    };
    if let Err(lost) = losses::check(archive, &index) {
        found.problems.push(Damage::new(STATES_DIR, lost.what));
    }
    if index.is_lost() {
        let warning = "the index of the long-term states is missing; a verification or truncation that can write to the archive rebuilds it from their records";
        found.warnings.push(warning.to_owned());
    }
    for folder in Unindexed::find(archive.storage(), &index)
        .await?
        .unidentified
    {
        found.warnings.push(format!(
            "{folder} may be a long-term state that cannot be restored, because it has neither an entry in the index nor an \
             intact record; `archive repair` recovers it from a copy. Do not delete it: other states may share its files"
        ));
    }
    Ok(index)
}
