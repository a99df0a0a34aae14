use super::Lineage::{Ahead, Behind, Other, Same, Unknown};
use super::Witness::{Absent, Contradicted, Lost, NotReached, Present, Skipped, Unavailable};
use super::*;

/// Terms are a name and the checkpoint at which they began.
fn history(terms: &[(u64, u64)], end: u64) -> History {
    let terms = terms.iter().map(|&(name, from)| Term {
        name,
        from: Ts::new(from),
    });
    History {
        terms: terms.collect(),
        end,
        ..History::of_log(7, Some(1))
    }
}

fn forked(at: u64) -> Lineage {
    Lineage::ForkedAt(Ts::new(at))
}

#[test]
fn only_a_known_difference_of_identity_is_another_log() {
    let own = History::of_log(7, Some(1));
    for (other, expected) in [
        (History::of_log(8, Some(1)), Other),
        (History::of_log(7, Some(2)), Other),
        (History::of_log(7, None), Same),
        (History::default(), Same),
    ] {
        assert_eq!(compare(&own, &other, Present), expected);
        assert_eq!(compare(&other, &own, Present), expected);
    }
}

#[test]
fn terms_show_a_writer_that_began_before_the_end_of_the_other_side() {
    let (a, b, c) = ((1, 0), (2, 20), (3, 30));
    for (case, first, second, expected) in [
        ("equal", history(&[a], 20), history(&[a], 20), Same),
        ("one term", history(&[a], 20), history(&[a], 21), Behind),
        ("restart", history(&[a], 20), history(&[a, b], 50), Behind),
        (
            "rollback, overtaken",
            history(&[a], 21),
            history(&[a, b], 50),
            forked(20),
        ),
        (
            "rollback, not overtaken",
            history(&[a], 21),
            history(&[a, b], 20),
            forked(20),
        ),
        (
            "older state",
            history(&[a, b], 50),
            history(&[a], 20),
            Ahead,
        ),
        (
            "old term continued",
            history(&[a, b], 50),
            history(&[a], 21),
            forked(20),
        ),
        (
            "two successors",
            history(&[a, b], 50),
            history(&[a, c], 60),
            forked(20),
        ),
        (
            "two successors, reversed",
            history(&[a, c], 50),
            history(&[a, b], 60),
            forked(20),
        ),
        (
            "ends before the fork",
            history(&[a, b], 20),
            history(&[a, c], 60),
            Behind,
        ),
        (
            "newest shared term",
            history(&[a, b], 30),
            history(&[a, b, c], 60),
            Behind,
        ),
        (
            "oldest term dropped",
            history(&[a, b], 30),
            history(&[b, c], 60),
            Behind,
        ),
        (
            "repeated name",
            history(&[a], 21),
            history(&[a, (1, 20)], 50),
            forked(20),
        ),
        (
            "repeated term",
            history(&[a, a], 20),
            history(&[a, a], 50),
            Behind,
        ),
        (
            "all terms dropped",
            history(&[a], 10),
            history(&[b, c], 60),
            Unknown,
        ),
        (
            "nothing copied yet",
            history(&[a], 0),
            history(&[b, c], 60),
            Behind,
        ),
        (
            "written without claims",
            history(&[], 30),
            history(&[b], 60),
            Behind,
        ),
        ("claim lost", history(&[a], 30), history(&[], 60), Behind),
    ] {
        assert_eq!(compare(&first, &second, Unavailable), expected, "{case}");
    }
}

#[test]
fn every_witness_is_weighed_against_every_result_of_the_terms() {
    let first = history(&[(1, 0)], 30);
    let compatible_forked_unrelated = [
        history(&[(1, 0)], 50),
        history(&[(1, 0), (2, 20)], 50),
        history(&[(9, 40)], 50),
    ];
    for (witness, expected) in [
        (Unavailable, [Behind, forked(20), Unknown]),
        (Present, [Behind, Behind, Behind]),
        (Skipped, [Behind, Behind, Behind]),
        (Lost, [Behind, forked(20), Behind]),
        (NotReached, [Ahead, forked(20), Unknown]),
        (Absent, [Unknown, forked(20), Unknown]),
        (Contradicted(Ts::new(5)), [forked(5), forked(20), forked(5)]),
    ] {
        let found = compatible_forked_unrelated
            .each_ref()
            .map(|second| compare(&first, second, witness));
        assert_eq!(found, expected, "{witness:?}");
    }
}

#[test]
fn a_take_over_overrides_a_witness_that_has_reappeared() {
    let of_clone = history(&[(1, 0), (2, 20), (3, 25)], 30);
    let archive = History {
        discarded: [2, 3].into(),
        ..history(&[(1, 0), (4, 22)], 50)
    };
    assert_eq!(compare(&of_clone, &archive, Present), forked(20));
    assert_eq!(compare(&archive, &of_clone, Present), forked(20));
    assert_eq!(
        compare(&of_clone.up_to(Ts::new(20)), &archive, Unavailable),
        Behind
    );

    let counted = |count| History {
        take_overs: Some(count),
        ..history(&[], 30)
    };
    assert_eq!(compare(&counted(0), &counted(2), Present), Unknown);
    assert_eq!(compare(&counted(2), &counted(2), Present), Same);
}

#[test]
fn nothing_continues_a_closed_history() {
    let closed = History {
        closed_at: Some(Ts::new(20)),
        ..history(&[], 20)
    };
    assert_eq!(compare(&history(&[], 21), &closed, Present), forked(20));
    assert_eq!(compare(&history(&[], 20), &closed, Present), Same);
    assert_eq!(compare(&closed, &history(&[], 20), Present), forked(20));
    assert_eq!(compare(&closed, &closed, Present), Same);
}

#[test]
fn a_cluster_continues_an_archive_only_if_the_last_term_is_its_own() {
    let archive = History {
        discarded: [8].into(),
        ..history(&[(1, 10), (2, 20), (3, 30), (4, 40)], 40)
    };
    let of = |own: &[u64]| compare(&History::of_cluster(own, &archive), &archive, Unavailable);
    assert_eq!(of(&[1, 4, 9]), Ahead);
    assert_eq!(of(&[1, 2, 9]), forked(30));
    assert_eq!(of(&[3]), forked(40));
    assert_eq!(of(&[4, 8]), forked(0));
    assert_eq!([of(&[]), of(&[9])], [Unknown; 2]);
}

#[test]
fn the_history_of_a_time_does_not_depend_on_later_events() {
    let later = History {
        closed_at: Some(Ts::new(50)),
        discarded: [8].into(),
        ..history(&[(1, 0), (2, 20)], 50)
    };
    assert_eq!(later.up_to(Ts::new(20)), history(&[(1, 0)], 20));
    assert_eq!(history(&[], 20).up_to(Ts::new(30)).end, 20);
}

#[test]
fn only_one_history_is_combined() {
    let all = [Same, Behind, Ahead, forked(1), Other, Unknown];
    assert_eq!(
        all.map(Lineage::is_one_history),
        [true, true, true, false, false, false]
    );
}
