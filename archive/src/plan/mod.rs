//! What a restore reads: a function of the archive's metadata alone, so that it can be printed and
//! checked before a byte moves.
//!
//! Chosen are put slices that overlap the window and the ranges: of `write` those with
//! max_ts > start and min_ts ≤ T; of `default` those with max_ts ≥ shift ts and min_ts ≤ T, where
//! the shift ts is the smallest `min_begin_ts_in_default_cf` of the chosen write slices, because a
//! transaction that committed inside the window may have written its values before it (BR
//! `br/pkg/stream/stream_metas.go` UpdateShiftTS). A value of 0 means "unknown": everything is
//! read. Delete slices hold nothing that a restore needs (see `filter`).
//!
//! `passes` reads the metas: only those since the start of the window where their chain allows it, and from their
//! [index](crate::meta_index) where that has them. Where a [sorted part](crate::sorted) has the records of some of them, its slices are chosen instead of theirs. What another tool
//! took out of the log is in [tables](crate::compacted), which are chosen as if they were slices. Of each meta, only
//! the chosen slices stay, in a quarter of the memory budget at most. With a directory ([`plan_in`]), the others wait there; without
//! one, a longer log is refused.

mod choice;
mod meta_reader;
mod passes;
mod reads;
mod slice_list;

use std::fmt;
use std::path::Path;

use pitr_format::{Cf, Class, EncodedRange, Ts};
use pitr_proto::backup::DataFileInfo;
use pitr_storage::StorageError;

use crate::coverage::ProofScope;
use crate::damage::Damage;
use crate::env::Env;
use crate::migrations::Migrations;
use crate::open::{Archive, ArchiveError, ArchiveInfo};
use passes::Planner;
pub use reads::{Read, ReadLimits, coalesce};
pub use slice_list::Reads;

/// What to restore.
#[derive(Clone, Debug)]
pub struct Window {
    /// Commit timestamps above this one; the archive's own start if `None`.
    pub start: Option<Ts>,
    /// Commit timestamps up to and including this one (T).
    pub restored: Ts,
    /// Encoded source ranges; empty = everything.
    pub ranges: Vec<EncodedRange>,
    /// Restore although the archive does not prove that its ranges were empty at its start: only
    /// the changes since then arrive.
    pub log_only: bool,
}

/// Why this archive or this window cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// `backupmeta` is missing.
    #[error(
        "archive {uri} has no `backupmeta` object: it was not started by `serve` or `log start`, so its start and its \
         cluster are unknown; `verify data` can still check it"
    )]
    NoBackupMeta {
        /// The archive.
        uri: String,
    },
    /// No readable `.ts` object.
    #[error(
        "archive {uri} has no checkpoint (`v1/global_checkpoint/*.ts`), so the time up to which it is complete is \
         unknown; wait for the first checkpoint of the log task"
    )]
    NoCheckpoint {
        /// The archive.
        uri: String,
    },
    /// T or the start lies outside of what the archive holds.
    #[error("{what} {asked} is outside the time range of the archive: {min} to {max}")]
    OutsideWindow {
        /// "restored-ts" or "start-ts".
        what: &'static str,
        /// The ts asked for.
        asked: Ts,
        /// Smallest ts possible.
        min: Ts,
        /// Largest ts possible.
        max: Ts,
    },
    /// Nothing proves that the ranges were empty when the log began.
    #[error(
        "the archive holds changes only since {start}, and its ranges are not known to have been empty then: a restore \
         needs a snapshot for the older data, or `--log-only` for the changes alone"
    )]
    NotProvenEmpty {
        /// Start of the log.
        start: Ts,
    },
    /// A form of archive that is not read.
    #[error("{object}: {what}")]
    Unsupported {
        /// The object.
        object: String,
        /// What is not supported.
        what: &'static str,
    },
    /// Metadata is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The chosen slices are more than the memory budget can hold.
    #[error(
        "the slices to be read do not fit into {most} bytes, a quarter of a memory budget of \
         {limit} ({slices} do); give the restore more memory, or choose an earlier time or fewer \
         ranges"
    )]
    TooLittleMemory {
        /// Slices that fit.
        slices: usize,
        /// Most bytes for them.
        most: u64,
        /// The whole budget.
        limit: u64,
    },
}

impl PlanError {
    /// What to do about it: only the missing checkpoint may come by itself, or the storage back.
    pub fn class(&self) -> Class {
        match self {
            PlanError::NoCheckpoint { .. } => Class::Retry,
            PlanError::Storage(e) => e.class(),
            _ => Class::Permanent,
        }
    }
}

impl From<ArchiveError> for PlanError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Damage(damage) => damage.into(),
            ArchiveError::Storage(error) => error.into(),
            ArchiveError::NotALog { uri, error } => Damage::new(uri, error).into(),
        }
    }
}

/// A slice that is read.
#[derive(Clone, Debug, PartialEq)]
pub struct Slice {
    /// Object.
    pub object: String,
    /// Column family.
    pub cf: Cf,
    /// Its metadata.
    pub info: DataFileInfo,
}

/// Number and size of slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Slices.
    pub slices: u64,
    /// Records.
    pub records: u64,
    /// Bytes as stored.
    pub stored_bytes: u64,
    /// Bytes after decompression.
    pub plain_bytes: u64,
}

impl Amount {
    fn add(&mut self, slice: &DataFileInfo) {
        self.merge(Amount {
            slices: 1,
            records: slice.number_of_entries.max(0) as u64,
            stored_bytes: slice.range_length,
            plain_bytes: slice.length,
        });
    }

    fn merge(&mut self, other: Amount) {
        // Numbers from outside: a sum that does not fit is only shown, never relied on.
        self.slices += other.slices;
        self.records = self.records.saturating_add(other.records);
        self.stored_bytes = self.stored_bytes.saturating_add(other.stored_bytes);
        self.plain_bytes = self.plain_bytes.saturating_add(other.plain_bytes);
    }
}

/// Slices that are not read, by reason. Those of metas that were not read either are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// Wholly outside the window of their column family.
    pub by_window: Amount,
    /// Wholly outside the ranges.
    pub by_range: Amount,
    /// Deletes of column-family keys.
    pub deletes: Amount,
}

/// What a restore does, before it does it. `Display` prints it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The archive.
    pub uri: String,
    /// Commit timestamps above this one.
    pub start: Ts,
    /// Smallest start ts of a value that a write record of the window may refer to; zero = unknown.
    pub shift: Ts,
    /// Commit timestamps up to this one.
    pub restored: Ts,
    /// Encoded source ranges; empty = everything.
    pub ranges: Vec<EncodedRange>,
    /// Range requests, in the order of object names and offsets.
    pub reads: Reads,
    /// Slices of `write` that are read.
    pub write: Amount,
    /// Slices of `default` that are read.
    pub default: Amount,
    /// Slices that are not.
    pub skipped: Skipped,
}

impl Plan {
    /// Reads no log: for a snapshot of `ts` that is restored alone.
    pub fn of_snapshot(uri: String, ts: Ts, env: &Env) -> Plan {
        Plan {
            uri,
            start: ts,
            shift: ts,
            restored: ts,
            ranges: Vec::new(),
            reads: Reads::none(env.budget.nothing()),
            write: Amount::default(),
            default: Amount::default(),
            skipped: Skipped::default(),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "archive:  {}", self.uri)?;
        writeln!(
            f,
            "window:   {} < commit ts <= {}",
            self.start, self.restored
        )?;
        writeln!(f, "shift ts: {}", self.shift)?;
        let mut row = |name: &str, a: &Amount| {
            let Amount {
                slices,
                records,
                stored_bytes,
                plain_bytes,
            } = a;
            writeln!(
                f,
                "{name:<9} {slices} slices, {records} records, {stored_bytes} bytes ({plain_bytes} plain)"
            )
        };
        row("write:", &self.write)?;
        row("default:", &self.default)?;
        row("not read:", &self.skipped.by_window)?;
        row(" by range", &self.skipped.by_range)?;
        row(" deletes:", &self.skipped.deletes)?;
        write!(
            f,
            "requests: {} to {} objects",
            self.reads.len(),
            self.reads.objects()
        )
    }
}

/// Reads the metas and chooses the slices of `window`, or says why there can be no restore.
pub async fn plan(archive: &Archive, window: &Window) -> Result<Plan, PlanError> {
    readable(archive, plan_with_scope(archive, window, None).await?.0).await
}

/// [`plan`] of a log that may be long: slices that have no room in memory wait in `temp_dir` while there is a plan.
pub async fn plan_in(
    archive: &Archive,
    window: &Window,
    temp_dir: &Path,
) -> Result<Plan, PlanError> {
    readable(
        archive,
        plan_with_scope(archive, window, Some(temp_dir)).await?.0,
    )
    .await
}

/// Returns the plan if the archive has the keys of all its slices.
pub async fn readable(archive: &Archive, plan: Plan) -> Result<Plan, PlanError> {
    let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
    match crate::encryption::check_keys(storage, clock, &plan.reads).await {
        Err(error) if error.is_no_key() => Err(PlanError::Unsupported {
            object: error.path,
            what: "the log files are encrypted, and there is no key for them",
        }),
        checked => Ok(checked.map(|()| plan)?),
    }
}

/// [`plan`] or [`plan_in`], with what [`prove_scope`](crate::coverage::prove_scope) needs to find out whether this very plan lacks
/// something. It needs no key, and may not be [`readable`].
pub async fn plan_with_scope(
    archive: &Archive,
    window: &Window,
    temp_dir: Option<&Path>,
) -> Result<(Plan, ProofScope), PlanError> {
    let mut archive = archive.clone();
    let mut migrations = read_migrations(&archive).await?;
    loop {
        let start = admit(&archive.info, window)?;
        let planner = Planner {
            archive: &archive,
            window,
            start,
            temp_dir,
            migrations: &migrations,
        };
        let plan = planner.run().await;
        // Another tool writes its migration before it changes the metas.
        let before = std::mem::replace(&mut migrations, read_migrations(&archive).await?);
        let is_outdated = before.compactions != migrations.compactions;
        let needed = plan
            .as_ref()
            .map_or(start, |(plan, _)| plan.shift.prev().min(start));
        refuse_moved(&migrations, needed, window.restored)?;
        if !archive.raise_safepoint().await? && !is_outdated {
            return plan;
        }
        // A truncation has begun meanwhile, or the end of a compaction, and what it removes may be missing from the plan.
    }
}

async fn read_migrations(archive: &Archive) -> Result<Migrations, StorageError> {
    Migrations::read(archive.storage().as_ref(), archive.env().clock.as_ref()).await
}

/// Fails if another tool took records out of the log that were written after `from` and up to `to`, and that are in no table either.
fn refuse_moved(migrations: &Migrations, from: Ts, to: Ts) -> Result<(), PlanError> {
    if let Some(unread) = migrations.unread.first() {
        return Err(PlanError::Unsupported {
            object: unread.object.clone(),
            what: "another tool changed the archive in a way that this version cannot read, and records may be missing from \
             the log: use a newer version. Deleting the object does not bring the records back",
        });
    }
    match migrations.moved_between(from, to) {
        None => Ok(()),
        Some(migration) => Err(PlanError::Unsupported {
            object: migration.to_owned(),
            what: "another tool removed required records from the log without recording their new location: restore to another \
             time, or with `br`. Deleting the object does not bring the records back, and `br` could no longer restore \
             them either",
        }),
    }
}

/// The start of the window, if archive and window allow a restore.
fn admit(info: &ArchiveInfo, window: &Window) -> Result<Ts, PlanError> {
    let uri = || info.uri.clone();
    let meta = info
        .backup_meta
        .as_ref()
        .ok_or_else(|| PlanError::NoBackupMeta { uri: uri() })?;
    let max = info
        .log_max
        .ok_or_else(|| PlanError::NoCheckpoint { uri: uri() })?;
    let min = info.log_min();
    let start = window.start.unwrap_or(min);
    let asked = [("restored-ts", window.restored), ("start-ts", start)];
    for (what, asked) in asked {
        if asked < min || asked > max {
            return Err(PlanError::OutsideWindow {
                what,
                asked,
                min,
                max,
            });
        }
    }
    if start > window.restored {
        let (asked, max) = (start, window.restored);
        return Err(PlanError::OutsideWindow {
            what: "start-ts",
            asked,
            min,
            max,
        });
    }
    let needs_base = info.recoverable().is_none_or(|window| window.needs_base);
    let whole = start == meta.start_ts && !needs_base;
    if !whole && !window.log_only {
        return Err(PlanError::NotProvenEmpty { start });
    }
    Ok(start)
}
