//! Damage to the log that random sequences rarely hit.

use pitr_archive::{Archive, Env};
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, TRUNCATE_SAFEPOINT};
use pitr_format::{Ts, truncate_safepoint};
use pitr_lifecycle::steps::{Command, Harm, Reader, Sealing, Time};
use pitr_lifecycle::{Setup, Step, World};

const TRUNCATE: Step = Step::Run(Command::TruncateUntil(Time::End));

fn paths(world: &World, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let contents = world.storage.contents();
    let paths = contents.objects.keys();
    paths.filter(|path| is_wanted(path)).cloned().collect()
}

#[test]
fn no_changed_byte_of_a_meta_leads_to_wrong_data() {
    let mut world = World::new(Setup::default());
    let log = [Step::Write(64), Step::Write(66), Step::Write(69)];
    world.run(&log).unwrap();
    world.run(&[Step::Flush]).unwrap();
    let meta = paths(&world, |path| path.starts_with(META_DIR)).remove(0);
    let intact = world.storage.contents().objects[&meta].bytes.clone();
    for position in 0..intact.len() {
        let mut changed = intact.to_vec();
        changed[position] ^= 2;
        world.storage.contents().harm(&meta, Some(changed.into()));
        let reads = [Reader::Restore, Reader::RestorePart];
        let read = world.run(&reads.map(|reader| Step::Read(reader, Time::Back(2))));
        assert!(read.is_ok(), "{position}: {read:?}");
    }
}

#[test]
fn gaps_knows_that_a_transaction_which_was_open_at_a_snapshot_needs_older_objects() {
    for is_truncated in [false, true] {
        for is_meta in [false, true] {
            let mut world = World::new(Setup::default());
            let begin = [Step::BeginLongTransaction(0), Step::Write(65), Step::Flush];
            world.run(&begin).unwrap();
            let is_lost = |path: &str| {
                if is_meta {
                    path.starts_with(META_DIR)
                } else {
                    path.ends_with(LOG_SUFFIX)
                }
            };
            let lost = paths(&world, is_lost).remove(0);
            // The time of the flush: the commit follows it.
            let snapshot = Step::Run(Command::MakeBase(Time::Back(2)));
            world.run(&[Step::Flush, snapshot]).unwrap();
            if is_truncated {
                world.run(&[TRUNCATE]).unwrap();
            }
            world.storage.contents().harm(&lost, None);
            let checked = world.run(&[Step::Gaps]);
            assert!(checked.is_ok(), "{is_truncated} {is_meta}: {checked:?}");
        }
    }
}

#[test]
fn the_truncation_of_an_idle_log_of_tikv_without_a_claim_leaves_its_end_restorable() {
    let mut world = World::new(Setup {
        is_written_by_tikv: true,
        ..Setup::default()
    });
    let flush = Step::FlushSealed(Sealing::Later);
    let log = [Step::Write(64), flush, Step::Snapshot, flush];
    world.run(&log).unwrap();
    let claim = paths(&world, |path| path.starts_with(CLAIM_DIR)).remove(0);
    world.storage.contents().harm(&claim, None);
    assert!(world.run(&[TRUNCATE]).is_ok());
    assert_eq!(paths(&world, |path| path.starts_with(META_DIR)).len(), 1);
}

#[test]
fn a_wrong_safepoint_does_not_become_final_while_the_snapshot_before_it_lacks_its_list() {
    let mut world = World::new(Setup {
        has_older_data: true,
        ..Setup::default()
    });
    let log = [Step::Snapshot, Step::Write(64), Step::Flush, TRUNCATE];
    world.run(&log).unwrap();
    let snapshot = Ts::compose(world.start.physical_ms() + 1000, 0);
    let wrong = truncate_safepoint::encode(snapshot.next());
    world
        .storage
        .contents()
        .harm(TRUNCATE_SAFEPOINT, Some(wrong.into()));
    world
        .storage
        .contents()
        .harm(&format!("bases/{snapshot}/backupmeta"), None);
    world
        .run(&[Step::Run(Command::Upkeep), Step::Repair])
        .unwrap();
    let archive = world.block_on(Archive::open(world.shared(), Env::default()));
    assert_eq!(archive.unwrap().info.log_min(), snapshot);
}

#[test]
fn a_compaction_does_not_make_a_restore_depend_on_a_damaged_meta() {
    let mut world = World::new(Setup {
        has_older_data: true,
        is_begun_by_released: true,
        ..Setup::default()
    });
    let held = world.run(&[
        Step::BeginLongTransaction(159),
        Step::Flush,
        Step::Snapshot,
        Step::Flush,
        Step::Write(105),
        Step::Flush,
        Step::Damage(Harm::Changed, 2, 114, 33799),
    ]);
    assert!(held.is_ok(), "{held:?}");
    let harmed: Vec<_> = world.storage.contents().harmed.keys().cloned().collect();
    assert_eq!(
        harmed,
        paths(&world, |path| path.starts_with(META_DIR))[..1]
    );
    let compacted = world.run(&[Step::Run(Command::Compact)]);
    assert!(compacted.is_ok(), "{compacted:?}");
}
