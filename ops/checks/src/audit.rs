//! Compares each snapshot of the cluster with the previous snapshot plus the log.
//!
//! Chains and seals prove that the archive has what its writer received. Only the cluster can show that the writer received everything,
//! and a snapshot is its independent account. Both states are read from the archive: by a digest, and if that differs, key by key.

use std::collections::BTreeSet;
use std::path::Path;

use futures::future::try_join_all;
use pitr_archive::Archive;
use pitr_archive::inventory::Inventory;
use pitr_archive::verdict::{Cause, Facts, Gap, Origin};
use pitr_catalog::{Timeline, base, catalog, doubts, findings};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_format::catalog::upkeep::Reading;
use pitr_format::catalog::{Catalog, SnapshotEntry, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::plural::counted;
use pitr_notation::time;

use super::difference::explanations;
use super::differing_keys::{Differences, DifferingKeys};
pub use super::replayed_state::{AuditPart, AuditedPart};
use pitr_snapshots::key_parts::{self, KeyPart};

/// How far back the first audit begins. An older archive may have years of snapshots, and retention waits while they are compared.
const FIRST_AUDIT_REACH_MS: u64 = 8 * 24 * 60 * 60 * 1000;

/// The result for one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The log leads to the same data.
    Confirmed,
    /// It does not, and these findings were recorded.
    Differs(Vec<Finding>),
    /// The snapshot can say nothing about the log, for this reason.
    NotCompared(String),
}

/// Returns the newest snapshot of the cluster that was complete by `settled`, unless it was examined.
pub fn newest_pending(catalog: &Catalog, settled: Ts) -> Option<Ts> {
    // A derived snapshot has not read the cluster.
    let is_complete = |entry: &&SnapshotEntry| {
        entry.list_digest.is_some() && !entry.read_until.is_zero() && entry.read_until <= settled
    };
    let newest = catalog.snapshots.iter().rfind(is_complete)?;
    (newest.at > catalog.audit.examined).then_some(newest.at)
}

/// Plans the audit of the oldest snapshot that is pending; `None` if there is none yet.
///
/// `settled`: the range deletes and ingests up to this time are recorded. A later snapshot waits, because one of them may explain it.
pub async fn plan_next(
    timeline: &Timeline,
    settled: Ts,
    min_part_bytes: u64,
) -> Result<Option<Plan>, Failure> {
    let inventory = timeline.inventory(None).await?;
    let Some(snapshot) = next_snapshot(timeline, &inventory, settled) else {
        // Those that are left cannot be used.
        if let Some(newest) = newest_pending(timeline.archive().catalog(), settled) {
            record(timeline, newest, None, false).await?;
        }
        return Ok(None);
    };
    if snapshot.read_until > settled || Some(snapshot.at) > inventory.facts.log_end {
        return Ok(None);
    }

    let mut parts = vec![KeyPart::default()];
    if let Some(found) = inventory.usable().rfind(|found| found.at == snapshot.at) {
        let list = base::read_list(timeline.storage(), found).await?;
        parts = key_parts::of_files(&list.meta.files, min_part_bytes);
    }
    Ok(Some(Plan::new(timeline, &inventory.facts, snapshot, parts)))
}

/// Audits a snapshot of the cluster in this process, for a truncation that waits for the result.
pub async fn audit(
    timeline: &Timeline,
    facts: &Facts,
    snapshot: Origin,
    temp_dir: &Path,
) -> Result<Outcome, Failure> {
    let plan = Plan::new(timeline, facts, snapshot, vec![KeyPart::default()]);
    let results = try_join_all(plan.parts.iter().map(|part| part.run(timeline, temp_dir))).await;
    let outcome = plan.outcome(timeline, results).await?;
    record(timeline, snapshot.at, Some(&outcome), true).await?;
    Ok(outcome)
}

/// The audit of one snapshot.
pub struct Plan {
    /// The snapshot.
    pub snapshot: Origin,
    /// Its predecessor, or the reason why the two cannot be compared.
    previous: Result<Origin, String>,
    /// The work, which any process can do.
    pub parts: Vec<AuditPart>,
}

impl Plan {
    fn new(timeline: &Timeline, facts: &Facts, snapshot: Origin, keys: Vec<KeyPart>) -> Self {
        let previous = predecessor(timeline, facts, snapshot);
        let part = |keys| {
            let previous = previous.as_ref().ok()?;
            Some(AuditPart {
                previous: previous.is_snapshot.then_some(previous.at.get()),
                snapshot: snapshot.at.get(),
                keys,
            })
        };
        Plan {
            parts: keys.into_iter().filter_map(part).collect(),
            snapshot,
            previous,
        }
    }

    /// Judges and records the results of all parts. `reading` is when they ran.
    pub async fn finish(
        &self,
        timeline: &Timeline,
        results: Result<Vec<AuditedPart>, Failure>,
        reading: Reading,
    ) -> Result<Outcome, Failure> {
        let folders: BTreeSet<_> = results
            .iter()
            .flatten()
            .filter_map(|part| part.folder.clone())
            .collect();
        let outcome = self.outcome(timeline, results).await?;
        if let (Some(folder), 1) = (folders.first(), folders.len()) {
            let note = |catalog: &mut Catalog| {
                catalog.upkeep.snapshots.insert(folder.clone(), reading);
            };
            catalog::record(timeline.archive(), note).await?;
        }
        record(timeline, self.snapshot.at, Some(&outcome), false).await?;
        Ok(outcome)
    }

    async fn outcome(
        &self,
        timeline: &Timeline,
        results: Result<Vec<AuditedPart>, Failure>,
    ) -> Result<Outcome, Failure> {
        let (previous, results) = match (&self.previous, results) {
            (Err(reason), _) => return Ok(Outcome::NotCompared(reason.clone())),
            // The reader has recorded the loss, and no retry would get past it.
            (_, Err(failure)) if matches!(failure.exit(), Exit::Gap | Exit::Damage) => {
                return Ok(Outcome::NotCompared(failure.one_line()));
            }
            (Ok(previous), results) => (*previous, results?),
        };
        let mut differing = results.into_iter().filter_map(|part| part.differences);
        let Some(mut differences) = differing.next() else {
            return Ok(Outcome::Confirmed);
        };
        differing.for_each(|other| differences.extend(other));

        // The comparison may have taken hours, in which a change can have been recorded or the log truncated.
        let current = timeline.clone().reopen().await?;
        let facts = current.inventory(Some(self.snapshot.at)).await?.facts;
        Ok(judge(&differences, [previous, self.snapshot], facts))
    }
}

fn predecessor(timeline: &Timeline, facts: &Facts, snapshot: Origin) -> Result<Origin, String> {
    let mut previous = facts
        .origins()
        .rfind(|origin| origin.at < snapshot.at)
        .ok_or("no snapshot precedes it")?;
    // If the snapshot behind a derived one has expired, a difference would otherwise reach back to the oldest long-term state.
    let confirmed = timeline.archive().catalog().audit.confirmed;
    previous.based_on = previous.based_on.max(confirmed.min(previous.at));
    let verdict = facts.judge_from(previous, snapshot.read_until);
    let range_delete = verdict
        .gaps()
        .find(|gap| gap.cause.is_unlogged(UnloggedKind::RangeDelete));
    range_delete.map_or(Ok(previous), |gap| Err(doubts::describe(gap)))
}

/// Returns the times of the origin that the next audit reads, and of its snapshot.
pub fn next_pair(catalog: &Catalog, facts: &Facts) -> Option<(Ts, Ts)> {
    let newest = newest_pending(catalog, Ts::MAX)?;
    let is_pending = |next: &Origin| {
        next.based_on == next.at && catalog.audit.examined < next.at && next.at <= newest
    };
    let (previous, next) = facts
        .origins()
        .zip(facts.origins().skip(1))
        .find(|(_, next)| is_pending(next))?;
    Some((previous.at, next.at))
}

/// Records that the cluster equals a restore to `at`, if audits have doubted its log. One that begins with a later snapshot of the
/// cluster says nothing about the log before that.
pub async fn confirm_live(archive: &Archive, at: Ts, based_on: Option<Ts>) {
    let audit = archive.catalog().audit;
    let change = |catalog: &mut Catalog| catalog.audit.confirmed = at.max(catalog.audit.confirmed);
    if audit.unconfirmed_since().is_some()
        && based_on.is_some_and(|based_on| based_on <= audit.examined && audit.examined < at)
        && let Err(failure) = catalog::record(archive, change).await
    {
        tracing::warn!(reason = failure.one_line(), "the log remains unconfirmed");
    }
}

fn next_snapshot(timeline: &Timeline, inventory: &Inventory, settled: Ts) -> Option<Origin> {
    let archive = timeline.archive();
    let examined = archive.catalog().audit.examined;
    let pending: Vec<_> = inventory
        .usable()
        .filter(|snapshot| snapshot.derivation.is_none() && snapshot.at > examined)
        .map(|snapshot| snapshot.origin(archive))
        // A derived snapshot that has lost its head would confirm the log that it was made from.
        .filter(|origin| origin.based_on == origin.at)
        .collect();

    choose_next(&pending, examined, settled)
}

fn choose_next(pending: &[Origin], examined: Ts, settled: Ts) -> Option<Origin> {
    let oldest = settled.earlier(FIRST_AUDIT_REACH_MS);
    pending
        .iter()
        .rfind(|origin| examined.is_zero() && origin.read_until <= oldest)
        .or(pending.first())
        .copied()
}

async fn record(
    timeline: &Timeline,
    at: Ts,
    outcome: Option<&Outcome>,
    may_skip: bool,
) -> Result<(), Failure> {
    // The findings come first, so that an interruption only repeats the comparison.
    if let Some(Outcome::Differs(found)) = outcome {
        findings::record(timeline.archive(), found).await?;
    }

    let change = |catalog: &mut Catalog| {
        let audit = &mut catalog.audit;
        match outcome {
            Some(Outcome::Confirmed) => audit.confirmed = audit.confirmed.max(at),
            Some(Outcome::Differs(_)) if audit.differed < Some(at.get()) => {
                let previous = audit.differed.replace(at.get());
                if previous > Some(audit.confirmed.get()) {
                    audit.differed_again = audit.differed;
                }
            }
            _ => {}
        }
        audit.examined = audit.examined.max(at);
    };
    match catalog::record(timeline.archive(), change).await {
        // The truncation that waits for this result is what makes room.
        Err(failure) if failure.code == Code::StorageFull && may_skip => Ok(()),
        recorded => recorded.map(drop),
    }
}

fn judge(differences: &Differences, origins: [Origin; 2], facts: Facts) -> Outcome {
    let [previous, snapshot] = origins;
    let is_ingest = |gap: &Gap| {
        gap.cause.is_unlogged(UnloggedKind::Ingest)
            && previous.based_on < gap.up_to
            && gap.after < snapshot.read_until
    };
    let has_ingest = facts.gaps().iter().any(is_ingest);
    let has_new_index = differences.new_index_entries.count() > 0;
    let mut found = findings_of(&differences.unexplained, origins, &facts);
    found.retain(|finding| {
        let known = explanations(
            &facts,
            previous,
            finding,
            (snapshot.at, snapshot.read_until),
        );
        // The index accounts for the ingests, so they explain no other key. Imports of rows are recorded with their keys.
        let mut others = known
            .iter()
            .filter(|gap| !(has_new_index && is_ingest(gap)));
        !others.any(|gap| may_explain(gap, finding, snapshot))
    });
    if !found.is_empty() {
        return Outcome::Differs(found);
    }

    let reason = if differences.unexplained.count() > 0 {
        "it differs by changes that are already recorded"
    } else if differences.undecided > 0 {
        "it differs in keys that TiDB may have dropped or ingested, and has no readable schema that shows this"
    } else if has_new_index && !has_ingest {
        "the log lacks entries of a new index, and no ingest is recorded"
    } else {
        return Outcome::Confirmed;
    };
    Outcome::NotCompared(reason.to_owned())
}

fn may_explain(gap: &Gap, finding: &Finding, snapshot: Origin) -> bool {
    match gap.cause {
        // Its effects that no log has were judged by the schema.
        Cause::Unlogged(change) if change.kind == UnloggedKind::SchemaChange => false,
        // The log lacked a commit before this change was made.
        Cause::Unlogged(_) => gap.after < finding.to || finding.to >= snapshot.at,
        // A comparison with the running cluster cannot date the loss, which this finding does.
        Cause::Diverged(_) => gap.up_to <= finding.to,
        _ => true,
    }
}

/// Restores are certainly wrong from the first commit that the log lacks, and may be wrong before.
fn findings_of(
    differing: &DifferingKeys,
    [previous, snapshot]: [Origin; 2],
    facts: &Facts,
) -> Vec<Finding> {
    let from = previous.based_on;
    let detail = format!(
        "the snapshot of {} differs from the log in {}",
        time::show(snapshot.at).to_second(),
        counted(differing.count(), "key")
    );

    let verdict = facts.judge_from(snapshot, snapshot.read_until);
    let was_blind = verdict
        .gaps()
        .any(|gap| matches!(gap.cause, Cause::Unmonitored(_)));

    let mut findings = Vec::new();
    for range in differing.ranges() {
        let is_dated = from < range.first_commit && range.first_commit < snapshot.at;
        // A finding that ends before the start of the log is dropped, although a derived snapshot has inherited the loss.
        let to = if is_dated {
            range
                .first_commit
                .max(facts.log_start.next())
                .min(snapshot.at)
        } else if was_blind && range.is_only_in_archive {
            // A range delete may have removed the keys from the snapshot instead, so this one ends nothing.
            snapshot.read_until
        } else {
            snapshot.at
        };
        // Long-term states before the log need the real time.
        let earlier = (is_dated && range.first_commit < to).then_some(range.first_commit);
        for to in earlier.into_iter().chain([to]) {
            let finding = Finding::new(FindingKind::Difference, (from, to), &detail);
            findings.push(finding.of_keys(range.bounds()));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pitr_format::catalog::UnloggedChange;

    use super::*;
    use crate::differing_keys::Comparison::{self, OnlyInArchive, OnlyInCluster};
    use crate::differing_keys::{Collector, Schemas};
    use crate::tidb_schema::Schema;
    use crate::tidb_schema::fixture::{entry, row, schema};

    /// Table 7 has gained the index 2, and table 8 was dropped.
    fn changed_schemas() -> Schemas {
        Schemas {
            before: schema(&[
                r#"{"id": 7, "index_info": [{"id": 1, "state": 5}]}"#,
                r#"{"id": 8}"#,
            ]),
            current: schema(&[
                r#"{"id": 7, "index_info": [{"id": 1, "state": 5}, {"id": 2, "state": 5}]}"#,
            ]),
        }
    }

    /// Judges the log between snapshots at the seconds 100 and 200.
    fn outcome(
        schemas: Schemas,
        keys: &[(Vec<u8>, Comparison)],
        ingest_second: Option<u64>,
    ) -> &'static str {
        let at = |second: u64| Ts::compose(second * 1000, 0);
        let mut facts = Facts::of_log(at(1), Some(at(300)), false);
        facts.add_gaps(ingest_second.map(|second| {
            let (kind, from, to) = (UnloggedKind::Ingest, at(second), at(second + 1));
            let change = UnloggedChange { kind, from, to };
            Gap::new((from, to), Cause::Unlogged(change))
        }));

        let mut collector = Collector::new(Arc::new(schemas));
        for (key, comparison) in keys {
            collector.add(key, *comparison, None);
        }

        let origins = [100, 200].map(|second| Origin::snapshot(at(second), at(second + 5)));
        match judge(&collector.finish(), origins, facts) {
            Outcome::Confirmed => "confirmed",
            Outcome::Differs(_) => "differs",
            Outcome::NotCompared(_) => "not compared",
        }
    }

    #[test]
    fn the_first_audit_goes_back_eight_days_and_later_ones_skip_no_snapshot() {
        let day = |day: u64| Ts::compose(day * 24 * 60 * 60 * 1000, 0);
        let pending = [10, 20, 22].map(|at| Origin::snapshot(day(at), day(at).next()));
        let next = |examined, settled| {
            choose_next(&pending, day(examined), day(settled)).map(|next| next.at)
        };

        assert_eq!(next(0, 23), Some(day(10)));
        assert_eq!(next(0, 29), Some(day(20)));
        assert_eq!(next(0, 9), Some(day(10)));
        assert_eq!(next(5, 35), Some(day(10)));
    }

    #[test]
    fn missing_rows_are_no_difference_only_if_the_schema_shows_that_their_table_was_dropped() {
        let rows = |table| vec![(row(table), OnlyInArchive); 2_000];
        assert_eq!(outcome(changed_schemas(), &rows(8), None), "confirmed");
        assert_eq!(outcome(changed_schemas(), &rows(7), None), "differs");
        assert_eq!(outcome(Schemas::default(), &rows(8), None), "differs");

        for key in [(row(8), OnlyInArchive), (entry(7, 2), OnlyInCluster)] {
            let unknown = Schemas {
                before: Schema::Unknown,
                current: Schema::Unknown,
            };
            assert_eq!(outcome(unknown, &[key], Some(150)), "not compared");
        }
    }

    #[test]
    fn an_ingest_explains_only_a_new_index_and_only_between_the_snapshots() {
        let [new, old, lost] = [entry(7, 2), entry(7, 1), row(7)].map(|key| (key, OnlyInCluster));
        let cases = [
            (vec![new.clone()], Some(150), "confirmed"),
            (vec![new.clone()], Some(202), "confirmed"),
            (vec![new.clone()], Some(50), "not compared"),
            (vec![new.clone()], Some(250), "not compared"),
            (vec![new.clone()], None, "not compared"),
            (vec![old.clone(), new.clone()], Some(150), "differs"),
            (vec![new, lost.clone()], Some(150), "differs"),
            (vec![old], Some(50), "differs"),
            // Another tool may have ingested it.
            (vec![lost], Some(150), "not compared"),
        ];
        for (keys, ingest, expected) in cases {
            let judged = outcome(changed_schemas(), &keys, ingest);
            assert_eq!(judged, expected, "{keys:?}, {ingest:?}");
        }
    }
}
