//! What a take-over leaves of an archive into which a copy of the cluster has written.

use pitr_archive::{Archive, Env};
use pitr_catalog::{Timeline, When, catalog, snapshot_folders};
use pitr_failure::Code;
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::META_DIR;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_lifecycle::steps::{Command, Reader, Sealing, Time};
use pitr_lifecycle::{Setup, Step, World};
use pitr_recovery_window::assessment::find_gaps;

const OWN_LOG: [Step; 2] = [Step::Write(64), Step::Flush];
const LOG_OF_COPY: [Step; 3] = [Step::BeginCopy, Step::Write(65), Step::Flush];

fn open(world: &World) -> Archive {
    let opening = Archive::open(world.shared(), Env::default());
    world.block_on(opening).unwrap()
}

#[test]
fn a_log_of_tikv_ends_where_the_copy_began_also_if_the_claim_is_lost() {
    let mut world = World::new(Setup {
        is_written_by_tikv: true,
        ..Setup::default()
    });
    world.run(&OWN_LOG).unwrap();
    let own_end = Some(world.checkpoint);
    world.run(&LOG_OF_COPY).unwrap();
    world.run(&[Step::TakeOver]).unwrap();
    assert_eq!(open(&world).closed_at(), own_end);

    let is_claim = |path: &String| path.starts_with(CLAIM_DIR);
    world
        .storage
        .contents()
        .objects
        .retain(|path, _| !is_claim(path));
    assert_eq!(open(&world).info.log_max, own_end);
}

#[test]
fn the_snapshot_at_the_end_of_the_own_log_stays() {
    let mut world = World::new(Setup::default());
    world.run(&OWN_LOG).unwrap();
    let only_a_snapshot = [Command::MakeBase(Time::End), Command::KeepDaily(1)];
    world.run(&only_a_snapshot.map(Step::Run)).unwrap();
    world.run(&LOG_OF_COPY).unwrap();
    let restore = Step::Read(Reader::Restore, Time::End);
    world.run(&[Step::TakeOver, restore]).unwrap();
    let archive = open(&world);
    assert_eq!(archive.catalog().snapshots[0].at, world.checkpoint);
    assert_eq!(archive.closed_at(), None);
}

#[test]
fn an_archive_that_the_copy_has_truncated_past_the_own_log_is_not_changed() {
    let mut world = World::new(Setup::default());
    world.run(&OWN_LOG).unwrap();
    world.run(&LOG_OF_COPY).unwrap();
    let truncation = Step::Run(Command::KeepDaily(1));
    world
        .run(&[Step::Snapshot, Step::Flush, truncation])
        .unwrap();
    let versions = |world: &World| {
        let contents = world.storage.contents();
        Vec::from_iter(contents.objects.values().map(|object| object.version))
    };
    let before = versions(&world);
    world.run(&[Step::TakeOver]).unwrap();
    assert_eq!(versions(&world), before);
}

#[test]
fn a_snapshot_that_was_begun_before_a_take_over_is_not_published() {
    let mut world = World::new(Setup::default());
    world.run(&OWN_LOG).unwrap();
    world.run(&LOG_OF_COPY).unwrap();
    let (of_copy, at) = (open(&world), world.checkpoint);
    world.run(&[Step::TakeOver]).unwrap();
    let meta = SnapshotMeta {
        cluster_id: 7,
        cluster_version: String::new(),
        ts: at,
        files: Vec::new(),
    };
    let folder = snapshot_folders::of_whole(at);
    let published = world.block_on(catalog::publish_snapshot(
        &of_copy, &folder, &meta, at, "", None,
    ));
    assert_eq!(published.unwrap_err().code, Code::SnapshotNotTaken);
    assert_eq!(open(&world).catalog().snapshots, []);
}

#[test]
fn a_stray_object_among_the_metas_does_not_close_the_archive() {
    let mut world = World::new(Setup::default());
    world.run(&OWN_LOG).unwrap();
    world.run(&LOG_OF_COPY).unwrap();
    world
        .storage
        .contents()
        .set("v1/backupmeta/notes.meta", "".into());
    world
        .storage
        .contents()
        .harm("v1/backupmeta/notes.meta", Some("".into()));
    world.run(&[Step::TakeOver]).unwrap();
    assert_eq!(open(&world).closed_at(), None);
}

#[test]
fn a_meta_of_the_copy_that_comes_back_is_refused_until_it_is_deleted() {
    let mut world = World::new(Setup::default());
    world.run(&OWN_LOG).unwrap();
    world.run(&LOG_OF_COPY).unwrap();
    let replica = world.storage.fork();
    world.run(&[Step::TwoTakeOvers]).unwrap();
    world.run(&OWN_LOG).unwrap();
    let mut moved = replica.contents().objects.clone();
    moved.retain(|path, _| {
        path.starts_with(META_DIR) && !world.storage.contents().objects.contains_key(path)
    });
    let (path, object) = moved.pop_first().unwrap();
    let gaps = || {
        world.block_on(async {
            let timeline = Timeline::open(world.shared(), Env::default()).await?;
            find_gaps(&timeline, &When::default())
                .await?
                .completeness
                .require()
        })
    };
    world.storage.contents().set(&path, object.bytes);
    let refusal = gaps().unwrap_err();
    assert!(refusal.what.contains(&path), "{refusal}");
    assert!(!refusal.to_string().contains("from a copy"), "{refusal}");
    world.storage.contents().objects.remove(&path);
    gaps().unwrap();
}

#[test]
fn a_log_of_tikv_is_closed_although_the_only_meta_of_the_copy_is_missing() {
    let mut world = World::new(Setup {
        is_written_by_tikv: true,
        ..Setup::default()
    });
    world.run(&OWN_LOG).unwrap();
    let own_end = Some(world.checkpoint);
    let lost = Step::FlushSealed(Sealing::AfterLoss);
    world
        .run(&[Step::BeginCopy, Step::Write(65), lost, Step::TakeOver])
        .unwrap();
    assert_eq!(open(&world).closed_at(), own_end);
}
