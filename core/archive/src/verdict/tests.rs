use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::{EncodedRange, Ts, r_keys};

use super::{Cause, Facts, Gap, Grade, Origin};
use crate::damage::Damage;

const OPEN: u64 = u64::MAX;

fn ts(number: u64) -> Ts {
    Ts::new(number)
}

fn gap(after: u64, up_to: u64, cause: Cause) -> Gap {
    Gap::new((ts(after), ts(up_to)), cause)
}

fn delete(from: u64, to: u64) -> Gap {
    Gap::of_change(UnloggedChange {
        kind: UnloggedKind::RangeDelete,
        from: ts(from),
        to: ts(to),
    })
}

fn diverged(from: u64, to: u64) -> Gap {
    gap(
        from,
        to,
        Cause::Diverged(delete(from, to).cause.change().unwrap()),
    )
}

/// A log from 1 to 9 that began with data. Each snapshot has its time, and the end of its read.
fn archive(snapshots: &[(u64, u64)], gaps: &[Gap]) -> Facts {
    Facts {
        snapshots: snapshots
            .iter()
            .map(|(at, read)| Origin::snapshot(ts(*at), ts(*read)))
            .collect(),
        gaps: gaps.to_vec(),
        ..Facts::of_log(ts(1), Some(ts(9)), false)
    }
}

fn empty_at_start(facts: Facts) -> Facts {
    Facts {
        starts_empty: true,
        ..facts
    }
}

/// The grades of the times 0 to 11: exact `=`, unproven `?`, inexact `!` or refused `.`.
fn picture(grade_at: impl Fn(Ts) -> Grade) -> String {
    (0..12)
        .map(|time| ['=', '?', '!', '.'][grade_at(ts(time)) as usize])
        .collect()
}

#[test]
fn each_cause_affects_the_times_that_depend_on_it() {
    let (one, two) = (&[(2, 2)][..], &[(2, 2), (7, 7)][..]);
    let cases = [
        ("............", archive(&[], &[])),
        (".=========..", empty_at_start(archive(&[], &[]))),
        (
            ".=..........",
            empty_at_start(archive(&[], &[gap(0, 3, Cause::Imported)])),
        ),
        ("..========.=", archive(&[(2, 2), (11, 11)], &[])),
        ("..==........", archive(one, &[gap(3, 5, Cause::Missing)])),
        ("..==...===..", archive(two, &[gap(3, 7, Cause::Corrupt)])),
        ("..==...=....", archive(two, &[gap(3, 8, Cause::Removed)])),
        ("..==???=??..", archive(two, &[gap(3, 8, Cause::Unsealed)])),
        (
            "..==??.===..",
            archive(
                two,
                &[gap(3, 4, Cause::Uncaptured), gap(5, 6, Cause::Missing)],
            ),
        ),
        ("..==?!!===..", archive(two, &[delete(3, 5)])),
        ("..====???!..", archive(two, &[delete(5, 9)])),
        ("..==?!!===..", archive(two, &[diverged(3, 5)])),
        ("..==???===..", archive(two, &[diverged(3, 7)])),
        // A snapshot that was read across the change is avoided if possible.
        ("..====?!!!..", archive(&[(2, 2), (4, 8)], &[delete(5, 7)])),
        ("....!!!!!!..", archive(&[(4, 6)], &[delete(4, 7)])),
        ("....!!!!!!..", archive(&[(4, 7)], &[delete(3, 7)])),
        ("....==?!!!..", archive(&[(4, 5)], &[delete(5, 7)])),
        ("....==?!!!..", archive(&[(4, 8)], &[diverged(5, 7)])),
        (
            "..=.!!!!!!..",
            archive(
                &[(2, 2), (4, 8)],
                &[delete(5, 7), gap(2, 3, Cause::Missing)],
            ),
        ),
        (
            "..========.!",
            archive(&[(2, 2), (11, 14)], &[delete(12, 13)]),
        ),
        (
            "..====......",
            archive(&[(2, 2), (4, 6)], &[gap(5, 7, Cause::Imported)]),
        ),
        (
            "............",
            archive(&[(4, 6)], &[gap(5, OPEN, Cause::Imported)]),
        ),
        ("..====......", archive(two, &[gap(5, 8, Cause::Imported)])),
        (
            "..====.?....",
            archive(two, &[gap(5, OPEN, Cause::Imported)]),
        ),
    ];
    for (expected, facts) in cases {
        assert_eq!(
            picture(|time| facts.judge(time).grade),
            expected,
            "{facts:?}"
        );
        let periods = facts.periods();
        let of_periods = |time| {
            periods
                .iter()
                .find(|period| (period.from..=period.to).contains(&time))
                .map_or(Grade::Refused, |period| period.grade)
        };
        assert_eq!(picture(of_periods), expected, "{periods:?}");
        let runs = expected
            .as_bytes()
            .chunk_by(u8::eq)
            .filter(|run| run[0] != b'.');
        assert_eq!(periods.len(), runs.count(), "{periods:?}");
    }
}

#[test]
fn uncaptured_keys_make_a_restore_inexact_only_if_the_cluster_had_some() {
    let uncaptured = gap(2, 3, Cause::Uncaptured);
    let gaps = [uncaptured.clone(), gap(3, 4, Cause::Unsealed), delete(5, 6)];
    let mut facts = archive(&[(1, 1), (8, 8)], &gaps);
    let inexact = |facts: &Facts, time, had_r_keys| -> Vec<Gap> {
        let verdict = facts.judge(ts(time));
        verdict.inexact_gaps(had_r_keys).cloned().collect()
    };

    assert!(inexact(&facts, 2, true).is_empty());
    assert!(inexact(&facts, 4, false).is_empty());
    assert_eq!(inexact(&facts, 4, true), gaps[..1]);
    assert_eq!(inexact(&facts, 7, false), [delete(5, 6)]);
    assert_eq!(inexact(&facts, 7, true), [delete(5, 6), uncaptured]);
    assert!(inexact(&facts, 9, true).is_empty());

    facts.snapshots[1].may_lack_r_keys = true;
    assert!(inexact(&facts, 9, false).is_empty());
    assert_eq!(
        inexact(&facts, 9, true)[0].cause,
        Cause::UncapturedInSnapshot
    );
}

#[test]
fn the_newest_of_the_best_origins_is_chosen() {
    let facts = archive(&[(1, 1), (2, 2), (4, 8)], &[delete(5, 7)]);
    assert_eq!(
        [1, 4, 6, 7].map(|time| facts.judge(ts(time)).origin().unwrap().at.get()),
        [1, 2, 2, 4]
    );
    assert_eq!(
        facts
            .snapshots
            .iter()
            .map(|origin| facts.is_clean(*origin))
            .collect::<Vec<_>>(),
        [true, true, false]
    );
    let ends_at_snapshot = archive(&[(2, 2), (9, 12)], &[delete(10, 11)]);
    assert_eq!(ends_at_snapshot.judge(ts(9)).grade, Grade::Exact);
}

#[test]
fn the_worst_and_then_the_earliest_cause_comes_first() {
    let gaps = [
        gap(5, 6, Cause::Missing),
        gap(7, 8, Cause::Corrupt),
        delete(2, 3),
    ];
    let facts = archive(
        &[(2, 2)],
        &[gaps[2].clone(), gaps[1].clone(), gaps[0].clone()],
    );
    assert!(facts.judge(ts(9)).gaps().eq(&gaps));
    assert_eq!(facts.judge(ts(2)).findings(), []);
    assert_eq!(empty_at_start(facts.clone()).judge(ts(0)).origin(), None);
    let cause = |time| facts.judge(ts(time)).findings()[0].1.cause.clone();
    assert_eq!(
        [0, 1, 10].map(cause),
        [Cause::OutsideLog, Cause::NoSnapshot, Cause::OutsideLog]
    );
}

#[test]
fn other_keys_are_not_affected() {
    let mut facts = archive(&[(2, 2)], &[Gap::of_change(r_keys::loss(ts(5)))]);
    facts.snapshots[0].may_lack_r_keys = true;
    for (keys, expected) in [
        (r_keys::range(), "..???!!!!!.."),
        (EncodedRange::new("a", "b"), "..========.."),
    ] {
        let facts = facts.clone().for_keys(vec![keys]);
        assert_eq!(picture(|time| facts.judge(time).grade), expected);
    }
}

#[test]
fn a_derived_snapshot_does_not_end_a_difference() {
    let mut facts = archive(&[(2, 2), (5, 5), (8, 8)], &[diverged(3, 5)]);
    facts.snapshots[1].based_on = ts(2);
    assert_eq!(picture(|time| facts.judge(time).grade), "..==?!!!==..");
    assert_eq!(
        [5, 8, 9].map(|time| facts.snapshot_after(ts(time))),
        [Some(ts(8)), Some(ts(8)), None]
    );
    assert!(!facts.can_replace_log(facts.snapshots[1]));
    for (gap, expected) in [(delete(1, 3), true), (gap(1, OPEN, Cause::Imported), false)] {
        let facts = archive(&[(2, 2)], &[gap]);
        assert_eq!(facts.can_replace_log(facts.snapshots[0]), expected);
    }
}

#[test]
fn the_latest_time_never_goes_back_silently() {
    let facts = archive(&[(2, 2)], &[gap(3, 5, Cause::Missing)]);
    assert_eq!(
        (facts.latest(), facts.latest_until(ts(4))),
        (Ok(Some(ts(9))), Some(ts(4)))
    );
    assert_eq!(archive(&[(11, 11)], &[]).latest(), Ok(Some(ts(11))));
    assert_eq!(
        archive(&[(11, 11)], &[gap(10, 12, Cause::Imported)]).latest(),
        Ok(Some(ts(9)))
    );
    let lost = |end| Facts {
        log_end: None,
        lost_end: Some(ts(end)),
        ..facts.clone()
    };
    assert_eq!(lost(9).latest(), Err(gap(2, 9, Cause::NoCheckpoint)));
    assert_eq!(lost(2).latest(), Ok(Some(ts(2))));
    let damage = Damage::new("bases/11/", "a file is missing");
    let without = |at| Facts {
        lost_snapshot: Some((ts(at), damage.clone())),
        ..facts.clone()
    };
    assert_eq!(
        without(11).latest(),
        Err(gap(9, 11, Cause::Damaged(damage.clone())))
    );
    assert_eq!(without(9).latest(), Ok(Some(ts(9))));
    let new = Facts::of_log(ts(1), None, true);
    assert_eq!((new.latest(), new.periods()), (Ok(None), Vec::new()));
}

#[test]
fn a_snapshot_is_needed_if_it_would_help() {
    assert_eq!(archive(&[], &[]).needs_snapshot(), Some(Grade::Refused));
    for (gap, expected) in [
        (gap(3, 5, Cause::Missing), Some(Grade::Refused)),
        (delete(10, 11), Some(Grade::Inexact)),
        (delete(1, 2), None),
        (gap(3, 5, Cause::Unsealed), Some(Grade::Unproven)),
        (gap(3, 100, Cause::Unsealed), None),
        (gap(3, OPEN, Cause::Unmonitored(String::new())), None),
        (gap(3, OPEN, Cause::Imported), None),
    ] {
        assert_eq!(archive(&[(2, 2)], &[gap]).needs_snapshot(), expected);
    }
}

#[test]
fn a_doubt_awaits_its_proof_unless_its_cause_persists() {
    let unwatched = |from, to| gap(from, to, Cause::Unmonitored(String::new()));
    for (gaps, expected) in [
        (vec![], None),
        (vec![unwatched(3, 5), unwatched(6, 7)], Some(ts(5))),
        (vec![gap(4, 100, Cause::Unsealed)], Some(ts(4))),
        (vec![unwatched(3, 5), unwatched(6, OPEN)], None),
    ] {
        let facts = archive(&[(2, 2)], &gaps);
        assert_eq!(facts.doubt_awaits_proof_since(), expected, "{gaps:?}");
    }
}

#[test]
fn a_deletion_is_allowed_exactly_if_no_retained_time_gets_worse() {
    let at_checkpoint = archive(&[(2, 2), (9, 9)], &[]);
    assert!(
        at_checkpoint
            .without(ts(1), &[ts(9)])
            .preserves(&at_checkpoint, ts(2))
    );
    let intervals = (0..9).flat_map(|after| (after + 1..9).map(move |up_to| (after, up_to)));
    let gaps = intervals.flat_map(|(a, b)| {
        [
            gap(a, b, Cause::Missing),
            gap(a, b, Cause::Unsealed),
            delete(a, b),
            diverged(a, b),
        ]
    });
    for gap in gaps {
        let before = empty_at_start(archive(&[(3, 5), (6, 6), (11, 11)], &[gap]));
        for (start, removed, remaining) in [
            (1, 3, 2),
            (1, 6, 2),
            (1, 11, 2),
            (3, 0, 3),
            (3, 6, 2),
            (6, 0, 2),
        ] {
            let after = before.without(ts(start), &[ts(removed)]);
            assert_eq!(
                (after.log_start, after.starts_empty, after.snapshots.len()),
                (ts(start), start == 1, remaining)
            );
            for from in start..9 {
                let is_harmless = (from..12)
                    .map(ts)
                    .all(|time| after.judge(time).grade <= before.judge(time).grade);
                let is_allowed = after.preserves(&before, ts(from));
                // It also retains a snapshot that would matter if a later one were lost.
                let is_spare = removed == 3 && before.gaps[0].after < ts(3);
                assert!(
                    is_allowed == is_harmless || (!is_allowed && is_spare),
                    "{before:?} {after:?} {from}"
                );
            }
        }
    }
}
