//! Decides whether the ingests since the newest snapshot are index builds, for which a restore prints SQL, so that no snapshot is needed.
//!
//! This changes no verdict. The stores do not report which keys they have ingested, so an import during an index build is found only by
//! the next comparison of its keys with the cluster.

use std::path::Path;
use std::time::Duration;

use pitr_archive::verdict::{Facts, Gap, Grade};
use pitr_catalog::Timeline;
use pitr_failure::Failure;
use pitr_format::catalog::{Catalog, UnloggedKind};
use pitr_notation::time;

use crate::request::{KeySelection, LogSource};

/// How long a change may wait for its examination, which needs the log up to it.
pub const MAX_DELAY: Duration = Duration::from_secs(600);

/// Returns whether a DDL job can cause a gap.
pub fn may_cause(gap: &Gap) -> bool {
    gap.cause.is_unlogged(UnloggedKind::Ingest) || gap.cause.is_unlogged(UnloggedKind::SchemaChange)
}

/// Returns the ingests and schema changes since the newest snapshot; none if the present has another defect, or no schema change.
pub fn candidates(facts: &Facts) -> Vec<&Gap> {
    let present = facts.judge_present();
    let has_other_defect =
        present.grade == Grade::Refused || !present.inexact_gaps(false).all(may_cause);
    let Some(origin) = present.origin().filter(|_| !has_other_defect) else {
        return Vec::new();
    };
    // A long build may have changed the schema before the snapshot.
    let has_ddl = facts
        .gaps()
        .iter()
        .any(|gap| gap.cause.is_unlogged(UnloggedKind::SchemaChange));
    facts
        .gaps()
        .iter()
        .filter(|gap| has_ddl && may_cause(gap) && gap.up_to > origin.at)
        .collect()
}

/// Returns whether the present is inexact only because of index builds, according to the last examination.
pub fn are_only_defect(facts: &Facts, catalog: &Catalog) -> bool {
    are_only_defect_within(facts, catalog, MAX_DELAY)
}

/// The same for a caller that leaves newer changes to their examination for `delay`.
pub fn are_only_defect_within(facts: &Facts, catalog: &Catalog, delay: Duration) -> bool {
    let (gaps, end) = (candidates(facts), facts.log_end.unwrap_or_default());
    let is_explained = |gap: &Gap| gap.up_to <= catalog.upkeep.index_builds_until;
    gaps.iter().any(|gap| is_explained(gap))
        && gaps
            .iter()
            .all(|gap| is_explained(gap) || time::lag(end, gap.up_to) < delay)
        && facts.judge_present().grade == Grade::Inexact
}

/// Reads the DDL jobs up to the end of the log. Returns whether they explain these gaps, which must have ended by then.
pub async fn explain(timeline: Timeline, gaps: &[Gap], temp_dir: &Path) -> Result<bool, Failure> {
    let keys = super::archived::keys_in(timeline.ranges());
    if keys.is_empty() {
        return Ok(false);
    }
    let source = LogSource {
        keys: KeySelection::Ranges(keys),
        ..LogSource::whole(timeline)
    };
    let mut state = source.open_by_keys().await?;
    state.examine_ddl(temp_dir).await?;
    let mut ingests = gaps
        .iter()
        .filter(|gap| gap.cause.is_unlogged(UnloggedKind::Ingest));
    Ok(state.ddl().is_some_and(|report| {
        report.doubts.is_empty() && ingests.all(|gap| gap.is_ingest_of(&report.ingests))
    }))
}
