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
mod error;
mod meta_reader;
mod model;
mod passes;

use std::path::Path;

use pitr_format::Ts;
use pitr_storage::StorageError;

use crate::coverage::ProofScope;
use crate::migrations::Migrations;
use crate::open::{Archive, ArchiveInfo};
pub use crate::slices::{Amount, Read, ReadLimits, Reads, Slice, coalesce};
pub use error::PlanError;
pub use model::{Plan, Skipped, Window};
use passes::Planner;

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
