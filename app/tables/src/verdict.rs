//! Applies the verdict of an archive to rows. Gaps are refused before this, by the timeline.
//!
//! A schema change makes a restore of keys inexact, because TiDB may ingest an index. DDL jobs write rows with transactions, so
//! neither concerns them. The [catalog](crate::Catalog::rows) finds the exceptions: a flashback, a job of an unknown type, and rewrites
//! that older sidecars lost.
//!
//! The record of an ingest has only an interval, without keys or amounts. So an import during an index build cannot be distinguished from
//! the index. That is only a warning, because otherwise every export after `ADD INDEX` would fail.

use pitr_archive::verdict::{Cause, Gap, Grade};
use pitr_failure::{Code, Failure};
use pitr_format::catalog::UnloggedKind;
use pitr_foundation::time;
use pitr_timeline::tidb::{Period, is_ingest_of};
use pitr_timeline::{CheckedState, Warning, doubts};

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
        Self::of(state, |gap| !matches!(gap.cause, Cause::Unlogged(_)))
    }

    /// `index_builds`: the jobs that have ingested the entries of indexes.
    pub(crate) fn of_rows(state: &CheckedState, index_builds: &[Period]) -> Self {
        let mut judgement = Self::of(state, |gap| concerns_rows(gap, index_builds));
        if let Some(verdict) = state.verdict() {
            let warning = describe_index_ingests(&verdict.findings, index_builds);
            judgement.warnings.extend(warning);
        }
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

    fn of(state: &CheckedState, counts: impl Fn(&Gap) -> bool) -> Self {
        let findings = state.verdict().map(|verdict| &verdict.findings);
        let counted = findings.into_iter().flatten();
        let uri = &state.slices.uri;
        let mut judgement = Self::new(
            state.warnings(),
            counted.filter(|(_, gap)| counts(gap)),
            uri,
        );
        if let Some(lost) = state.lost_meta() {
            let doubt = Failure::new(Code::RowsNotVerified, lost.what)
                .at(uri)
                .action(lost.action);
            judgement.doubt.get_or_insert(doubt);
        }
        judgement
    }

    fn new<'a>(
        warnings: &[Warning],
        findings: impl Iterator<Item = &'a (Grade, Gap)>,
        uri: &str,
    ) -> Self {
        let (mut texts, mut doubt) = (Vec::new(), None);
        for warning in warnings {
            // The findings decide about the first, and the user has not typed the times that are read here.
            if !matches!(warning, Warning::Unlogged(_) | Warning::Rounded(_)) {
                texts.push(warning.to_string());
            }
            if warning.is_accepted_risk() || matches!(warning, Warning::DoubtfulSnapshot(_)) {
                doubt.get_or_insert_with(|| warning.to_string());
            }
        }
        // The worst one comes first.
        let mut changes = findings.filter(|(_, gap)| gap.cause.change().is_some());
        if let Some((grade, gap)) = changes.next() {
            texts.push(format!("rows may be wrong: {}", doubts::describe(gap)));
            if *grade >= Grade::Inexact {
                doubt.get_or_insert_with(|| doubts::describe(gap));
            }
        }
        Judgement {
            warnings: texts,
            doubt: doubt.map(|what| Failure::new(Code::RowsNotVerified, what).at(uri)),
        }
    }
}

fn concerns_rows(gap: &Gap, index_builds: &[Period]) -> bool {
    match &gap.cause {
        Cause::Unlogged(change) => {
            change.kind != UnloggedKind::SchemaChange && !is_ingest_of(index_builds, gap)
        }
        _ => true,
    }
}

/// One warning for all ingests that are attributed to index builds.
fn describe_index_ingests(findings: &[(Grade, Gap)], index_builds: &[Period]) -> Option<String> {
    let (from, to) = findings
        .iter()
        .filter(|(_, gap)| is_ingest_of(index_builds, gap))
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
    use pitr_format::catalog::UnloggedChange;

    use super::*;

    fn change(kind: UnloggedKind) -> UnloggedChange {
        UnloggedChange {
            kind,
            from: Ts::compose(1_000, 0),
            to: Ts::compose(2_000, 0),
        }
    }

    fn judge(kinds: &[UnloggedKind], grade: Grade, [start, end]: [u64; 2]) -> Judgement {
        let index_builds = [(Ts::compose(start, 0), Ts::compose(end, 0))];
        let changes: Vec<_> = kinds.iter().copied().map(change).collect();
        let warnings: Vec<_> = changes.iter().copied().map(Warning::Unlogged).collect();
        let findings: Vec<_> = changes
            .iter()
            .map(|change| (grade, Gap::of_change(*change)))
            .filter(|(_, gap)| concerns_rows(gap, &index_builds))
            .collect();
        Judgement::new(&warnings, findings.iter(), "memory://")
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
            let judgement = Judgement::new(&[warning], std::iter::empty(), "memory://");
            assert_eq!(judgement.warnings.len(), 1);
            assert_eq!(judgement.doubt.is_some(), is_doubt);
        }
    }
}
