//! Tests of how readers find, name and report states. They read no SST file.

use pitr_archive::Damage;
use pitr_archive::inventory::gaps;
use pitr_archive::snapshots::head::Head;
use pitr_archive::states::{Name, State};
use pitr_archive::verdict::{Grade, Purpose};
use pitr_catalog::snapshot_folders::{list_path, publish};
use pitr_catalog::states::choice::with_tso;
use pitr_catalog::states::index::Index;
use pitr_catalog::states::new_folder;
use pitr_catalog::states::{damage, names, store};
use pitr_catalog::{When, holds};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, SnapshotEntry, UnloggedChange, UnloggedKind, digest};
use pitr_format::ingested::Ingested;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_notation::time::Point;
use pitr_proto::backup::File;
use pitr_reader::{CheckedState, KeySelection, LogSource, Policy, Warning};
use pitr_storage::SharedStorage;
use uuid::Uuid;

use crate::{assessment, fixture};

const JANUARY: Ts = Ts::compose(1_000, 0);
const FEBRUARY: Ts = Ts::compose(2_000, 5);
const MARCH: Ts = Ts::compose(3_000, 0);
const LOG_START: Ts = Ts::compose(10_000, 0);
const LOG_END: Ts = Ts::compose(20_000, 0);

/// A log that has lost all its metas.
async fn archive() -> SharedStorage {
    let storage = fixture::log(LOG_START, true, Default::default()).await;
    fixture::set_checkpoint(&storage, LOG_END).await;
    storage
}

async fn add(storage: &SharedStorage, at: Ts, name: &str, file: &str) -> State {
    let folder = new_folder(at, Uuid::new_v4());
    let meta = SnapshotMeta {
        cluster_id: 7,
        cluster_version: "8.5.4".to_owned(),
        ts: at,
        files: vec![File {
            name: file.to_owned(),
            size: 1,
            ..File::default()
        }],
    };
    let published = publish(storage, &folder, &meta, "test", None).await;
    assert_eq!(published, Ok(true));
    let path = pitr_format::object_name::snapshot_file(&folder, file);
    storage.put(&path, "1".into()).await.unwrap();

    let state = State {
        at,
        list_digest: digest(&storage.get(&list_path(&folder)).await.unwrap()),
        folder,
        head: serde_json::to_string(&Head::new(7, at, &[])).unwrap(),
        names: vec![Name {
            name: name.to_owned(),
            expires: None,
        }],
        ..State::default()
    };
    change(storage, |index| {
        index.unfinished.insert(state.folder.clone(), 0);
        assert!(index.commit(&state, None));
    })
    .await;
    state
}

async fn change(storage: &SharedStorage, change: impl Fn(&mut Index)) {
    let apply = |index: &mut Index| {
        change(index);
        Ok(())
    };
    store::update(storage, apply).await.unwrap();
}

async fn read(storage: &SharedStorage, point: Point) -> Result<CheckedState, Failure> {
    let (timeline, when) = (fixture::open(storage).await, When::given(Some(point)));
    let policy = Policy::default();
    LogSource::new(&timeline, &when, &KeySelection::Logged, &policy)
        .open()
        .await
}

#[tokio::test]
async fn a_state_before_the_log_is_exact_and_needs_no_log() {
    let storage = archive().await;
    let state = add(&storage, FEBRUARY, "february", "1_write.sst").await;

    for point in [Point::Tso(FEBRUARY), Point::Instant(2_000)] {
        let opened = read(&storage, point).await.unwrap();
        assert_eq!(opened.long_term(), Some(&state));
        assert_eq!(opened.restored, FEBRUARY);
        assert!(opened.trust(Purpose::Keys).is_exact() && opened.slices.reads.is_empty());
        assert_eq!(opened.trust(Purpose::Keys).require().err(), None);
        assert!(opened.warnings().is_empty());
    }

    let timeline = fixture::open(&storage).await;
    let assessed = assessment::find_gaps(&timeline, &When::at(FEBRUARY)).await;
    assert_eq!(assessed.unwrap().grade(), Grade::Exact);
}

#[tokio::test]
async fn only_the_printed_time_of_a_state_is_replaced_with_its_tso() {
    let storage = archive().await;
    add(&storage, FEBRUARY, "february", "1_write.sst").await;
    let timeline = fixture::open(&storage).await;

    let found = with_tso(timeline.archive(), Some(Point::Instant(2_000))).await;
    assert_eq!(found, Ok(Some(Point::Tso(FEBRUARY))));
    for other in [Point::Instant(2_001), Point::Tso(Ts::compose(2_000, 0))] {
        let found = with_tso(timeline.archive(), Some(other.clone())).await;
        assert_eq!(found, Ok(Some(other)));
    }
}

#[tokio::test]
async fn a_time_between_states_is_refused_with_the_nearest_ones() {
    let storage = archive().await;
    for (at, name) in [(JANUARY, "first"), (FEBRUARY, "second"), (MARCH, "third")] {
        add(&storage, at, name, "1_write.sst").await;
    }

    let between = Point::Tso(FEBRUARY.next());
    let refusal = read(&storage, between).await.err().unwrap();
    assert_eq!(refusal.code, Code::OutsideWindow);
    let action = refusal.action.to_string();
    assert!(action.contains("earlier one is `second`"), "{action}");
    assert!(action.contains("later one is `third`"), "{action}");
}

#[tokio::test]
async fn a_state_replaces_a_lost_log_only_at_its_own_time() {
    let storage = archive().await;
    let at = Ts::compose(15_000, 0);
    assert!(read(&storage, Point::Tso(at)).await.is_err());

    let state = add(&storage, at, "audit", "1_write.sst").await;
    let opened = read(&storage, Point::Tso(at)).await.unwrap();
    assert_eq!(opened.long_term(), Some(&state));
    assert!(read(&storage, Point::Tso(at.next())).await.is_err());
}

#[tokio::test]
async fn a_state_that_replaces_a_lost_log_inherits_its_inexact_verdict() {
    let storage = archive().await;
    let at = Ts::compose(15_000, 0);
    add(&storage, at, "audit", "1_write.sst").await;
    let bypass = UnloggedChange {
        kind: UnloggedKind::RangeDelete,
        from: Ts::compose(11_000, 0),
        to: Ts::compose(12_000, 0),
    };
    let timeline = fixture::open(&storage).await;
    let recording =
        pitr_catalog::catalog::record(timeline.archive(), |it| it.unlogged = vec![bypass]);
    recording.await.unwrap();

    let opened = read(&storage, Point::Tso(at)).await.unwrap();
    assert!(opened.long_term().is_some() && !opened.trust(Purpose::Keys).is_exact());
}

#[tokio::test]
async fn a_doubt_and_old_volumes_are_reported() {
    let storage = archive().await;
    add(&storage, JANUARY, "january", "1_write.sst").await;
    change(&storage, |index| {
        index.states[0].inherited = vec![pitr_archive::verdict::Inherited::of_doubt(
            "the log differs",
        )];
        index.states[0].has_volumes = true;
    })
    .await;

    let opened = read(&storage, Point::Tso(JANUARY)).await.unwrap();
    assert!(opened.warnings().contains(&Warning::OldContents));
    assert!(!opened.trust(Purpose::Keys).is_exact());
    let missing = opened.trust(Purpose::Keys).require().err().unwrap();
    assert_eq!(missing.code, Code::RestoredAroundGaps);
}

#[tokio::test]
async fn a_shared_file_damages_every_state_that_needs_it() {
    let storage = archive().await;
    let january = add(&storage, JANUARY, "january", "1_write.sst").await;
    let shared = format!("{}1_write.sst", january.folder);
    add(&storage, FEBRUARY, "february", &format!("/{shared}")).await;
    add(&storage, MARCH, "march", "1_write.sst").await;

    let found = [Damage::new(shared, "the object is missing")];
    let marked = damage::record(&storage, &[], &found, Ts::ZERO).await;
    assert_eq!(marked, Ok(2));
    for (at, is_damaged) in [(FEBRUARY, true), (MARCH, false)] {
        let opened = read(&storage, Point::Tso(at)).await.unwrap();
        assert_eq!(opened.is_snapshot_in_doubt(), is_damaged);
    }
}

#[tokio::test]
async fn a_changed_list_is_refused_and_recorded() {
    let storage = archive().await;
    let state = add(&storage, JANUARY, "january", "1_write.sst").await;
    assert!(read(&storage, Point::Tso(JANUARY)).await.is_ok());

    let path = list_path(&state.folder);
    storage.put(&path, "changed".into()).await.unwrap();
    let refusal = read(&storage, Point::Tso(JANUARY)).await.err().unwrap();
    assert_eq!(refusal.code, Code::ArchiveDamaged);
    let index = store::read(&storage).await.unwrap();
    assert_eq!(index.states[0].damage.as_ref().unwrap().object, path);
}

#[tokio::test]
async fn names_of_pins_and_of_states_are_resolved() {
    let storage = archive().await;
    add(&storage, JANUARY, "audit", "1_write.sst").await;
    let timeline = fixture::open(&storage).await;
    let archive = timeline.archive();
    holds::keep_log(archive, "pin", LOG_START).await.unwrap();

    assert_eq!(names::resolve(archive, "pin").await, Ok(Some(LOG_START)));
    assert_eq!(names::resolve(archive, "audit").await, Ok(Some(JANUARY)));
    assert_eq!(names::resolve(archive, "other").await, Ok(None));
    assert_eq!(names::all(archive).await.unwrap(), ["pin", "audit"]);
}

#[test]
fn a_new_name_is_neither_a_time_nor_a_period() {
    assert_eq!(names::check_new("before-upgrade"), Ok(()));
    for name in ["", "a/b", "latest", "1795313719", "today", "yearly-2026"] {
        let refusal = names::check_new(name).unwrap_err();
        assert_eq!(refusal.code, Code::BadArguments, "{name}");
    }
}

#[tokio::test]
async fn a_state_inherits_only_the_imports_that_it_lacks_or_that_its_snapshot_has_read() {
    let mut head = Head::new(7, Ts::new(50), &[]);
    head.made_from = Some(30);
    let head = serde_json::to_string(&head).unwrap();
    let timeline = fixture::open(&archive().await).await;
    for (begin, read_until, is_sound) in [
        (40, 30, false),
        (20, 30, true),
        (60, 30, true),
        (60, 70, false),
    ] {
        let mut catalog = Catalog::default();
        for (at, read_until) in [(30, read_until), (48, 48)] {
            catalog.put_snapshot(SnapshotEntry {
                at: Ts::new(at),
                folder: format!("bases/{at}/"),
                read_until: Ts::new(read_until),
                ..SnapshotEntry::default()
            });
        }
        catalog.put_gap(&Ingested {
            begin: Ts::new(begin),
            end: Some(Ts::new(begin + 5)),
            ranges: vec![("a".into(), "b".into())],
            restore: "import".to_owned(),
        });
        let mut state = State {
            at: Ts::new(50),
            head: head.clone(),
            ..State::default()
        };
        gaps::pass_on(&timeline.archive().assuming(catalog, LOG_END), &mut state);
        assert_eq!(state.is_sound(), is_sound, "{begin} {read_until}");
    }
}
