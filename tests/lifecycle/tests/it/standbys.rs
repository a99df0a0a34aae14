//! A standby around each kind of break in the log. The model checks its data after every step.

use pitr_lifecycle::steps::{Command, Time};
use pitr_lifecycle::{Setup, Step, World};
use pitr_standby::state::State;

const FOLLOW: Step = Step::Follow(Time::End, None);

/// A standby that is up to date, in each mode.
fn worlds() -> impl Iterator<Item = World> {
    [false, true].into_iter().map(|is_written_by_tikv| {
        let mut world = World::new(Setup {
            has_older_data: true,
            is_written_by_tikv,
            is_encrypted: is_written_by_tikv,
            ..Setup::default()
        });
        world
            .run(&[Step::Snapshot, Step::Write(64), Step::Flush, FOLLOW])
            .unwrap();
        assert_eq!(state(&world).at(), Some(world.checkpoint));
        world
    })
}

fn state(world: &World) -> &State {
    world.standby.state.as_ref().unwrap()
}

#[test]
fn an_interrupted_step_is_completed_and_a_long_transaction_arrives_with_its_value() {
    for mut world in worlds() {
        let before = world.checkpoint;
        world
            .run(&[
                Step::Write(33),
                Step::Write(66),
                Step::BeginLongTransaction(5),
                Step::Flush,
                Step::Follow(Time::End, Some(1)),
            ])
            .unwrap();
        assert_eq!(
            (state(&world).at(), state(&world).written_until()),
            (Some(before), world.checkpoint)
        );
        world
            .run(&[FOLLOW, Step::Write(39), Step::Flush, Step::Flush, FOLLOW])
            .unwrap();
        assert_eq!(
            (state(&world).at(), state(&world).reloads),
            (Some(world.checkpoint), 0)
        );
    }
}

#[test]
fn the_standby_stops_before_a_change_that_bypassed_the_log_and_reloads_from_the_next_snapshot() {
    for bypass in [Step::DeleteRange, Step::Bypass] {
        for mut world in worlds() {
            world
                .run(&[
                    Step::Write(33),
                    bypass,
                    Step::Write(66),
                    Step::Flush,
                    FOLLOW,
                ])
                .unwrap();
            assert!(
                state(&world).at() < Some(world.checkpoint) && state(&world).doubts().is_empty(),
                "{bypass:?}"
            );
            world
                .run(&[
                    Step::Snapshot,
                    Step::Write(39),
                    Step::Flush,
                    Step::Follow(Time::End, Some(1)),
                    FOLLOW,
                ])
                .unwrap();
            assert_eq!(
                (state(&world).at(), state(&world).reloads),
                (Some(world.checkpoint), 1),
                "{bypass:?}"
            );
        }
    }
}

#[test]
fn a_standby_whose_position_was_truncated_reloads() {
    for mut world in worlds() {
        let truncate = Step::Run(Command::TruncateUntil(Time::End));
        world
            .run(&[
                Step::Write(33),
                Step::Flush,
                Step::Snapshot,
                Step::Write(66),
                Step::Flush,
                truncate,
                FOLLOW,
            ])
            .unwrap();
        assert_eq!(
            (state(&world).at(), state(&world).reloads),
            (Some(world.checkpoint), 1)
        );
    }
}

#[test]
fn the_history_of_a_clone_leaves_the_standby_after_a_take_over() {
    for (mut world, is_written_by_tikv) in worlds().zip([false, true]) {
        world
            .run(&[
                Step::BeginCopy,
                Step::Write(70),
                Step::Flush,
                FOLLOW,
                Step::TakeOver,
                FOLLOW,
            ])
            .unwrap();
        assert!(!state(&world).doubts().is_empty());
        world
            .run(&[
                Step::Days(1),
                Step::Write(71),
                Step::Snapshot,
                Step::Flush,
                FOLLOW,
            ])
            .unwrap();
        // Where TiKV wrote the log, the take-over has closed the archive before the position.
        let is_reloaded = state(&world).at() == Some(world.checkpoint);
        assert_eq!(
            (is_reloaded, state(&world).doubts().is_empty()),
            (!is_written_by_tikv, !is_written_by_tikv)
        );
    }
}
