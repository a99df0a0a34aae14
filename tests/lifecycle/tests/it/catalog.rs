//! The catalog survives the loss of either copy, loses no concurrent change, and is made for archives that have none.

use std::sync::Arc;

use pitr_archive::catalog::{read, update};
use pitr_archive::{Archive, Env};
use pitr_catalog::Timeline;
use pitr_format::Ts;
use pitr_format::catalog::{
    CATALOG_DIR, CURRENT, Catalog, GENERATIONS_DIR, HoldEntry, MARKER, path,
};
use pitr_format::object_name::START_PROBE;
use pitr_lifecycle::steps::{Command, Reader, Time};
use pitr_lifecycle::storage::{Kill, ModelStorage};
use pitr_lifecycle::{Setup, Step, World};
use pitr_notation::ranges;

async fn add_hold(storage: &ModelStorage, number: u64) {
    let hold = HoldEntry {
        name: number.to_string(),
        at: Ts::new(number),
        made: Ts::ZERO,
    };
    let add = |catalog: &mut Catalog| {
        if !catalog.holds.contains(&hold) {
            catalog.holds.push(hold.clone());
        }
    };
    update(storage, &*Env::default().clock, add).await.unwrap();
}

async fn holds_of(storage: &ModelStorage) -> Vec<u64> {
    let stored = read(storage, &*Env::default().clock).await.unwrap();
    stored
        .catalog
        .holds
        .iter()
        .map(|hold| hold.at.get())
        .collect()
}

fn objects_below(storage: &ModelStorage, prefix: &str) -> usize {
    let contents = storage.contents();
    contents
        .objects
        .keys()
        .filter(|path| path.starts_with(prefix))
        .count()
}

#[tokio::test(start_paused = true)]
async fn any_one_copy_may_be_lost_damaged_outdated_or_unlisted() {
    let intact = ModelStorage::new();
    add_hold(&intact, 1).await;
    add_hold(&intact, 2).await;
    let older = intact.contents().objects[&path(1)].bytes.clone();
    for copy in [CURRENT.to_owned(), path(2)] {
        for wrong in [None, Some(older.slice(..40)), Some(older.clone())] {
            let storage = intact.fork();
            storage.contents().harm(&copy, wrong);
            assert_eq!(holds_of(&storage).await, [1, 2]);
            add_hold(&storage, 3).await;
            assert_eq!(holds_of(&storage).await, [1, 2, 3]);
        }
    }
    intact.contents().unlisted.insert(path(2));
    assert_eq!(holds_of(&intact).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn an_older_generation_does_not_stand_in_for_two_damaged_copies() {
    let storage = ModelStorage::new();
    add_hold(&storage, 1).await;
    add_hold(&storage, 2).await;
    for copy in [CURRENT.to_owned(), path(2)] {
        storage.contents().harm(&copy, Some("x".into()));
    }
    let refused = read(&*storage, &*Env::default().clock).await.unwrap_err();
    assert!(refused.to_string().contains(&path(2)), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_change_that_was_committed_before_its_writer_died_is_not_lost() {
    let storage = ModelStorage::new();
    add_hold(&storage, 1).await;
    storage.contents().kill = Some(Kill::AfterChanges(1));
    tokio::select! {
        biased;
        () = storage.killed() => {}
        () = add_hold(&storage, 2) => panic!("it was not killed"),
    }
    storage.contents().kill = None;
    add_hold(&storage, 3).await;
    assert_eq!(holds_of(&storage).await, [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writers_lose_no_change_and_leave_few_generations() {
    let storage = ModelStorage::new();
    storage.contents().yields = true;
    let writer = |first: u64| {
        let storage = storage.in_other_process();
        async move {
            for number in first..first + 20 {
                add_hold(&storage, number).await;
            }
        }
    };
    tokio::join!(writer(0), writer(20), writer(40));
    let mut holds = holds_of(&storage).await;
    holds.sort_unstable();
    assert_eq!(holds, Vec::from_iter(0..60));
    assert!(objects_below(&storage, GENERATIONS_DIR) <= 4);
}

#[tokio::test(start_paused = true)]
async fn writers_of_one_process_lose_no_change_without_conditional_writes() {
    let storage = ModelStorage::new();
    storage.contents().yields = true;
    storage.contents().ignores_conditions = true;
    futures::future::join_all((0..20).map(|number| add_hold(&storage, number))).await;
    let mut holds = holds_of(&storage).await;
    holds.sort_unstable();
    assert_eq!(holds, Vec::from_iter(0..20));
}

/// A catalog whose writers were never allowed to delete.
fn with_old_generations(newest: u64) -> Arc<ModelStorage> {
    let storage = ModelStorage::new();
    storage.contents().denies_deletions = true;
    for generation in 1..=newest {
        let mut catalog = Catalog::default();
        catalog.generation += generation;
        let bytes = catalog.encode();
        storage.contents().set(&path(generation), bytes.clone());
        storage.contents().set(CURRENT, bytes);
    }
    storage
}

#[tokio::test(start_paused = true)]
async fn old_generations_are_not_listed_for_each_read_or_update() {
    // A second copy has no `current`.
    for (lists_from_start, has_current) in [(false, true), (true, true), (true, false)] {
        let storage = with_old_generations(4_990);
        assert!(holds_of(&storage).await.is_empty());
        assert!(storage.contents().listed_names < 10);
        storage.contents().lists_from_start = lists_from_start;
        add_hold(&storage, 0).await;
        for number in 1..30 {
            if !has_current {
                storage.contents().objects.remove(CURRENT);
            }
            storage.contents().listed_names = 0;
            add_hold(&storage, number).await;
            let listed = storage.contents().listed_names;
            assert!(listed < 250, "{listed}");
        }
        assert_eq!(holds_of(&storage).await, Vec::from_iter(0..30));
    }
}

#[tokio::test(start_paused = true)]
async fn an_outdated_known_generation_hides_no_change() {
    for denies_deletions in [true, false] {
        for changes in [1, 5, 9, 130] {
            let reader = with_old_generations(191);
            assert!(holds_of(&reader).await.is_empty());
            let outdated = reader.contents().objects[CURRENT].bytes.clone();
            reader.contents().denies_deletions = denies_deletions;
            let writer = reader.in_other_process();
            for number in 0..changes {
                add_hold(&writer, number).await;
            }
            reader.contents().set(CURRENT, outdated);
            assert_eq!(holds_of(&reader).await, Vec::from_iter(0..changes));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_catalog_at_the_same_url_is_found_below_the_known_generation() {
    let storage = with_old_generations(200);
    add_hold(&storage, 1).await;
    storage.contents().objects.clear();
    add_hold(&storage.in_other_process(), 2).await;
    storage.contents().objects.remove(CURRENT);
    assert_eq!(holds_of(&storage).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn old_generations_are_deleted_a_few_at_a_time_once_that_is_allowed() {
    let storage = with_old_generations(200);
    add_hold(&storage, 0).await;

    storage.contents().denies_deletions = false;
    for number in 1..20 {
        storage.contents().requests = 0;
        add_hold(&storage, number).await;
        assert!(storage.contents().requests < 30);
    }
    assert_eq!(objects_below(&storage, GENERATIONS_DIR), 4);
}

/// An archive as a released version leaves it, with a pin and snapshots.
fn released_archive() -> World {
    let mut world = World::new(Setup {
        has_older_data: true,
        is_begun_by_released: true,
        ..Setup::default()
    });
    let steps = [
        Step::Snapshot,
        Step::Write(200),
        Step::Snapshot,
        Step::Write(201),
        Step::Flush,
    ];
    world.run(&steps).unwrap();
    world
        .storage
        .contents()
        .objects
        .retain(|path, _| !path.starts_with(CATALOG_DIR) && path != MARKER);
    let pin = format!(r#"{{"at":{0},"made":{0}}}"#, world.checkpoint);
    world
        .storage
        .contents()
        .set("tikv-pitr/holds/released.json", pin.into());
    world
}

fn open(world: &World) -> Archive {
    world
        .block_on(Archive::open(world.shared(), Env::default()))
        .unwrap()
}

#[test]
fn an_archive_without_a_catalog_is_read_unchanged_and_gets_one_from_the_coordinator() {
    let mut world = released_archive();
    let readers = [Reader::Restore, Reader::Scan].map(|reader| Step::Read(reader, Time::End));
    world.run(&[&readers[..], &[Step::Gaps]].concat()).unwrap();
    // Older programs can still use it.
    let with_result = open(&world);
    assert!(with_result.catalog().is_outdated() && with_result.catalog().start.is_none());

    world
        .run(&[Step::Run(Command::Upkeep), Step::Gaps])
        .unwrap();
    let archive = open(&world);
    let catalog = archive.catalog();
    let start = catalog.start.as_ref().unwrap();
    assert_eq!(
        (start.start_ts, start.probe.as_ref().unwrap().empty),
        (world.start, false)
    );
    assert_eq!(catalog.snapshots.len(), 2);
    assert_eq!(catalog.holds[0].at, world.checkpoint);
}

#[test]
fn an_archive_is_opened_in_ten_requests_however_much_its_catalog_has() {
    let mut world = released_archive();
    for _ in 0..2 {
        world
            .run(&[Step::Snapshot, Step::Bypass, Step::Run(Command::Upkeep)])
            .unwrap();
        world.storage.contents().requests = 0;
        open(&world);
        assert_eq!(world.storage.contents().requests, 10);
    }
}

#[test]
fn the_coordinator_records_the_ranges_that_an_archive_without_a_catalog_has_lost() {
    let mut world = World::new(Setup {
        is_begun_by_released: true,
        ..Setup::default()
    });
    world.run(&[Step::Write(64), Step::Flush]).unwrap();
    world
        .storage
        .contents()
        .objects
        .remove(START_PROBE)
        .unwrap();
    let open = |world: &World| world.block_on(Timeline::open(world.shared(), Env::default()));
    assert!(open(&world).is_err());

    world.run(&[Step::Run(Command::Upkeep)]).unwrap();
    let timeline = open(&world).unwrap();
    assert_eq!(timeline.ranges(), [ranges::everything()]);
    assert!(!timeline.info().proven_empty());
}
