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
//! the chosen slices stay, in a quarter of the memory budget at most. With a directory ([`WorkFiles`]), the others wait there; without
//! one, a longer log is refused.

mod by_keys;
mod choice;
mod error;
mod judged;
mod meta_reader;
mod model;
mod passes;
mod unproven;

use crate::inventory::gaps;
use crate::open::Archive;
pub use crate::slices::{Amount, Read, ReadLimits, Reads, Slice, coalesce};
use crate::verdict::Origin;
pub use by_keys::KeyIndexLimits;
pub use error::PlanError;
pub use judged::{JudgedPlan, WorkFiles};
pub use model::{Plan, Skipped, Window};
pub use unproven::{plan_with_scope, readable};

/// Reads the metas and chooses the slices of `window`, or says why there can be no restore. A gap in the window, or a change that
/// bypassed the log, is [`PlanError::Gap`]. The slices have to fit into a quarter of the memory budget.
pub async fn plan(archive: &Archive, window: &Window) -> Result<Plan, PlanError> {
    let facts = gaps::of_catalog(archive, window.ranges.clone());
    let origin = Origin::state(window.start.unwrap_or(facts.log_start));
    let judged = JudgedPlan::new(archive, window, facts, origin, WorkFiles::default())
        .await?
        .refuse_gaps()?;
    if let Some(gap) = judged.verdict.gaps().next() {
        tracing::warn!(archive = archive.info.uri, %gap, "the restore is not proven to be exact");
    }
    Ok(judged.plan)
}
