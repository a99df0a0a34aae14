//! A standby around each kind of break in the log. The model checks its data after every step.

use pitr_lifecycle::steps::{Attempt, Command, Disturbance, Harm, PromoteTo, Time};
use pitr_lifecycle::{Setup, Step, World};
use pitr_standby::state::State;

/// After the first half of its keys.
const KILLED_IN_STEP: u8 = 9;
const FOLLOW: Step = Step::Follow(Time::End, None);

/// An archive with a snapshot and some log, in each mode.
fn archives() -> impl Iterator<Item = World> {
    [false, true].into_iter().map(|is_written_by_tikv| {
        let mut world = World::new(Setup {
            has_older_data: true,
            is_written_by_tikv,
            is_encrypted: is_written_by_tikv,
            ..Setup::default()
        });
        world
            .run(&[Step::Snapshot, Step::Write(64), Step::Flush])
            .unwrap();
        world
    })
}

/// A standby that is up to date, in each mode.
fn worlds() -> impl Iterator<Item = World> {
    archives().map(|mut world| {
        world.run(&[FOLLOW]).unwrap();
        assert_eq!(state(&world).at(), Some(world.checkpoint));
        world
    })
}

fn state(world: &World) -> State {
    world.block_on(world.standby.state())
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
                Step::Follow(Time::End, Some(KILLED_IN_STEP)),
            ])
            .unwrap();
        assert_eq!(
            (state(&world).at(), state(&world).data.written_until),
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
                state(&world).at() < Some(world.checkpoint) && state(&world).data.doubts.is_empty(),
                "{bypass:?}"
            );
            world
                .run(&[
                    Step::Snapshot,
                    Step::Write(39),
                    Step::Flush,
                    Step::Follow(Time::End, Some(KILLED_IN_STEP)),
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
fn a_difference_that_a_derived_snapshot_inherited_is_found_after_the_standby_has_loaded_it() {
    for mut world in archives() {
        world
            .find_difference_during(&[
                Step::Write(33),
                Step::Flush,
                Step::Run(Command::MakeBase(Time::End)),
                Step::Write(66),
                Step::Flush,
                FOLLOW,
            ])
            .unwrap();
        let loaded = state(&world);
        assert!(loaded.data.position().unwrap().based_on.is_some());

        world.run(&[FOLLOW]).unwrap();
        assert!(!state(&world).data.doubts.is_empty());

        world
            .run(&[Step::Snapshot, Step::Write(39), Step::Flush, FOLLOW])
            .unwrap();
        assert_eq!(state(&world).at(), Some(world.checkpoint));
        assert!(state(&world).data.doubts.is_empty());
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
        assert!(!state(&world).data.doubts.is_empty());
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
            (is_reloaded, state(&world).data.doubts.is_empty()),
            (!is_written_by_tikv, !is_written_by_tikv)
        );
    }
}

#[test]
fn every_kind_of_promotion_survives_an_interruption_at_each_write() {
    let open_step = Step::Follow(Time::End, Some(KILLED_IN_STEP));
    let cases = [
        (open_step, PromoteTo::Latest),
        (open_step, PromoteTo::Position),
        (open_step, PromoteTo::Source),
        (FOLLOW, PromoteTo::At(Time::Back(3))),
        (FOLLOW, PromoteTo::SecondsAgo(4)),
        (
            Step::Disturb(Disturbance::ClientWrites(11)),
            PromoteTo::At(Time::End),
        ),
    ];
    for (before, target) in cases {
        let mut world = worlds().next().unwrap();
        world
            .run(&[
                Step::Write(33),
                Step::Write(38),
                Step::Write(2),
                Step::Flush,
                before,
                Step::Promote(target, Attempt::KilledEverywhere),
            ])
            .unwrap();
        assert!(world.standby.promotions > 5, "{target:?}");
    }
}

#[test]
fn a_late_request_does_not_reach_a_promoted_standby_after_its_record_was_harmed() {
    // The request for the first or the second half of the keys is still in the network.
    for kill in [KILLED_IN_STEP - 1, KILLED_IN_STEP + 1] {
        for harm in [Harm::Lost, Harm::Changed] {
            for index in 0..2 {
                let mut world = worlds().next().unwrap();
                world
                    .run(&[
                        Step::Write(33),
                        Step::Write(38),
                        Step::Write(2),
                        Step::Flush,
                        Step::Follow(Time::End, Some(kill)),
                        Step::Disturb(Disturbance::DamageWriteRecord(harm, index)),
                    ])
                    .unwrap();
                assert!(state(&world).data.step().is_some(), "{kill}");

                let promote = Step::Promote(PromoteTo::Position, Attempt::Undisturbed);
                world.run(&[promote]).unwrap();
                assert_eq!(world.standby.promotions, 1, "{kill} {harm:?} {index}");
            }
        }
    }
}

#[test]
fn a_standby_follows_again_after_a_cancelled_rewind() {
    for kill in 1..20 {
        let mut world = worlds().next().unwrap();
        let rewind = Step::Promote(PromoteTo::At(Time::Back(3)), Attempt::Cancelled(kill));
        world
            .run(&[
                Step::Write(33),
                Step::Write(66),
                Step::Flush,
                FOLLOW,
                rewind,
                Step::Write(34),
                Step::Flush,
                FOLLOW,
            ])
            .unwrap();
        assert_eq!(
            state(&world).data.sound_position().unwrap().read_at,
            world.checkpoint
        );
    }
}

#[test]
fn a_snapshot_after_the_end_of_the_log_is_the_latest_time() {
    for mut world in worlds() {
        world
            .run(&[
                Step::Write(33),
                Step::Snapshot,
                Step::Promote(PromoteTo::Latest, Attempt::Undisturbed),
            ])
            .unwrap();
        assert!(world.standby.promoted_at > world.checkpoint);
    }
}

#[test]
fn the_advice_after_damage_behind_a_snapshot_loses_only_the_damaged_commit() {
    for mut world in worlds() {
        world
            .run(&[
                Step::Write(33),
                Step::Flush,
                Step::Snapshot,
                Step::Write(66),
                Step::Flush,
            ])
            .unwrap();
        let known = world.storage.contents().objects.clone();
        let damaged = world.commit(b"m1", Some(b"damaged"));
        world.run(&[Step::Flush]).unwrap();
        let mut contents = world.storage.contents();
        let (path, log) = contents
            .objects
            .clone()
            .into_iter()
            .find(|(path, _)| path.ends_with(".log") && !known.contains_key(path))
            .unwrap();
        contents.harm(&path, Some(vec![0; log.bytes.len()].into()));
        drop(contents);
        world
            .run(&[Step::Promote(PromoteTo::Latest, Attempt::Undisturbed)])
            .unwrap();
        assert_eq!(world.standby.promoted_at, damaged.prev());
    }
}

#[test]
fn the_advice_after_an_impossible_reload_keeps_the_later_log() {
    for mut world in worlds() {
        world.run(&[Step::Write(33), Step::Flush, FOLLOW]).unwrap();
        let logs: Vec<_> = world
            .storage
            .contents()
            .objects
            .keys()
            .filter(|path| path.ends_with(".log"))
            .cloned()
            .collect();
        for path in logs {
            world.storage.contents().harm(&path, None);
        }
        world
            .run(&[
                Step::Disturb(Disturbance::Reload),
                Step::Write(66),
                Step::Flush,
                Step::Promote(PromoteTo::Latest, Attempt::Undisturbed),
            ])
            .unwrap();
        assert_eq!(world.standby.promoted_at, world.checkpoint);
    }
}

#[test]
fn a_snapshot_of_a_discarded_history_does_not_stay_in_the_standby() {
    let mut world = World::new(Setup {
        has_older_data: true,
        ..Setup::default()
    });
    world
        .run(&[
            Step::SaveDisks,
            Step::Write(182),
            Step::Snapshot,
            FOLLOW,
            Step::RollBack,
            Step::Flush,
            FOLLOW,
        ])
        .unwrap();
    assert!(!state(&world).data.doubts.is_empty());
}

#[test]
fn a_rollback_is_not_hidden_by_a_log_file_that_is_lost_after_it() {
    let mut world = worlds().next().unwrap();
    world
        .run(&[
            Step::SaveDisks,
            Step::Write(33),
            Step::Flush,
            FOLLOW,
            Step::RollBack,
        ])
        .unwrap();
    let known = world.storage.contents().objects.clone();
    world.run(&[Step::Write(66), Step::Flush]).unwrap();
    let lost = world
        .storage
        .contents()
        .objects
        .keys()
        .find(|path| path.ends_with(".log") && !known.contains_key(*path))
        .cloned();
    world.storage.contents().harm(&lost.unwrap(), None);
    world.run(&[Step::Follow(Time::Back(2), None)]).unwrap();
    assert!(!state(&world).data.doubts.is_empty());
}

#[test]
fn a_standby_whose_clock_is_behind_follows() {
    let mut world = World::new(Setup::default());
    world
        .run(&[
            Step::Disturb(Disturbance::Skew(-20)),
            Step::Write(64),
            Step::Flush,
            FOLLOW,
            Step::Write(65),
            Step::Flush,
            FOLLOW,
        ])
        .unwrap();
    assert_eq!(state(&world).at(), Some(world.checkpoint));
}

/// `PITR_STANDBY_FLUSHES=10000` measures a longer log; the times are only printed.
#[test]
fn a_step_costs_the_same_after_a_long_log() {
    let long = std::env::var("PITR_STANDBY_FLUSHES").map_or(400, |count| count.parse().unwrap());
    for pair in worlds().zip(worlds()) {
        let mut pair = <[World; 2]>::from(pair);
        for (world, flushes) in pair.iter_mut().zip([100, long]) {
            for _ in 0..flushes {
                world
                    .run(&[Step::Write(65), Step::Minutes(1), Step::Flush])
                    .unwrap();
            }
            world.run(&[Step::Run(Command::Upkeep), FOLLOW]).unwrap();
        }
        // They alternate, so that a change in the speed of the machine affects both.
        let steps = [(); 15].map(|()| pair.each_mut().map(cost_of_step));
        let [early, late] = [0, 1].map(|world| {
            [0, 1, 2].map(|kind| {
                let mut costs = steps.map(|step| step[world][kind]);
                costs.sort_unstable();
                costs[costs.len() / 2]
            })
        });
        println!(
            "requests, bytes and CPU microseconds of a step: {early:?} after 100 flushes, {late:?} after {long}"
        );
        assert!(late[0] <= early[0]);
        // The catalog has a few more entries.
        assert!(late[1] <= early[1] * 5 / 4);
    }
}

/// The requests, bytes read and CPU microseconds for following one more flush.
fn cost_of_step(world: &mut World) -> [usize; 3] {
    world
        .run(&[Step::Write(66), Step::Minutes(1), Step::Flush])
        .unwrap();
    world.storage.contents().read_bytes = 0;
    world.storage.contents().requests = 0;
    world.run(&[FOLLOW]).unwrap();
    assert_eq!(state(world).at(), Some(world.checkpoint));
    let contents = world.storage.contents();
    [
        contents.requests,
        contents.read_bytes,
        world.standby.follower_time.as_micros() as usize,
    ]
}
