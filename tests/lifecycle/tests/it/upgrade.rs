//! The migration from format 1 keeps every fact, wherever it is killed, and readers see the same facts without it.

use std::sync::Arc;

use pitr_archive::Env;
use pitr_archive::catalog::{migrate, read, update};
use pitr_format::Ts;
use pitr_format::catalog::{CURRENT, Catalog, MARKER, path};
use pitr_format::finding::FindingKind;
use pitr_lifecycle::storage::{Kill, ModelStorage, sealed_as_format_1};
use serde_json::{Value, json};

const ADDITIONS: &str = "tikv-pitr/catalog-additions";

fn at(ms: u64) -> u64 {
    Ts::compose(ms, 0).get()
}

/// The entry by which format 1 records a difference after the millisecond `from`.
fn disguised(from: u64, to: u64) -> Value {
    json!({"kind": "ingest", "from": at(from + 1) - 1, "to": at(to)})
}

/// An archive whose catalog was last written by a version without findings, and which has facts only beside it.
fn format_1() -> Arc<ModelStorage> {
    let catalog = json!({
        "generation": 1, "start": null, "truncated_to": 0, "snapshots": [], "gaps": [], "damage": [],
        "holds": [{"name": "both", "at": 5, "made": 5}, {"name": "serve-audit-7", "at": 7, "made": 7}],
        "unlogged": [disguised(10, 20), disguised(30, 40), {"kind": "ingest", "from": at(50), "to": at(60)}],
    });
    let mut additions = catalog.clone();
    additions["findings"] =
        json!([{"kind": "difference", "from": at(10), "to": at(20), "start": "61", "end": "62"}]);
    let note =
        json!({"begin": 70, "end": 80, "ranges": [{"start": "61", "end": "62"}], "restore": "r"});

    let storage = ModelStorage::new();
    let mut contents = storage.contents();
    contents.set(&path(1), sealed_as_format_1(&catalog));
    contents.set(CURRENT, sealed_as_format_1(&catalog));
    contents.set(ADDITIONS, sealed_as_format_1(&additions));
    contents.set("tikv-pitr/ingested/70.json", note.to_string().into());
    for (name, text) in [
        ("both", r#"{"at":5,"made":5}"#),
        ("damaged", "{"),
        ("object", r#"{"at":6,"made":6}"#),
        ("snapshot=9", r#"{"at":"a guard","made":9}"#),
    ] {
        contents.set(&format!("tikv-pitr/holds/{name}.json"), text.into());
    }
    drop(contents);
    storage
}

async fn catalog_of(storage: &ModelStorage) -> Catalog {
    read(storage, &*Env::default().clock).await.unwrap().catalog
}

fn assert_has_all_facts(catalog: &Catalog) {
    let pins = catalog
        .holds
        .iter()
        .map(|pin| (&pin.name[..], pin.at.get()));
    let of_users: Vec<_> = pins.filter(|(name, _)| *name != "serve-audit-7").collect();
    assert_eq!(of_users, [("both", 5), ("damaged", 0), ("object", 6)]);

    let findings = catalog.findings().iter();
    let differences: Vec<_> = findings
        .map(|found| (found.kind.clone(), found.to.get(), &found.start[..]))
        .collect();
    let kind = || FindingKind::Difference;
    assert_eq!(
        differences,
        [(kind(), at(20), &b"a"[..]), (kind(), at(40), &b""[..])]
    );

    let ingests: Vec<_> = catalog.unlogged.iter().map(|it| it.to.get()).collect();
    assert_eq!(ingests, [at(60)]);
    let imports: Vec<_> = catalog.gaps.iter().map(|note| note.end).collect();
    assert_eq!(imports, [Some(Ts::new(80))]);
}

fn objects_beside_catalog(storage: &ModelStorage) -> Vec<String> {
    let mut paths: Vec<_> = storage.contents().objects.keys().cloned().collect();
    paths.retain(|path| !path.starts_with("tikv-pitr/catalog/"));
    paths
}

#[tokio::test(start_paused = true)]
async fn a_migration_that_is_killed_after_any_write_loses_nothing_and_is_finished_by_the_next() {
    let clock = Env::default().clock;
    for changes in 0.. {
        let storage = format_1();
        storage.contents().kill = Some(Kill::AfterChanges(changes));
        let has_finished = tokio::select! {
            biased;
            () = storage.killed() => false,
            migrated = migrate(&*storage, &*clock) => migrated.map(|()| true).unwrap(),
        };
        storage.contents().kill = None;
        assert_has_all_facts(&catalog_of(&storage).await);

        migrate(&*storage, &*clock).await.unwrap();
        let migrated = catalog_of(&storage).await;
        assert_has_all_facts(&migrated);
        assert_eq!((migrated.is_outdated(), migrated.holds.len()), (false, 3));
        assert_eq!(objects_beside_catalog(&storage), [MARKER]);
        if has_finished {
            assert!(changes > 5, "{changes}");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_before_the_migration_keeps_the_old_header_and_releases_a_pin_for_good() {
    let storage = format_1();
    let release = |catalog: &mut Catalog| catalog.holds.retain(|pin| pin.name != "object");
    update(&*storage, &*Env::default().clock, release)
        .await
        .unwrap();

    let stored = storage.contents().objects[CURRENT].bytes.clone();
    assert!(stored.starts_with(b"tikv-pitr catalog 1\n"));
    assert!(!storage.contents().objects.contains_key(MARKER));
    let catalog = catalog_of(&storage).await;
    assert!(catalog.holds.iter().all(|pin| pin.name != "object"));
    assert_eq!(catalog.findings().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn objects_that_cannot_be_deleted_do_not_bring_back_a_released_pin() {
    let storage = format_1();
    let clock = Env::default().clock;
    storage.contents().denies_deletions = true;
    migrate(&*storage, &*clock).await.unwrap();
    assert!(objects_beside_catalog(&storage).len() > 1);

    update(&*storage, &*clock, |catalog| catalog.holds.clear())
        .await
        .unwrap();
    assert_eq!(catalog_of(&storage).await.holds, []);
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_the_catalog_is_noticed_in_both_formats() {
    for is_migrated in [false, true] {
        let storage = format_1();
        if is_migrated {
            migrate(&*storage, &*Env::default().clock).await.unwrap();
        }
        let is_kept = |path: &String| !path.starts_with("tikv-pitr/catalog/");
        storage.contents().objects.retain(|path, _| is_kept(path));

        let catalog = catalog_of(&storage).await;
        assert!(catalog.holds.iter().any(|pin| pin.name == "catalog-lost"));
        let mut findings = catalog.findings().iter();
        assert!(findings.any(|found| found.kind == FindingKind::Unmonitored));
    }
}

#[tokio::test(start_paused = true)]
async fn a_catalog_of_format_1_in_a_migrated_archive_counts_as_a_lost_one() {
    let storage = format_1();
    let clock = Env::default().clock;
    let old = storage.contents().objects[CURRENT].bytes.clone();
    migrate(&*storage, &*clock).await.unwrap();
    storage.contents().objects.retain(|path, _| path == MARKER);
    storage.contents().set(CURRENT, old);

    let is_lost = |catalog: Catalog| catalog.holds.iter().any(|pin| pin.name == "catalog-lost");
    assert!(is_lost(catalog_of(&storage).await));
    update(&*storage, &*clock, |catalog| catalog.holds.clear())
        .await
        .unwrap();
    assert!(!is_lost(catalog_of(&storage).await));
}
