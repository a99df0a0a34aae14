//! Applies the verdict of an archive to rows. Gaps are refused before this, by the timeline.
//!
//! A schema change makes a restore of keys inexact, because TiDB may ingest an index. DDL jobs write rows with transactions, so
//! neither concerns them. The [catalog](crate::Catalog::rows) finds the exceptions: a flashback, a job of an unknown type, and rewrites
//! that older sidecars lost.
//!
//! The record of an ingest has only an interval, without keys or amounts. So an import during an index build cannot be distinguished from
//! the index, and the rows are unproven until the next snapshot.

use pitr_archive::verdict::{Cause, Gap, Grade, Purpose};
use pitr_catalog::doubts;
use pitr_failure::{Code, Failure};
use pitr_notation::time;
use pitr_reader::tidb::Period;
use pitr_reader::{CheckedState, Trust, Warning};

use crate::Name;

/// What the user of some rows has to know.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    /// To be printed.
    pub warnings: Vec<String>,
    /// Why the rows may differ from those of the cluster. A command returns this after it has written its output.
    pub doubt: Option<Failure>,
    /// Whether the archive does not prove the rows. The user may have accepted that, so there need not be a `doubt`.
    pub is_unproven: bool,
}

impl Judgement {
    /// Whether the rows are proven to be those of the cluster.
    pub fn is_exact(&self) -> bool {
        self.doubt.is_none() && !self.is_unproven
    }

    /// Records that the output cannot represent some values.
    pub(crate) fn note_changed_values(&mut self, what: String) {
        let doubt = Failure::new(Code::RowsNotVerified, &what)
            .effect("the output has all rows, but these values differ from those of the cluster")
            .action("if the difference matters, restore the cluster with `tikv-pitr restore point`, and read these rows with TiDB");
        self.warnings.push(what);
        self.add_doubt(Some(doubt));
    }

    /// Only one failure is reported, and a lack of proof is the least.
    pub(crate) fn add_doubt(&mut self, other: Option<Failure>) {
        let both = self.doubt.take().into_iter().chain(other);
        self.doubt = both.min_by_key(|doubt| doubt.code == Code::Unproven);
    }

    /// Judges the records of the catalog. An unlogged change has no keys, so it counts only in the period from which rows are read.
    pub(crate) fn of_catalog(state: &CheckedState) -> Self {
        Self::new(
            &state.warnings(),
            &state.trust(Purpose::Schema),
            &[],
            &state.slices.uri,
        )
    }

    /// `index_builds`: the jobs that have ingested the entries of indexes.
    pub(crate) fn of_rows(state: &CheckedState, index_builds: &[Period]) -> Self {
        let verdict = state.trust(Purpose::Rows(index_builds.to_vec()));
        let mut judgement = Self::new(&state.warnings(), &verdict, index_builds, &state.slices.uri);
        let warning = describe_index_ingests(state.trust(Purpose::Keys).findings(), index_builds);
        judgement.warnings.extend(warning);
        judgement
    }

    /// Adds the warnings that are new, and the doubt.
    pub(crate) fn merge(&mut self, other: Self) {
        for warning in other.warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        self.add_doubt(other.doubt);
        self.is_unproven |= other.is_unproven;
    }

    /// Records that a table of a database cannot be read, while the others can.
    pub(crate) fn leave_out(&mut self, name: &Name, refusal: &Failure) {
        let what = format!("{name} is left out: {}", refusal.what);
        let doubt = Failure::new(Code::RowsNotVerified, &what)
            .effect("the output has only the other tables")
            .action(
                "restore the cluster with `tikv-pitr restore point`, and read this table with TiDB",
            );
        self.warnings.push(what);
        self.add_doubt(Some(doubt));
    }

    fn new(warnings: &[Warning], verdict: &Trust, index_builds: &[Period], uri: &str) -> Self {
        // The verdict decides which of these concern rows.
        let is_shown = |it: &&Warning| !matches!(it, Warning::Unlogged(_));
        let shown = warnings.iter().filter(is_shown).map(Warning::to_string);
        // The ingests of index builds have a more precise warning.
        let is_other_change =
            |gap: &&Gap| gap.cause.change().is_some() && !gap.is_ingest_of(index_builds);
        let worst = verdict.gaps().find(is_other_change);
        let change = worst.map(|gap| format!("rows may be wrong: {}", doubts::describe(gap)));
        let failure = |what| Failure::new(Code::RowsNotVerified, what).at(uri);
        let risk = warnings.iter().find(|warning| warning.is_accepted_risk());
        let inexact = verdict
            .inexact_gaps(false)
            .next()
            .map(|gap| match gap.cause {
                Cause::LostMeta(_) => failure(doubts::describe(gap)).action(doubts::remedy(gap)),
                _ => failure(doubts::describe(gap)),
            });
        Judgement {
            warnings: shown.chain(change).collect(),
            doubt: risk
                .map(|risk| failure(risk.to_string()))
                .or(inexact)
                .or(verdict.require().err()),
            is_unproven: !verdict.is_exact(),
        }
    }
}

/// One warning for all ingests that are attributed to index builds.
fn describe_index_ingests(findings: &[(Grade, Gap)], index_builds: &[Period]) -> Option<String> {
    let (from, to) = findings
        .iter()
        .filter(|(_, gap)| gap.is_ingest_of(index_builds))
        .map(|(_, gap)| (gap.after, gap.up_to))
        .reduce(|(from, to), (after, up_to)| (from.min(after), to.max(up_to)))?;
    Some(format!(
        "files ingested between {} and {} probably belong to an index that TiDB was building. If an unregistered import also ran then, its rows are missing; a time after the next snapshot or full backup has them",
        time::show(from).local,
        time::show(to).local
    ))
}

#[cfg(test)]
mod tests {
    use pitr_archive::verdict;
    use pitr_failure::Exit;
    use pitr_format::Ts;
    use pitr_format::catalog::{UnloggedChange, UnloggedKind};
    use pitr_reader::Consent;

    use super::*;

    fn change(kind: UnloggedKind) -> UnloggedChange {
        UnloggedChange {
            kind,
            from: Ts::compose(1_000, 0),
            to: Ts::compose(2_000, 0),
        }
    }

    fn judge_rows(gaps: Vec<Gap>, at_ms: u64, index_builds: Vec<Period>) -> Trust {
        let mut facts = verdict::Facts::of_log(Ts::ZERO, Some(Ts::MAX), true);
        facts.add_gaps(gaps);
        let verdict = facts
            .for_purpose(Purpose::Rows(index_builds))
            .judge(Ts::compose(at_ms, 0));
        Trust::of(verdict, None, Consent::default())
    }

    fn judge(kinds: &[UnloggedKind], grade: Grade, [start, end]: [u64; 2]) -> Judgement {
        let index_builds = vec![(Ts::compose(start, 0), Ts::compose(end, 0))];
        let changes = kinds.iter().copied().map(change);
        let warnings: Vec<_> = changes.clone().map(Warning::Unlogged).collect();
        let at_ms = if grade == Grade::Inexact {
            3_000
        } else {
            1_500
        };
        let verdict = judge_rows(changes.map(Gap::of_change).collect(), at_ms, index_builds);
        Judgement::new(&warnings, &verdict, &[], "memory://")
    }

    #[test]
    fn a_schema_change_does_not_concern_rows_but_an_ingest_during_it_may_be_an_import() {
        let kinds = [UnloggedKind::SchemaChange, UnloggedKind::Ingest];
        let judgement = judge(&kinds[..1], Grade::Inexact, [1_500, 2_500]);
        assert!(judgement.warnings.is_empty() && judgement.is_exact());

        let judgement = judge(&kinds, Grade::Inexact, [1_500, 2_500]);
        assert_eq!(judgement.doubt.unwrap().code, Code::Unproven);
    }

    #[test]
    fn only_an_ingest_during_an_index_build_is_reported_as_an_assumption() {
        for (kind, [start, end], is_reported) in [
            (UnloggedKind::Ingest, [1_500, 2_500], true),
            (UnloggedKind::Ingest, [2_100, 2_500], false),
            (UnloggedKind::SchemaChange, [1_500, 2_500], false),
        ] {
            let findings = [(Grade::Inexact, Gap::of_change(change(kind)))];
            let index_builds = [(Ts::compose(start, 0), Ts::compose(end, 0))];
            let warning = describe_index_ingests(&findings, &index_builds);
            assert_eq!(warning.is_some(), is_reported, "{kind:?} {start}");
        }
    }

    #[test]
    fn a_range_delete_or_another_ingest_leaves_rows_unverified() {
        for (kind, index_build) in [
            (UnloggedKind::RangeDelete, [1_500, 2_500]),
            (UnloggedKind::Ingest, [100, 900]),
            (UnloggedKind::Ingest, [2_100, 2_500]),
        ] {
            let kinds = [UnloggedKind::SchemaChange, kind];
            let doubt = judge(&kinds, Grade::Inexact, index_build).doubt.unwrap();
            assert_eq!(doubt.exit(), Exit::Unverified);

            let possible = judge(&kinds, Grade::Unproven, index_build);
            assert_eq!(possible.warnings.len(), 1);
            assert_eq!(possible.doubt.unwrap().code, Code::Unproven);
        }
    }

    #[test]
    fn an_accepted_risk_and_a_lack_of_proof_leave_rows_unverified() {
        let clone = Cause::DoubtfulSnapshot("a clone".into());
        for (warning, cause, code) in [
            (
                Warning::AcceptedGaps("a gap".into()),
                None,
                Code::RowsNotVerified,
            ),
            (
                Warning::ChangesOnly(Ts::new(1)),
                None,
                Code::RowsNotVerified,
            ),
            (
                Warning::DoubtfulSnapshot("a clone".into()),
                Some(clone),
                Code::RowsNotVerified,
            ),
            (
                Warning::UnknownCompleteness("no seal".into()),
                Some(Cause::Unsealed),
                Code::Unproven,
            ),
        ] {
            let gaps = Vec::from_iter(cause.map(Gap::always));
            let trust = judge_rows(gaps, 1, Vec::new());
            let judgement = Judgement::new(&[warning], &trust, &[], "memory://");
            assert_eq!(judgement.warnings.len(), 1);
            assert!(!judgement.is_exact());
            assert_eq!(judgement.doubt.unwrap().code, code);
        }
    }
}
