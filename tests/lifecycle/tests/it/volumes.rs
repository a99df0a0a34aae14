//! Sequences in which a gap, a truncation or a discarded history meets an accident in a volume.

use pitr_lifecycle::Step::*;
use pitr_lifecycle::steps::Command::{GapsJob, TruncateUntil};
use pitr_lifecycle::steps::FileWork::{Begin, Continue, EditLater, Format};
use pitr_lifecycle::steps::Time::End;
use pitr_lifecycle::steps::{Accident, Query, UndoTimes};
use pitr_lifecycle::{Reply, Setup, Step, World};

const OVERWRITE: Step = ChangeVolume(Begin(Accident::Overwrite));
const CONTINUE: Step = ChangeVolume(Continue);
const EDIT_LATER: Step = ChangeVolume(EditLater);
/// The last flush is lost, and a snapshot follows it.
const GAP: [Step; 5] = [Flush, LoseLogFile, Snapshot, Flush, Run(GapsJob)];

/// Runs the steps some minutes after the first snapshot of a volume.
fn world_after(is_written_by_tikv: bool, steps: &[Step]) -> World {
    let mut world = World::new(Setup {
        has_older_data: true,
        is_written_by_tikv,
        is_encrypted: !is_written_by_tikv,
        ..Setup::default()
    });
    let beginning = [ChangeVolume(Format), Snapshot, Minutes(5), Flush];
    world.run(&beginning).unwrap();
    world.run(steps).unwrap();
    world
}

#[track_caller]
fn undo(world: &World, times: UndoTimes) -> Reply {
    world.ask(Query::Undo(times)).unwrap()
}

#[test]
fn each_kind_of_accident_is_found_across_a_snapshot_and_a_key_rotation() {
    for (kind, times, is_written_by_tikv) in [
        (Accident::Delete, UndoTimes::None, false),
        (Accident::Overwrite, UndoTimes::Listed, true),
        (Accident::Rename, UndoTimes::OfAccident, false),
        (Accident::Chmod, UndoTimes::UntilLatest, true),
    ] {
        let accident = [ChangeVolume(Begin(kind)), Flush, Snapshot, CONTINUE];
        let later = [Flush, RotateKey, EDIT_LATER, Flush];
        let world = world_after(is_written_by_tikv, &[accident, later].concat());

        assert_eq!(world.ask(Query::Bursts).unwrap(), Reply::Complete);
        assert_eq!(undo(&world, times), Reply::Complete, "{kind:?}");
    }
}

#[test]
fn an_accident_whose_beginning_is_truncated_is_undone_only_with_a_warning() {
    let truncation = Run(TruncateUntil(End));
    let steps = [
        OVERWRITE, Flush, Snapshot, Flush, truncation, CONTINUE, Flush,
    ];
    let world = world_after(false, &steps);

    assert_eq!(world.ask(Query::Bursts).unwrap(), Reply::Warned);
    for times in UndoTimes::ALL {
        assert_eq!(undo(&world, times), Reply::Warned, "{times:?}");
    }
}

#[test]
fn an_accident_that_straddles_a_gap_is_never_complete() {
    let steps = [&[OVERWRITE][..], &GAP, &[CONTINUE, Flush]].concat();
    let world = world_after(true, &steps);

    assert_ne!(world.ask(Query::Bursts).unwrap(), Reply::Complete);
    for times in UndoTimes::ALL {
        assert_ne!(undo(&world, times), Reply::Complete, "{times:?}");
    }
}

#[test]
fn an_edit_after_a_gap_is_not_silently_taken_for_the_accident() {
    let steps = [&[OVERWRITE, CONTINUE][..], &GAP, &[EDIT_LATER, Flush]].concat();
    let world = world_after(false, &steps);

    for times in [UndoTimes::None, UndoTimes::UntilLatest] {
        assert_ne!(undo(&world, times), Reply::Complete, "{times:?}");
    }
}

#[test]
fn later_work_in_a_gap_is_not_silently_overlooked() {
    let steps = [&[OVERWRITE, CONTINUE, Flush, EDIT_LATER][..], &GAP].concat();
    let world = world_after(false, &steps);

    assert_ne!(undo(&world, UndoTimes::OfAccident), Reply::Complete);
}

#[test]
fn the_accident_of_a_discarded_history_is_forgotten() {
    let (deletion, query) = (ChangeVolume(Begin(Accident::Delete)), Query::Bursts);
    for (begin, end) in [(SaveDisks, RollBack), (BeginCopy, TakeOver)] {
        let discarded = [begin, deletion, Flush, ReadVolume(query), end];
        let steps = [&discarded[..], &[OVERWRITE, CONTINUE, Flush]].concat();
        let world = world_after(false, &steps);

        assert_eq!(world.ask(query).unwrap(), Reply::Complete, "{end:?}");
    }
}
