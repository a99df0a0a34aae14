//! Plans a window without proving that the log is complete.

use std::path::Path;

use pitr_format::Ts;
use pitr_storage::StorageError;

use super::error::PlanError;
use super::model::{Plan, Window};
use super::passes::Planner;
use crate::coverage::ProofScope;
use crate::migrations::Migrations;
use crate::open::{Archive, ArchiveInfo};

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

/// A plan that may have gaps, with what [`prove_scope`](crate::coverage::prove_scope) needs to find out whether this very plan lacks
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

pub(super) async fn read_migrations(archive: &Archive) -> Result<Migrations, StorageError> {
    Migrations::read(archive.storage().as_ref(), archive.env().clock.as_ref()).await
}

/// Fails if another tool took records out of the log that were written after `from` and up to `to`, and that are in no table either.
pub(super) fn refuse_moved(migrations: &Migrations, from: Ts, to: Ts) -> Result<(), PlanError> {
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
pub(super) fn admit(info: &ArchiveInfo, window: &Window) -> Result<Ts, PlanError> {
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
    let whole = start == meta.start_ts && info.proven_empty();
    if !whole && !window.log_only {
        return Err(PlanError::NotProvenEmpty { start });
    }
    Ok(start)
}
