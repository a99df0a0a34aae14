//! Judges a state by what has been recorded about its log since it was created. No I/O.

use pitr_archive::verdict::{Cause, Facts, Gap, Grade, Origin};
use pitr_format::Ts;
use pitr_format::finding::Finding;

use super::State;
use crate::snapshot_head::Head;

/// Returns why a state may differ from the cluster. `findings` are those of the catalog.
pub fn find(state: &State, facts: &Facts, findings: &[Finding]) -> Option<String> {
    // The state was read back, so data that the archive has lost since then does not affect it. A finding means that the log never had it.
    let was_lost_later = |gap: &Gap| {
        let is_lost =
            gap.cause.is_loss() || matches!(gap.cause, Cause::Removed | Cause::NoCheckpoint);
        is_lost && !findings.iter().any(|found| Gap::of_finding(found) == *gap)
    };
    // A restore might now begin elsewhere, and so avoid an import that the state lacks, or cross one that it contains.
    let as_created = facts.from_origin(origin(state, facts), state.at);
    let own = (as_created.findings.iter())
        .find(|(grade, gap)| *grade >= Grade::Inexact && !was_lost_later(gap))
        .map(|(_, gap)| gap);

    let verdict = facts.at(state.at);
    let first = own.or(verdict.inexact_gaps(false).next());
    first.map(|gap| gap.cause.to_string())
}

/// Returns the snapshot from which a state was created, even if that no longer exists, or else the start of the log.
fn origin(state: &State, facts: &Facts) -> Origin {
    let head = serde_json::from_str::<Head>(&state.head).ok();
    let made_from = head.and_then(|head| head.made_from).map(Ts::new);
    let Some(at) = made_from.filter(|at| !at.is_zero()) else {
        return Origin::state(facts.log_start);
    };
    let snapshot = facts.snapshots.iter().find(|origin| origin.at == at);
    snapshot.copied().unwrap_or(Origin::state(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges the state of 50, which was created from the snapshot of 30.
    fn is_in_doubt(snapshots: &[Origin], (after, up_to): (u64, u64), cause: Cause) -> bool {
        let mut head = Head::new(7, Ts::new(50), &[]);
        head.made_from = Some(30);
        let state = State {
            at: Ts::new(50),
            head: serde_json::to_string(&head).unwrap(),
            ..State::default()
        };
        let mut facts = Facts::of_log(Ts::new(10), Some(Ts::new(90)), true);
        facts.snapshots = snapshots.to_vec();
        facts.gaps = vec![Gap::new((Ts::new(after), Ts::new(up_to)), cause)];
        find(&state, &facts, &[]).is_some()
    }

    #[test]
    fn only_an_import_that_a_state_lacks_puts_it_in_doubt() {
        let own = Origin::snapshot(Ts::new(30), Ts::new(30));
        let later = Origin::snapshot(Ts::new(48), Ts::new(48));
        for snapshots in [&[own][..], &[own, later], &[]] {
            assert!(is_in_doubt(snapshots, (40, 45), Cause::Imported));
            assert!(!is_in_doubt(snapshots, (20, 25), Cause::Imported));
            assert!(!is_in_doubt(snapshots, (60, 65), Cause::Imported));
            for lost in [Cause::Missing, Cause::Corrupt, Cause::Removed] {
                assert!(!is_in_doubt(snapshots, (40, 45), lost));
            }
        }
    }

    #[test]
    fn an_import_during_its_snapshot_puts_a_state_in_doubt() {
        let slow = Origin::snapshot(Ts::new(30), Ts::new(70));
        assert!(is_in_doubt(&[slow], (60, 65), Cause::Imported));
    }
}
