//! Caches on this machine what has to be read of an archive for a point in time, so that a second view of it begins at once. A log of
//! months has very many metas, and otherwise all of them are read first.
//!
//! The name of an entry is a digest of everything that its content was made of, so an entry is not found once the archive would give
//! another plan. Its content is checked completely before it is used.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_archive::coverage::{Completeness, PastLog};
use pitr_archive::lineage::{History, evidence};
use pitr_archive::open::undated_metas;
use pitr_buckets::storage::{is_confidential, private_files};
use pitr_catalog::archive::oldest_change;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::chain::ChainLink;
use pitr_format::object_name::{META_DIR, MetaName, log_folder};
use pitr_format::sha256::Sha256;
use pitr_reader::{CheckedState, LogState, PlanCache};
use pitr_restore_worker::Plan;
use pitr_restore_worker::open::Start;
use pitr_restore_worker::restore::PartitionIndex;
use pitr_storage::{ObjectInfo, ObjectVersion};

use super::Access;

/// Entries for each archive.
const MAX_ENTRIES: usize = 4;
/// A newer form has another number.
const FORM: u32 = 7;
/// Metas, and log objects, whose names are compared if the log proves that it is complete.
const MAX_COMPARED: usize = 5_000;
/// What the paths of log objects begin with: their folders are named after days.
const LOG_PREFIX: &str = "v1/2";

/// The cache as one command uses it.
pub(super) struct IndexCache {
    dir: PathBuf,
    access: Access,
    /// The entry that was looked for, and its index if it exists.
    found: Mutex<Option<(Entry, Option<PartitionIndex>)>>,
}

impl IndexCache {
    /// `dir` has all entries of the archive.
    pub fn new(dir: PathBuf, access: Access) -> Self {
        IndexCache {
            dir,
            access,
            found: Mutex::default(),
        }
    }

    /// Returns the index that belongs to the plan which was found.
    pub fn take_index(&self) -> Option<PartitionIndex> {
        self.found.lock().as_mut()?.1.take()
    }

    /// Stores the index of a state under the name that was looked for.
    pub fn store(&self, state: &CheckedState, index: &PartitionIndex) {
        if let Some((entry, _)) = self.found.lock().take() {
            entry.store(state, index);
        }
    }
}

#[async_trait]
impl PlanCache for IndexCache {
    async fn find(&self, start: &Start) -> Result<Option<(Plan, Option<String>)>, Failure> {
        let entry = Entry::of(self.dir.clone(), start, self.access).await?;
        let opened = entry.open(start);
        let (plan, index) = opened
            .map(|(plan, index, doubt)| ((plan, doubt), index))
            .unzip();
        *self.found.lock() = Some((entry, index));
        Ok(plan)
    }
}

/// The entry of one point in time.
struct Entry {
    /// Of the archive.
    dir: PathBuf,
    name: String,
    /// Whether the name depends on all objects of the log that are read, and not only on the first ones.
    names_all_objects: bool,
}

impl Entry {
    /// `dir`: for all entries of this archive. To be called before the log is planned.
    pub async fn of(dir: PathBuf, log: &Start, access: Access) -> Result<Self, Failure> {
        let (archive, window) = (&log.archive, &log.window);
        let (info, storage, until) = (&archive.info, archive.storage(), window.restored);
        let from = window.start.unwrap_or(info.log_min());
        let (first_meta, first_log) = (format!("{META_DIR}{:016X}", from.get()), log_folder(from));
        let (undated, metas, logs, past_log) = tokio::join!(
            undated_metas(storage, from),
            storage.list_after(META_DIR, &first_meta, MAX_COMPARED),
            storage.list_after(LOG_PREFIX, &first_log, MAX_COMPARED),
            PastLog::of(archive),
        );
        let (metas, logs, past_log) = ([undated?, metas?].concat(), logs?, past_log?);
        let mut names_all_objects = metas.len().max(logs.len()) < MAX_COMPARED;
        let is_unchained = metas
            .iter()
            .any(|listed| ChainLink::of(&listed.object.path).is_none());
        let first = |listed: Vec<ObjectVersion>| listed.into_iter().take(MAX_COMPARED);
        let mut objects: Vec<_> = first(metas)
            .chain(first(logs))
            .map(|listed| listed.object)
            .collect();
        if is_unchained && !names_all_objects && !archive.catalog().seals.proves(from, until) {
            // Such a log has no proof. Listing it is still much faster than reading its metas.
            let (metas, logs) = tokio::try_join!(storage.list(META_DIR), storage.list(LOG_PREFIX))?;
            (objects, names_all_objects) = ([metas, logs].concat(), true);
        }
        objects.retain(|object| may_have_records(object, until));
        let mut bypasses = past_log.stretches(from);
        bypasses.retain(|stretch| stretch.from < until);
        // The first names do not show a rollback to a later time.
        let lineage = if names_all_objects {
            History::of(archive).up_to(until)
        } else {
            evidence::record(archive, until, None).await?
        };
        let base = log.base.as_ref().map(|base| {
            let files = base.files.iter().map(|file| (&file.name, &file.sha256));
            (
                base.storage.uri(),
                &base.folder,
                base.ts,
                files.collect::<Vec<_>>(),
            )
        });
        let history = (lineage, info.log_min(), objects);
        let seals = &archive.catalog().seals;
        let losses = seals.losses.iter().filter(|loss| loss.from < until);
        let mut findings = archive.catalog().findings().to_vec();
        findings.retain(|finding| finding.from < until);
        let changes = (
            findings,
            (seals.proves(from, until), losses.collect::<Vec<_>>()),
            &info.migrations,
            bypasses,
            past_log.compactions,
            past_log.damage,
        );
        let all = format!("{:?}", (FORM, history, changes, base, window, access));
        Ok(Entry {
            dir,
            name: hex::encode(&Sha256::digest(all)[..16]),
            names_all_objects,
        })
    }

    /// What was cached, and why its completeness is unknown if it is; `None` if nothing was, or if it is damaged.
    pub fn open(&self, log: &Start) -> Option<(Plan, PartitionIndex, Option<String>)> {
        let path = self.dir.join(&self.name);
        let text = fs::read_to_string(path.with_extension("times")).ok()?;
        let mut numbers = text
            .split(' ')
            .map(|number| number.parse().ok().map(Ts::new));
        let (start, shift) = (numbers.next()??, numbers.next()??);
        let (_, doubt) = text.split_once('\n')?;
        if self.describe(&path, start, shift, doubt).ok()? != text {
            tracing::info!(path = %path.display(), "the cached index is damaged and is being rebuilt");
            return None;
        }
        let files = log.base.as_ref().map_or(&[][..], |base| &base.files);
        let index = PartitionIndex::open(&path, files).ok()?;
        let (archive, window) = (&log.archive, &log.window);
        let plan = Plan {
            start,
            shift,
            ranges: window.ranges.clone(),
            ..Plan::of_snapshot(archive.info.uri.clone(), window.restored, archive.env())
        };
        // The entry was used now.
        let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        Some((
            plan,
            index,
            Some(doubt.to_owned()).filter(|doubt| !doubt.is_empty()),
        ))
    }

    /// Caches the index of a state that lacks nothing, and removes the entries that were used longest ago.
    pub fn store(&self, state: &CheckedState, index: &PartitionIndex) {
        let is_reusable = match state.log.as_ref().map(|log| log.completeness.verdict()) {
            Some(Completeness::Proven) => true,
            // Without a proof, only the names show that a replica which lagged has caught up.
            Some(Completeness::Unknown) => self.names_all_objects,
            Some(Completeness::Gaps) | None => false,
        };
        // An entry has no place for this evidence of a loss.
        let has_strays = |log: &LogState| !log.completeness.logs_without_meta.is_empty();
        if !is_reusable || state.log.as_ref().is_some_and(has_strays) {
            return;
        }
        let stored = fs::create_dir_all(&self.dir).and_then(|()| {
            if is_confidential(&state.storage) {
                private_files::restrict(&self.dir)?;
            }
            let path = self.dir.join(&self.name);
            let new = path.with_extension("new");
            let _ = fs::remove_file(&new);
            index.keep(&new)?;
            let doubt = state
                .log
                .as_ref()
                .and_then(|log| log.completeness.why_unknown());
            let text = self.describe(
                &new,
                state.slices.start,
                state.slices.shift,
                &doubt.unwrap_or_default(),
            )?;
            fs::write(path.with_extension("times"), text)?;
            fs::rename(new, path)
        });
        if let Err(error) = stored {
            let dir = self.dir.display();
            tracing::info!(%dir, %error, "cannot cache the index of the archive");
        }
        self.remove_oldest();
    }

    /// The content of the `.times` file: the times of the plan, the doubt about it, and a checksum of these, the name and the index.
    fn describe(&self, index: &Path, start: Ts, shift: Ts, doubt: &str) -> io::Result<String> {
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(format!("{} {start} {shift} {doubt}", self.name).as_bytes());
        let (mut file, mut block) = (File::open(index)?, vec![0; 64 << 10]);
        loop {
            match file.read(&mut block)? {
                0 => {
                    return Ok(format!(
                        "{start} {shift} {:08x}\n{doubt}",
                        checksum.finalize()
                    ));
                }
                length => checksum.update(&block[..length]),
            }
        }
    }

    fn remove_oldest(&self) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut indexes: Vec<_> = entries
            .filter(|entry| entry.path().extension().is_none())
            .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
            .collect();
        indexes.sort();
        let surplus = indexes.len().saturating_sub(MAX_ENTRIES);
        for (_, path) in &indexes[..surplus] {
            let _ = fs::remove_file(path);
            let _ = fs::remove_file(path.with_extension("times"));
        }
    }
}

/// Whether a meta or a log object may have records up to a time, by its name. Later ones keep being added.
fn may_have_records(object: &ObjectInfo, until: Ts) -> bool {
    let oldest = match MetaName::parse(&object.path) {
        Ok(name) if name.min_ts.is_zero() && name.store_id.is_some() => Some(name.flush_ts),
        Ok(name) => Some(name.min_ts),
        Err(_) => oldest_change(&object.path),
    };
    oldest.is_none_or(|oldest| oldest <= until)
}
