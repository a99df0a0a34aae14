//! The check of whole archives.

use pitr_restore_worker::{Archive, Env, verify};
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};

use super::golden::Golden;
use super::sorted::sort;
use super::synthetic::{Synthetic, short};

#[tokio::test]
async fn golden_archives_are_sound_and_every_record_is_counted() {
    for (name, records) in [("log-basic", 3543), ("log-splits", 4641)] {
        let report = verify(
            &Golden::proven_empty(name).open().await,
            &Default::default(),
        )
        .await
        .unwrap();
        assert!(report.is_sound(), "{report:?}");
        assert_eq!(
            (
                report.records,
                report.unreferenced.len(),
                report.warnings.len()
            ),
            (records, 0, 0)
        );
    }
}

#[tokio::test]
async fn an_archive_as_tikv_alone_leaves_it_is_checked_in_full_with_two_warnings() {
    let report = verify(&Golden::bare("log-basic").open().await, &Default::default())
        .await
        .unwrap();
    assert!(report.is_sound());
    assert_eq!(report.records, 3543);
    assert_eq!(report.warnings.len(), 2);
}

#[tokio::test]
async fn unreferenced_objects_are_listed_and_are_no_damage() {
    let golden = Golden::proven_empty("log-basic");
    golden.write(
        "v1/20261122/02/1/470630701673742338-left-over.log",
        b"half a flush",
    );
    let report = verify(&golden.open().await, &Default::default())
        .await
        .unwrap();
    assert!(report.is_sound());
    assert_eq!(
        report.unreferenced,
        ["v1/20261122/02/1/470630701673742338-left-over.log"]
    );
}

#[tokio::test]
async fn a_sorted_part_that_is_removed_during_the_check_is_no_damage() {
    let golden = Golden::proven_empty("log-basic");
    let sorted = sort(&golden.open().await).await.unwrap().object;
    let storage = golden.open().await.storage().clone();
    let path = golden.path().join(&sorted);
    let removed = path.clone();
    let remove = move |name: &str| {
        if name == sorted {
            let _ = std::fs::remove_file(&removed);
        }
        false
    };
    let rule = Rule::always(Call::Read, Fault::ShortRead).on_names(remove);
    let storage = FaultyStorage::new(storage, FaultPlan::none().with(rule));
    let archive = Archive::open(storage, Env::default()).await.unwrap();
    let report = verify(&archive, &Default::default()).await.unwrap();
    assert!(!path.exists());
    assert_eq!((&*report.problems, &*report.warnings), (&[][..], &[][..]));
}

#[tokio::test]
async fn a_key_that_no_restore_can_decode_is_damage() {
    let (mut archive, mut record) = (Synthetic::new(1).await, short(b"key", 10, 11, "value"));
    record.key = pitr_format::key::data_key(&record.key).into();
    archive.flush(&[record]).await;
    let report = verify(&archive.open().await, &Default::default())
        .await
        .unwrap();
    assert!(
        report.problems[0].what.contains("not a memcomparable key"),
        "{report:?}"
    );
}
