use super::*;

fn at(second: u64) -> Shown {
    time::show(Ts::compose(second * 1000, 0))
}

fn hole((from, to): &(u64, u64)) -> Hole {
    Hole {
        from: at(*from),
        to: at(*to),
    }
}

/// An archive whose log reaches from second 10 to second 100.
#[derive(Default)]
struct Archive<'a> {
    losses: &'a [(u64, u64)],
    bypasses: &'a [(u64, u64)],
    snapshots: &'a [u64],
    /// Set where a loss is of an unknown time.
    outcome: &'a str,
}

impl Archive<'_> {
    fn state(&self) -> ArchiveState {
        let losses = self.losses.iter().map(hole);
        ArchiveState {
            recoverable: Some(RecoverableReport {
                from: at(10),
                to: at(100),
                needs_full_copy: false,
            }),
            last_proof: Some(LastProof {
                verb: "gaps".to_owned(),
                at: at(90),
                until: at(90),
                outcome: self.outcome.to_owned(),
                holes: losses.collect(),
            }),
            snapshots: self.snapshots.iter().map(|second| at(*second)).collect(),
            bypasses: self.bypasses.iter().map(hole).collect(),
            ..ArchiveState::default()
        }
    }

    fn restorable(&self) -> Vec<(u64, u64)> {
        let seconds = |ts: Ts| ts.physical_ms() / 1000;
        let stretches = self.state().window().stretches().into_iter();
        stretches
            .map(|(from, to)| (seconds(from), seconds(to)))
            .collect()
    }
}

#[test]
fn a_gap_ends_at_the_next_snapshot_whatever_made_it() {
    type Case<'a> = (&'a [(u64, u64)], &'a [u64], &'a [(u64, u64)]);
    let cases: [Case<'_>; 7] = [
        (&[], &[10, 50], &[(10, 100)]),
        (&[(40, 50)], &[10], &[(10, 40)]),
        // A snapshot inside of the gap can be restored, but not what was written after it.
        (&[(40, 50)], &[10, 45], &[(10, 40), (45, 45)]),
        (&[(40, 50)], &[10, 60], &[(10, 40), (60, 100)]),
        (&[(2, 10)], &[], &[(10, 100)]),
        (
            &[(20, 30), (32, 35), (70, 80)],
            &[10, 33, 60],
            &[(10, 20), (33, 33), (60, 70)],
        ),
        (&[(5, 50)], &[], &[]),
    ];
    for (gaps, snapshots, expected) in cases {
        let lost = Archive {
            losses: gaps,
            snapshots,
            ..Archive::default()
        };
        assert_eq!(lost.restorable(), expected, "{gaps:?} {snapshots:?}");
        let bypassed = Archive {
            bypasses: gaps,
            snapshots,
            ..Archive::default()
        };
        assert_eq!(bypassed.restorable(), expected, "{gaps:?} {snapshots:?}");
    }
}

#[test]
fn a_snapshot_that_is_newer_than_the_log_can_be_restored_by_itself() {
    let archive = Archive {
        snapshots: &[50, 120],
        ..Archive::default()
    };
    assert_eq!(archive.restorable(), [(10, 100), (120, 120)]);
    let window = archive.state().window();
    assert_eq!(window.latest(), Some(Ts::new(at(120).tso)));
    assert!(window.is_whole() && window.reaches_the_end());
    let sentence = window.sentence(None);
    let newest = format!(", and to {}.", at(120).to_second());
    assert!(sentence.ends_with(&newest), "{sentence}");
}

#[test]
fn only_a_loss_at_the_end_of_the_log_is_an_alarm() {
    let judged = |archive: Archive<'_>| {
        let state = archive.state();
        let (window, proof) = (state.window(), state.last_proof.unwrap());
        (
            window.outcome(&proof).to_owned(),
            window.reaches_the_end(),
            window.defect().is_some(),
            window.ended_losses(),
        )
    };
    let loss = |snapshots, outcome| Archive {
        losses: &[(40, 50)],
        snapshots,
        outcome,
        ..Archive::default()
    };
    let said = |outcome: &str, reaches_the_end, has_defect, losses| {
        (outcome.to_owned(), reaches_the_end, has_defect, losses)
    };
    assert_eq!(judged(loss(&[10], "gaps")), said("gaps", false, true, 0));
    // The snapshot came after the check.
    assert_eq!(judged(loss(&[60], "gaps")), said("unknown", true, false, 1));
    assert_eq!(
        judged(loss(&[60], "proven")),
        said("proven", true, false, 1)
    );
    // The snapshot went after the check.
    assert_eq!(judged(loss(&[], "proven")), said("gaps", false, true, 0));
    let restored_beside = |snapshots, losses| Archive {
        bypasses: &[(40, 50)],
        losses,
        snapshots,
        outcome: "proven",
    };
    for losses in [&[][..], &[(40, 50)]] {
        let before = judged(restored_beside(&[10], losses));
        assert_eq!(before, said("proven", false, true, 0));
        let after = judged(restored_beside(&[60], losses));
        assert_eq!(after, said("proven", true, false, 0));
    }
}

#[test]
fn what_this_version_cannot_read_is_an_alarm_and_a_restore_beside_a_loss_hides_none() {
    let unread = |snapshots| {
        let mut state = Archive {
            snapshots,
            ..Archive::default()
        }
        .state();
        state.bypasses.push(Hole {
            from: time::show(Ts::ZERO),
            to: time::show(Ts::MAX),
        });
        state.window()
    };
    for snapshots in [&[][..], &[50]] {
        let window = unread(snapshots);
        assert!(window.has_lost_the_end());
    }
    // `gaps` joins times that overlap.
    let both = Archive {
        losses: &[(30, 70)],
        bypasses: &[(30, 50), (60, 65)],
        ..Archive::default()
    };
    let window = both.state().window();
    assert!(window.has_lost_the_end());
}

#[test]
fn damage_of_an_unknown_time_ends_at_a_snapshot_after_the_check() {
    let damaged = |snapshots| Archive {
        snapshots,
        outcome: "damaged",
        ..Archive::default()
    };
    assert_eq!(damaged(&[]).restorable(), []);
    let sentence = damaged(&[]).state().window().sentence(None);
    assert_eq!(sentence, "Not every second can be restored.");
    assert_eq!(damaged(&[50]).restorable(), [(50, 50)]);
    assert_eq!(damaged(&[50, 95]).restorable(), [(50, 50), (95, 100)]);
}

#[test]
fn a_sentence_names_the_newest_stretches() {
    let archive = Archive {
        losses: &[(20, 30), (40, 50), (60, 70)],
        snapshots: &[35, 55, 75],
        ..Archive::default()
    };
    let sentence = archive.state().window().sentence(None);
    let second = |second| at(second).to_second();
    let expected = format!(
        "You can restore to any second from {} to {}, and from {} to {}, and from {} to {}, and in 1 earlier period.",
        second(35),
        second(40),
        second(55),
        second(60),
        second(75),
        second(100)
    );
    assert_eq!(sentence, expected);
    let mut state = archive.state();
    if let Some(window) = &mut state.recoverable {
        window.needs_full_copy = true;
    }
    state.damaged_snapshots.push(DamagedSnapshot {
        at: at(75),
        what: "1/2_write.sst is missing".to_owned(),
    });
    let sentence = state.window().sentence(None);
    assert!(
        sentence.starts_with("Nothing can be restored"),
        "{sentence}"
    );
    let nothing = RecoveryWindow::default();
    assert_eq!(nothing.sentence(None), "Nothing can be restored yet.");
    let reached = nothing.sentence(Some(&at(7)));
    assert!(
        reached.contains("the recovery window cannot be read"),
        "{reached}"
    );
}

#[test]
fn printed_bounds_are_inside_the_window() {
    let words = |from, to| in_words(&[(from, to)]);
    let between = |from: String, to: String| format!("to any second from {from} to {to}");
    for from in [Ts::compose(10_485, 0), Ts::compose(10_000, 1)] {
        assert_eq!(
            words(from, Ts::compose(20_999, 3)),
            between(at(11).to_second(), at(20).to_second())
        );
    }
    let local = |ms| time::show(Ts::compose(ms, 0)).local;
    let snapshot = Ts::compose(10_485, 2);
    assert_eq!(
        words(snapshot, Ts::compose(10_900, 3)),
        between(local(10_486), local(10_900))
    );
    assert_eq!(
        words(snapshot, snapshot),
        format!("to {}", time::line(snapshot))
    );
}
