//! Resolves points in time for commands that open no state.

use pitr_archive::verdict::Facts;
use pitr_archive::{Archive, PlanError};
use pitr_catalog::When;
use pitr_failure::Failure;
use pitr_failure::restore::plan_failure;
use pitr_format::Ts;
use pitr_notation::time::Point;
use pitr_restore_worker::open;

use crate::open_failure::describe;

/// Returns [`Facts::latest`], or explains why there is no such time.
pub fn latest(archive: &Archive, facts: &Facts) -> Result<Ts, Failure> {
    open::latest(archive, facts).map_err(|error| describe(error, archive))
}

/// Resolves a point in time. The default is the [`latest`] one.
pub fn resolve(archive: &Archive, facts: &Facts, when: &When) -> Result<Ts, Failure> {
    open::resolve(archive, facts, when.time()).map_err(|error| describe(error, archive))
}

/// Resolves a time of the log. The default is its checkpoint. The archive need not have a `backupmeta`.
pub fn checkpoint_or(archive: &Archive, point: Option<&Point>, now: Ts) -> Result<Ts, Failure> {
    let uri = archive.info.uri.clone();
    let no_checkpoint = || plan_failure(PlanError::NoCheckpoint { uri });
    let end = archive.info.log_max.ok_or_else(no_checkpoint)?;
    Ok(point.unwrap_or(&Point::Latest).resolve(now, Some(end))?)
}
