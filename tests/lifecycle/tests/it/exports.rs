//! Sequences in which a table of TiDB is exported or repaired across snapshots, gaps and truncations.

use pitr_lifecycle::Step::*;
use pitr_lifecycle::steps::Command::{SortJob, TruncateUntil};
use pitr_lifecycle::steps::TableWork;
use pitr_lifecycle::steps::Time::{Back, End};
use pitr_lifecycle::{Reply, Setup, Step, World};

const CREATE: Step = ChangeTable(TableWork::Create);
const DROP: Step = ChangeTable(TableWork::Drop);
/// A long and two short rows.
const INSERTS: [Step; 3] = [write(64), write(129), write(130)];
/// The first row becomes short, the second is deleted, and a fourth is long.
const UPDATES: [Step; 3] = [write(128), write(1), write(67)];

const fn write(number: u8) -> Step {
    ChangeTable(TableWork::Write(number))
}

/// Runs the steps after a snapshot that has the table with [`INSERTS`].
fn world_after(is_written_by_tikv: bool, steps: &[Step]) -> World {
    let mut world = World::new(Setup {
        has_older_data: true,
        is_written_by_tikv,
        is_encrypted: !is_written_by_tikv,
        ..Setup::default()
    });
    let all = [&[CREATE][..], &INSERTS, &[Flush, Snapshot, Flush], steps].concat();
    world.run(&all).unwrap();
    world
}

#[test]
fn a_dropped_table_is_exported_as_it_was_at_each_time() {
    for is_written_by_tikv in [false, true] {
        let steps = [&UPDATES[..], &[DROP, Flush, Days(1), Flush, Run(SortJob)]].concat();
        let world = world_after(is_written_by_tikv, &steps);

        assert_eq!(world.export_table(None).unwrap(), Reply::Complete);
        assert_eq!(world.export_table(Some(End)).unwrap(), Reply::Refused);
        let replies = (1..8).map(|back| world.export_table(Some(Back(back))).unwrap());
        assert!(replies.filter(|reply| *reply == Reply::Complete).count() >= UPDATES.len());
    }
}

#[test]
fn a_new_table_with_the_same_name_has_none_of_the_old_rows() {
    let mut world = world_after(false, &[DROP, CREATE, Flush]);
    assert_eq!(world.export_table(Some(End)).unwrap(), Reply::Complete);

    world.run(&[write(131), Flush, Snapshot, Flush]).unwrap();
    for time in [None, Some(End)] {
        assert_eq!(world.export_table(time).unwrap(), Reply::Complete);
    }
}

#[test]
fn a_gap_refuses_the_export_until_the_next_snapshot() {
    for is_written_by_tikv in [false, true] {
        let steps = [&UPDATES[..], &[Flush, LoseLogFile]].concat();
        let mut world = world_after(is_written_by_tikv, &steps);
        assert_eq!(world.export_table(Some(End)).unwrap(), Reply::Refused);

        world.run(&[Snapshot, write(132), Flush]).unwrap();
        assert_eq!(world.export_table(Some(End)).unwrap(), Reply::Complete);
    }
}

#[test]
fn a_table_whose_drop_is_truncated_is_refused() {
    let steps = [DROP, Flush, Snapshot, Flush, Run(TruncateUntil(End))];
    let world = world_after(false, &steps);

    assert_eq!(world.export_table(None).unwrap(), Reply::Refused);
}

#[test]
fn an_undo_spares_rows_that_were_changed_again_in_the_archive_or_after_it() {
    for is_written_by_tikv in [false, true] {
        let later = [write(136), write(132), Flush, Snapshot, Flush, write(131)];
        let world = world_after(is_written_by_tikv, &[&UPDATES[..], &later].concat());

        let replies = (0..12).map(|back| world.undo_table(Back(back)).unwrap());
        assert!(replies.filter(|reply| *reply == Reply::Complete).count() > UPDATES.len());
    }
}

#[test]
fn an_undo_is_refused_before_a_gap_and_after_a_drop() {
    for end in [&[LoseLogFile][..], &[DROP, Flush][..]] {
        let world = world_after(false, &[&UPDATES[..], &[Flush], end].concat());
        for back in 0..8 {
            assert_eq!(world.undo_table(Back(back)).unwrap(), Reply::Refused);
        }
    }
}
