//! Sorted parts of the log, together with snapshots, truncation and damage.

use pitr_archive::plan::{Window, plan_with_scope};
use pitr_archive::{Archive, Env};
use pitr_format::object_name::LOG_SUFFIX;
use pitr_format::sorted_part::SORTED_DIR;
use pitr_lifecycle::steps::{Command, Time};
use pitr_lifecycle::{Setup, Step, World};

const CHANGE: [Step; 3] = [Step::Write(65), Step::Minutes(1), Step::Flush];
const COMPACT: Step = Step::Run(Command::Compact);

fn logs_in(world: &World, folder: &str) -> Vec<String> {
    let contents = world.storage.contents();
    contents
        .objects
        .keys()
        .filter(|path| path.starts_with(folder) && path.ends_with(LOG_SUFFIX))
        .cloned()
        .collect()
}

fn open(world: &World) -> Archive {
    world
        .block_on(Archive::open(world.shared(), Env::default()))
        .unwrap()
}

/// A snapshot follows the first of five flushes.
fn world() -> World {
    let mut world = World::new(Setup::default());
    world.run(&CHANGE).unwrap();
    world.run(&[Step::Snapshot]).unwrap();
    world.run(&CHANGE.repeat(4)).unwrap();
    world
}

/// The objects that a restore from the snapshot reads.
fn planned(world: &World, archive: &Archive) -> Vec<String> {
    let window = Window {
        start: Some(archive.catalog().snapshots[0].at),
        restored: world.checkpoint,
        ranges: Vec::new(),
        log_only: true,
    };
    let (plan, _) = world
        .block_on(plan_with_scope(archive, &window, None))
        .unwrap();
    let objects: Vec<_> = plan.reads.iter().map(|read| read.object).collect();
    assert!(!objects.is_empty());
    objects
}

#[test]
fn a_truncation_deletes_nothing_that_a_reader_of_a_retained_time_has_planned() {
    // As if the snapshot was completed after the sorting.
    for hides_snapshot in [false, true] {
        let mut world = world();
        let mut archive = open(&world);
        if hides_snapshot {
            archive = archive.assuming(Default::default(), world.checkpoint);
        }
        let sorting = pitr_tasks::log::compact::compact(
            &archive,
            std::env::temp_dir(),
            Default::default(),
            |_| (),
        );
        assert_eq!(
            world.block_on(sorting).unwrap().parts,
            if hides_snapshot { 1 } else { 2 }
        );
        let objects = planned(&world, &open(&world));
        assert_eq!(objects[0].starts_with(SORTED_DIR), !hides_snapshot);
        world
            .run(&[Step::Run(Command::TruncateUntil(Time::End))])
            .unwrap();
        assert_eq!(logs_in(&world, "v1/").len(), 4);
        let remaining = logs_in(&world, "");
        assert!(objects.iter().all(|object| remaining.contains(object)));
    }
}

#[test]
fn a_lost_log_file_does_not_prevent_later_parts() {
    let mut world = world();
    let lost = logs_in(&world, "v1/").remove(0);
    world.storage.contents().harm(&lost, None);
    world.run(&[COMPACT]).unwrap();
    assert_eq!(logs_in(&world, SORTED_DIR).len(), 1);
}

#[test]
fn the_sorting_job_records_a_lost_log_file_and_succeeds() {
    let mut world = World::new(Setup::default());
    world.run(&CHANGE).unwrap();
    let lost = logs_in(&world, "v1/").remove(0);
    // The job sorts only flushes that are an hour old.
    world.run(&[Step::Minutes(61)]).unwrap();
    world.run(&CHANGE).unwrap();
    world.storage.contents().harm(&lost, None);

    world.run(&[Step::Run(Command::SortJob)]).unwrap();
    let archive = open(&world);
    let damage = &archive.catalog().damage;
    assert!(
        damage.iter().any(|found| found.object == lost),
        "{damage:?}"
    );
}

#[test]
fn a_verification_can_read_the_log_files_behind_sorted_parts() {
    let mut world = world();
    world.run(&[COMPACT]).unwrap();
    let mut archive = open(&world);
    archive.ignore_sorted_parts();
    assert!(
        planned(&world, &archive)
            .iter()
            .all(|object| object.starts_with("v1/"))
    );
}

#[test]
fn the_verification_job_opens_no_sorted_part() {
    // Larger than all other reads together. The storage counts the whole object for any read of it.
    const PART_BYTES: usize = 16 << 20;
    let mut world = world();
    world.run(&[COMPACT]).unwrap();
    for part in logs_in(&world, SORTED_DIR) {
        world
            .storage
            .contents()
            .set(&part, vec![0; PART_BYTES].into());
    }
    world.storage.contents().read_bytes = 0;
    world.run(&[Step::Run(Command::VerifyJob)]).unwrap();
    let read = world.storage.contents().read_bytes;
    assert!((1..PART_BYTES).contains(&read), "{read}");
}
