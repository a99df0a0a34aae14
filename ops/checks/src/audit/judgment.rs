//! Decides what the keys in which a snapshot differs from the log say about that log.

use pitr_archive::verdict::{Cause, Facts, Gap, Grade, Origin};
use pitr_catalog::doubts;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::plural::counted;
use pitr_notation::ranges::RawRange;
use pitr_notation::time;

use super::Outcome;
use crate::difference::explanations;
use crate::differing_keys::{Differences, DifferingRange};

/// What an audit has to record.
pub(super) struct Judgment {
    pub outcome: Outcome,
    /// Whether the log has lacked changes that nothing else explains, even if their findings exist already.
    pub has_differed: bool,
    pub unproven: Vec<Unproven>,
}

/// Keys whose log is neither confirmed nor known to be wrong.
pub(super) struct Unproven {
    pub keys: RawRange,
    /// The start of the gap that explains them, if their earlier log is not in doubt.
    pub after: Option<Ts>,
    pub reason: String,
}

impl Unproven {
    fn new(keys: RawRange, reason: String) -> Self {
        Unproven {
            keys,
            after: None,
            reason,
        }
    }
}

impl Judgment {
    /// The log of all keys remains unproven.
    pub fn not_compared(reason: String) -> Self {
        Judgment {
            unproven: vec![Unproven::new(RawRange::default(), reason.clone())],
            outcome: Outcome::NotCompared(reason),
            has_differed: false,
        }
    }
}

/// What the recorded changes say about a range of differing keys.
enum Explanation {
    /// The log lacks changes, and these findings are new.
    None(Vec<Finding>),
    /// The same, and it has the findings.
    AlreadyFound,
    /// This change accounts for all of the keys, and the verdict for the times from it on.
    Certain(Gap),
    /// This change may account for them, but so may an earlier one that the log lacks.
    Possible(Gap),
    /// A range delete has removed them.
    RangeDelete,
}

/// Returns the gaps that keep a restore from replaying all of the log between two origins.
pub(super) fn refusals(facts: &Facts, [previous, snapshot]: [Origin; 2]) -> Vec<Gap> {
    let verdict = facts.judge_from(previous, snapshot.at);
    let findings = verdict.findings().iter();
    let refused = findings.filter(|(grade, _)| *grade == Grade::Refused);
    refused.map(|(_, gap)| gap.clone()).collect()
}

/// Returns the range deletes that may show in a snapshot, and not in its predecessor.
pub(super) fn range_deletes(facts: &Facts, [previous, snapshot]: [Origin; 2]) -> Vec<Gap> {
    let verdict = facts.judge_from(previous, snapshot.read_until);
    let gaps = verdict.gaps().cloned();
    gaps.filter(|gap| gap.cause.is_unlogged(UnloggedKind::RangeDelete))
        .collect()
}

/// Returns the log behind a damaged snapshot that the audit has skipped, if the replayed state was inexact there. A copy or a repair
/// continues from that snapshot instead, with another state than the one that was compared.
pub(super) fn behind_skipped(
    catalog: &Catalog,
    [previous, snapshot]: [Origin; 2],
    facts: &Facts,
) -> Option<Unproven> {
    let finished = catalog
        .snapshots
        .iter()
        .filter(|it| it.list_digest.is_some());
    let skipped = finished
        .map(|it| it.at)
        .filter(|at| previous.at < *at && *at < snapshot.at)
        .find(|at| facts.judge_from(previous, *at).grade >= Grade::Inexact)?;
    let reason = "the snapshot before it cannot be used".to_owned();
    Some(Unproven {
        after: Some(skipped),
        ..Unproven::new(RawRange::default(), reason)
    })
}

pub(super) fn judge(differences: &Differences, origins: [Origin; 2], facts: &Facts) -> Judgment {
    let case = Case {
        differences,
        origins,
        facts,
    };

    let mut found = Vec::new();
    let mut unexplained_keys = 0;
    let mut unproven = Vec::new();
    let mut has_differed = false;
    // A comparison confirms only the log that it has replayed.
    let mut unconfirmed = refusals(facts, origins).first().map(doubts::describe);
    for range in differences
        .changed
        .ranges()
        .iter()
        .chain(differences.deleted.ranges())
    {
        match case.explain(range) {
            Explanation::None(findings) => {
                found.extend(findings);
                unexplained_keys += range.keys;
            }
            Explanation::AlreadyFound => {
                has_differed = true;
                unconfirmed = Some("it differs by changes that are already recorded".to_owned());
            }
            // The gap is absent from a copy that has the object, and ends with a repair. These keys were not compared either way.
            Explanation::Certain(gap) if gap.cause.is_loss() => unproven.push(Unproven {
                after: Some(gap.after),
                ..Unproven::new(range.bounds(), doubts::describe(&gap))
            }),
            Explanation::Certain(gap) => unconfirmed = unconfirmed.or(Some(doubts::describe(&gap))),
            Explanation::Possible(gap) => {
                unproven.push(Unproven::new(range.bounds(), doubts::describe(&gap)))
            }
            Explanation::RangeDelete => {}
        }
    }

    for finding in &mut found {
        finding.detail = format!(
            "the snapshot of {} differs from the log in {}",
            time::show(origins[1].at).to_second(),
            counted(unexplained_keys, "key")
        );
    }

    let ingest = facts.gaps().iter().find(|gap| case.is_ingest(gap));
    for range in differences.undecided.ranges() {
        let reason = "it differs in keys that TiDB may have dropped or ingested, and has no readable schema that shows this";
        unconfirmed = Some(reason.to_owned());
        if !ingest.is_some_and(|gap| is_dated_after(range, gap)) && !case.is_range_delete(range) {
            unproven.push(Unproven::new(range.bounds(), reason.to_owned()));
        }
    }
    if differences.new_index_entries.count() > 0 && ingest.is_none() {
        unconfirmed =
            Some("the log lacks entries of a new index, and no ingest is recorded".to_owned());
    }

    let reason = unproven.first().map(|it| it.reason.clone());
    Judgment {
        has_differed: has_differed || !found.is_empty(),
        unproven,
        outcome: match reason.or(unconfirmed) {
            _ if !found.is_empty() => Outcome::Differs(found),
            Some(reason) => Outcome::NotCompared(reason),
            None => Outcome::Confirmed,
        },
    }
}

struct Case<'a> {
    differences: &'a Differences,
    origins: [Origin; 2],
    facts: &'a Facts,
}

impl Case<'_> {
    fn explain(&self, range: &DifferingRange) -> Explanation {
        let [previous, snapshot] = self.origins;
        let findings = self.findings_of(range);
        // The earliest one decides.
        let finding = &findings[0];
        let times = (snapshot.at, snapshot.read_until);
        let mut known = explanations(
            self.facts,
            previous,
            (finding, range.is_only_in_archive),
            times,
        );
        let of_keys = self.facts.clone().for_keys(vec![finding.keys()]);
        known.extend(refusals(&of_keys, self.origins));
        known.retain(|gap| self.may_explain(gap, finding));

        let has_all_keys = |gap: &Gap| gap.keys.intersect(&finding.keys()) == Some(finding.keys());
        let is_certain = |gap: &&Gap| {
            is_dated_after(range, gap) || (gap.cause == Cause::Imported && has_all_keys(gap))
        };
        let diverged = |is_difference: bool| {
            known.iter().find(|gap| matches!(gap.cause, Cause::Diverged(change) if (change.kind == UnloggedKind::Difference) == is_difference))
        };
        if diverged(true).is_some() {
            Explanation::AlreadyFound
        } else if let Some(gap) = diverged(false) {
            // An older version omitted these keys, which says nothing against the present writer.
            Explanation::Certain(gap.clone())
        } else if self.is_range_delete(range) {
            Explanation::RangeDelete
        } else if let Some(gap) = known.iter().find(is_certain) {
            Explanation::Certain(gap.clone())
        } else if let Some(gap) = known.pop() {
            Explanation::Possible(gap)
        } else {
            Explanation::None(findings)
        }
    }

    /// Nothing records the keys of a range delete, so each one is taken to explain any one run of deleted keys.
    fn is_range_delete(&self, range: &DifferingRange) -> bool {
        let recorded = range_deletes(self.facts, self.origins).len() as u64;
        range.is_only_in_archive && recorded >= self.differences.runs.count.max(1)
    }

    fn is_ingest(&self, gap: &Gap) -> bool {
        let [previous, snapshot] = self.origins;
        gap.cause.is_unlogged(UnloggedKind::Ingest)
            && previous.based_on < gap.up_to
            && gap.after < snapshot.read_until
    }

    fn may_explain(&self, gap: &Gap, finding: &Finding) -> bool {
        match gap.cause {
            // Its effects that no log has were judged by the schema.
            Cause::Unlogged(change) if change.kind == UnloggedKind::SchemaChange => false,
            // The index accounts for the ingests, so they explain no other key. Imports of rows are recorded with their keys.
            _ if self.differences.new_index_entries.count() > 0 && self.is_ingest(gap) => false,
            // A comparison with the running cluster cannot date the loss, which this finding does.
            Cause::Diverged(_) => gap.up_to <= finding.to,
            // An import may keep the commit times of its source.
            Cause::Imported if gap.keys.intersect(&finding.keys()) == Some(finding.keys()) => true,
            // Otherwise the log lacked a commit before this change was made.
            _ => gap.after < finding.to || finding.to >= self.origins[1].at,
        }
    }

    /// Restores are certainly wrong from the first commit that the log lacks, and may be wrong before. Returns the earliest first.
    fn findings_of(&self, range: &DifferingRange) -> Vec<Finding> {
        let [previous, snapshot] = self.origins;
        let from = previous.based_on;
        let verdict = self.facts.judge_from(snapshot, snapshot.read_until);
        let was_blind = verdict
            .gaps()
            .any(|gap| matches!(gap.cause, Cause::Unmonitored(_)));

        let is_dated = from < range.first_commit && range.first_commit < snapshot.at;
        // A finding that ends before the start of the log is dropped, although a derived snapshot has inherited the loss.
        let to = if is_dated {
            range
                .first_commit
                .max(self.facts.log_start.next())
                .min(snapshot.at)
        } else if was_blind && range.is_only_in_archive {
            // A range delete may have removed the keys from the snapshot instead, so this one ends nothing.
            snapshot.read_until
        } else {
            snapshot.at
        };
        // Long-term states before the log need the real time.
        let earlier = (is_dated && range.first_commit < to).then_some(range.first_commit);
        let finding =
            |to| Finding::new(FindingKind::Difference, (from, to), "").of_keys(range.bounds());
        earlier.into_iter().chain([to]).map(finding).collect()
    }
}

/// Whether all keys of a range were committed after a gap began, so that they say nothing against earlier times.
fn is_dated_after(range: &DifferingRange, gap: &Gap) -> bool {
    gap.after < range.first_commit && range.first_commit != Ts::MAX
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pitr_format::catalog::UnloggedChange;

    use super::*;
    use crate::differing_keys::Comparison::{self, OnlyInArchive, OnlyInCluster};
    use crate::differing_keys::{Collector, Runs, Schemas};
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
        let judged = judge(&collector.finish(), origins, &facts);
        match judged.outcome {
            Outcome::Confirmed => "confirmed",
            Outcome::Differs(_) => "differs",
            Outcome::NotCompared(_) if judged.unproven.is_empty() => "explained",
            Outcome::NotCompared(_) => "not compared",
        }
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
            (vec![new.clone()], Some(50), "explained"),
            (vec![new.clone()], Some(250), "explained"),
            (vec![new.clone()], None, "explained"),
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

    #[test]
    fn a_range_delete_explains_one_run_of_deleted_keys_and_a_gap_only_later_commits() {
        let at = |second: u64| Ts::compose(second * 1000, 0);
        let range_delete = Gap::of_change(UnloggedChange {
            kind: UnloggedKind::RangeDelete,
            from: at(150),
            to: at(151),
        });
        let gap = Gap::new((at(150), at(160)), Cause::Missing);
        // The gap, the runs of deleted keys, the commit of a changed key; the result, and whether keys remain unproven.
        let cases = [
            (&range_delete, 1, None, ("confirmed", false)),
            (&range_delete, 2, None, ("not compared", true)),
            (&range_delete, 1, Some(120), ("differs", false)),
            (&range_delete, 1, Some(170), ("differs", false)),
            (&gap, 0, Some(155), ("not compared", true)),
            (&gap, 1, None, ("not compared", true)),
            (&gap, 1, Some(120), ("differs", true)),
        ];

        for (gap, runs, commit, expected) in cases {
            let mut facts = Facts::of_log(at(1), Some(at(300)), false);
            facts.add_gaps([gap.clone()]);
            let mut differences = Differences::default();
            for run in 0..runs {
                let mut collector = Collector::new(Arc::default());
                collector.add(&[b'a', run], OnlyInArchive, None);
                differences.extend(collector.finish());
                differences.runs.extend(Runs::of_key(false));
            }
            let mut collector = Collector::new(Arc::default());
            if let Some(commit) = commit {
                collector.add(b"z", OnlyInCluster, Some(at(commit)));
            }
            differences.extend(collector.finish());

            let origins = [100, 200].map(|second| Origin::snapshot(at(second), at(second + 5)));
            let judged = judge(&differences, origins, &facts);
            let result = match judged.outcome {
                Outcome::Confirmed => "confirmed",
                Outcome::Differs(_) => "differs",
                Outcome::NotCompared(_) => "not compared",
            };
            assert_eq!(
                (result, !judged.unproven.is_empty()),
                expected,
                "{gap}, {runs}, {commit:?}"
            );
        }
    }
}
