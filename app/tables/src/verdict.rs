//! Applies the verdict of an archive to rows. Gaps are refused before this, by the timeline.
//!
//! A schema change makes a restore of keys inexact, because TiDB may ingest an index. DDL jobs write rows with transactions, so
//! neither concerns them. The [catalog](crate::Catalog::rows) finds the exceptions: a flashback, a job of an unknown type, and rewrites
//! that older sidecars lost.
//!
//! The record of an ingest has only an interval, without keys or amounts. So an import during an index build cannot be distinguished from
//! the index. That is only a warning, because otherwise every export after `ADD INDEX` would fail.

use pitr_archive::verdict::{self, Cause, Gap, Grade, Purpose};
use pitr_failure::{Code, Failure};
use pitr_foundation::time;
use pitr_timeline::tidb::Period;
use pitr_timeline::{CheckedState, Warning, doubts};

use crate::Name;

/// What the user of some rows has to know.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    /// To be printed.
    pub warnings: Vec<String>,
    /// Why the rows may differ from those of the cluster. A command returns this after it has written its output.
    pub doubt: Option<Failure>,
}

impl Judgement {
    /// Judges the records of the catalog. An unlogged change has no keys, so it counts only in the period from which rows are read.
    pub(crate) fn of_catalog(state: &CheckedState) -> Self {
        Self::new(
            &state.warnings(),
            &state.trust(Purpose::Schema),
            &state.slices.uri,
        )
    }

    /// `index_builds`: the jobs that have ingested the entries of indexes.
    pub(crate) fn of_rows(state: &CheckedState, index_builds: &[Period]) -> Self {
        let verdict = state.trust(Purpose::Rows(index_builds.to_vec()));
        let mut judgement = Self::new(&state.warnings(), &verdict, &state.slices.uri);
        let warning = describe_index_ingests(&state.trust(Purpose::Keys).findings, index_builds);
        judgement.warnings.extend(warning);
        judgement
    }

    /// Adds the warnings that are new, and the doubt if there is none yet.
    pub(crate) fn merge(&mut self, other: Self) {
        for warning in other.warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        self.doubt = self.doubt.take().or(other.doubt);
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
        self.doubt.get_or_insert(doubt);
    }

    fn new(warnings: &[Warning], verdict: &verdict::Judgement, uri: &str) -> Self {
        // The verdict decides about the first, and the user has not typed the times that are read here.
        let is_shown = |it: &&Warning| !matches!(it, Warning::Unlogged(_) | Warning::Rounded(_));
        let shown = warnings.iter().filter(is_shown).map(Warning::to_string);
        let worst = verdict.gaps().find(|gap| gap.cause.change().is_some());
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
            doubt: risk.map(|risk| failure(risk.to_string())).or(inexact),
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
        "files ingested between {} and {} are assumed to belong to an index that TiDB was building. If an unregistered import also ran then, its rows are missing; a time after the next snapshot or full backup has them",
        time::show(from).local,
        time::show(to).local
    ))
}

#[cfg(test)]
mod tests {
    use pitr_failure::Exit;
    use pitr_format::Ts;
    use pitr_format::catalog::{UnloggedChange, UnloggedKind};

    use super::*;

    fn change(kind: UnloggedKind) -> UnloggedChange {
        UnloggedChange {
            kind,
            from: Ts::compose(1_000, 0),
            to: Ts::compose(2_000, 0),
        }
    }

    fn judge_rows(gaps: Vec<Gap>, at_ms: u64, index_builds: Vec<Period>) -> verdict::Judgement {
        let mut facts = verdict::Facts::of_log(Ts::ZERO, Some(Ts::MAX), true);
        facts.gaps = gaps;
        facts
            .for_purpose(Purpose::Rows(index_builds))
            .judge(Ts::compose(at_ms, 0))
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
        Judgement::new(&warnings, &verdict, "memory://")
    }

    #[test]
    fn a_schema_change_and_its_ingested_index_do_not_concern_rows() {
        let kinds = [UnloggedKind::SchemaChange, UnloggedKind::Ingest];
        let judgement = judge(&kinds, Grade::Inexact, [1_500, 2_500]);
        assert!(judgement.warnings.is_empty() && judgement.doubt.is_none());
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
            assert_eq!((possible.warnings.len(), possible.doubt), (1, None));
        }
    }

    #[test]
    fn an_accepted_risk_leaves_rows_unverified_and_a_lack_of_proof_only_warns() {
        for (warning, is_doubt) in [
            (Warning::AcceptedGaps("a gap".into()), true),
            (Warning::ChangesOnly(Ts::new(1)), true),
            (Warning::DoubtfulSnapshot("a clone".into()), true),
            (Warning::UnknownCompleteness("no seal".into()), false),
        ] {
            let gaps = match &warning {
                Warning::DoubtfulSnapshot(what) => {
                    vec![Gap::always(Cause::DoubtfulSnapshot(what.clone()))]
                }
                _ => Vec::new(),
            };
            let judgement =
                Judgement::new(&[warning], &judge_rows(gaps, 1, Vec::new()), "memory://");
            assert_eq!(judgement.warnings.len(), 1);
            assert_eq!(judgement.doubt.is_some(), is_doubt);
        }
    }
}
