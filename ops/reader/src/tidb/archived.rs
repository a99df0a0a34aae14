//! Reads TiDB's records of a state from its archive, so that a dry run gets the same answer as a restore.

use std::path::Path;

use pitr_archive::snapshots::head::has_all;
use pitr_archive::verdict::{Facts, Purpose, Verdict};
use pitr_catalog::{Timeline, When, catalog};
use pitr_failure::Failure;
use pitr_format::catalog::{Catalog, UnloggedKind};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_restore_worker::open::Begin;
use pitr_rows::keys;

use super::jobs;
use super::spooled_records::SpooledRecords;
use crate::br::backups;
use crate::checked_state::{CheckedState, LogState};
use crate::request::{KeySelection, LogSource, Policy};
use crate::tidb::report::DdlReport;

/// Returns false if the key bounds of the slices and files of a plan rule out a schema of TiDB.
pub fn may_have_schema(plan: &CheckedState) -> bool {
    let key = tidb_keys::schema_version();
    let includes =
        |first: &[u8], last: &[u8]| *first <= key[..] && (last.is_empty() || key[..] <= *last);

    let mut files = plan.base.iter().flat_map(|base| &base.files);
    let mut slices = plan.slices.reads.iter().flat_map(|read| read.slices);
    files.any(|file| includes(&file.start_key, &file.end_key))
        || slices.any(|slice| {
            let first = ranges::user_key(&slice.info.start_key).unwrap_or_default();
            let last = ranges::user_key(&slice.info.end_key).unwrap_or_default();
            includes(&first, &last)
        })
}

impl CheckedState {
    /// Reads the DDL jobs of TiDB, and adds the result to the facts of its verdict.
    pub async fn examine_ddl(&mut self, temp_dir: &Path) -> Result<(), Failure> {
        let (Some(log), None, None) = (&self.log, &self.volume, &self.ddl) else {
            return Ok(());
        };
        let report = Box::pin(examine(self, log, temp_dir)).await?;

        if let (Some(origin), Some(report)) = (&mut self.provenance, &report) {
            report.add_to(&mut origin.facts);
        }
        self.ddl = report;
        Ok(())
    }

    /// Calls [`CheckedState::examine_ddl`] if the schema has changed since the snapshot. After a failure, the verdict stands.
    pub async fn review_schema_changes(&mut self, temp_dir: &Path) {
        if let Some(origin) = &self.provenance
            && needs_review(&origin.facts, &self.trust(Purpose::Keys), self.restored)
            && let Err(failure) = self.examine_ddl(temp_dir).await
        {
            tracing::warn!(reason = failure.what, "the DDL jobs of TiDB cannot be read");
        }
    }
}

/// Judges the DDL jobs of a state. Returns `None` if it has no schema of TiDB.
async fn examine(
    state: &CheckedState,
    log: &LogState,
    temp_dir: &Path,
) -> Result<Option<DdlReport>, Failure> {
    let keys = keys_in(log.timeline.ranges());
    if keys.is_empty() {
        return Ok(None);
    }
    let part = source_of(state, log, keys).open_by_keys().await?;
    if part.is_empty() {
        return Ok(None);
    }

    let records = Box::pin(SpooledRecords::read(&part, temp_dir)).await?;
    let at = state.restored;
    let since = complete_until(state, log);
    let judging = move || jobs::judge(&*records, since);
    let judged = state.env.unblock(judging).await;
    let Some(mut judgement) = judged.map_err(Failure::internal)?? else {
        return Ok(None);
    };
    if let Some(job) = judgement.column_change.take()
        && backups::has_older_writer(log.timeline.archive(), since).await?
    {
        judgement.doubt(format!(
            "sidecars before 0.2.1 did not log the rows that {job} may have rewritten"
        ));
    }
    let mut report = judgement.report;
    report.examined = (since, at);
    // An index that was ingested and dropped again is missing at the times in between.
    if report.is_clean()
        && report.ingests.is_empty()
        && !log.changes_only
        && !log.timeline.is_read_only
        && has_schema_change(&state.trust(Purpose::Keys))
        && part.trust(Purpose::Schema).require_no_known_loss().is_ok()
    {
        let note = |catalog: &mut Catalog| catalog.put_logged_ddl(&[(since.get(), at.get())]);
        Box::pin(catalog::record_if_writable(log.timeline.archive(), note)).await;
    }
    Ok(Some(report))
}

/// Returns whether the DDL jobs decide the verdict on a time. A recorded result shows that the log has their changes, but not that none
/// was running at this time.
fn needs_review(facts: &Facts, verdict: &Verdict, at: Ts) -> bool {
    let since = verdict.origin().map_or(at, |origin| origin.at);
    has_schema_change(verdict)
        || (facts.logged_ddl.iter()).any(|(after, up_to)| *after < at && since < *up_to)
}

fn has_schema_change(verdict: &Verdict) -> bool {
    verdict
        .gaps()
        .any(|gap| gap.cause.is_unlogged(UnloggedKind::SchemaChange))
}

/// Reads the DDL jobs up to a time for a command that restores nothing, if they matter. Without a key, the facts stay as they are.
pub async fn review(timeline: &Timeline, at: Ts, facts: &mut Facts) {
    if needs_review(facts, &facts.judge(at), at)
        && let Ok(mut state) = LogSource::at(timeline.clone(), When::at(at)).open().await
    {
        let temp_dir = timeline.temp_dir.clone().unwrap_or_else(std::env::temp_dir);
        state.review_schema_changes(&temp_dir).await;
        match state.ddl() {
            Some(report) if !report.is_clean() || report.ingests.is_empty() => report.add_to(facts),
            _ => {}
        }
    }
}

/// The keys that are judged, in their order; none if the log lacks the version of the schema.
pub(super) fn keys_in(logged: &[RawRange]) -> Vec<RawRange> {
    let version = ranges::of_key(&tidb_keys::schema_version());
    if !ranges::overlap(logged, &version) {
        return Vec::new();
    }

    // Without the tables, an ingested index would count as dropped. Without the jobs, every change of the schema is a doubt.
    let mut keys = vec![tidb_keys::all_databases(), keys::job_history()];
    if !has_all(logged, &keys) {
        keys.clear();
    }
    keys.push(version);
    keys.extend(ranges::within(logged, &tidb_keys::ddl_jobs()));
    keys
}

/// Some keys of the same state.
fn source_of(state: &CheckedState, log: &LogState, keys: Vec<RawRange>) -> LogSource {
    let begin = match &log.whole_base {
        _ if state.long_term().is_some() => Begin::LongTerm,
        Some(base) if base.storage.uri() == log.timeline.storage().uri() => {
            Begin::Preferred(base.ts)
        }
        Some(base) => Begin::Given(Box::new(base.clone())),
        None => Begin::LogOnly,
    };
    LogSource {
        timeline: log.timeline.clone(),
        when: When::at(state.restored),
        keys: KeySelection::Ranges(keys),
        policy: Policy {
            begin,
            accept_gaps: !log.is_complete(),
            accept_destroyed: true,
            ..Policy::default()
        },
    }
}

/// Returns the time up to which the snapshot of a state has what was ingested. A derived one has only what its predecessor had.
fn complete_until(state: &CheckedState, log: &LogState) -> Ts {
    let origin = match state.trust(Purpose::Keys).origin() {
        Some(origin) if !origin.is_long_term => origin,
        other => return other.map_or(Ts::ZERO, |origin| origin.based_on),
    };
    // `based_on` is too early once retention has deleted that snapshot. But none is derived across a recorded change unless its jobs
    // have ingested nothing, and a truncation deletes those records.
    let catalog = log.timeline.archive().catalog();
    let recorded = (catalog.unlogged.iter())
        .filter(|change| change.kind == UnloggedKind::SchemaChange && change.to <= origin.at)
        .map(|change| change.to);
    let known = recorded.fold(origin.based_on.max(catalog.truncated_to), Ts::max);
    known.min(origin.at)
}
