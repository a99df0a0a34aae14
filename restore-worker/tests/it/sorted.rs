//! Sorted parts of the log: restores read them, and show the same without them.

use pitr_archive::open::meta_paths;
use pitr_archive::sorted::{
    SortError, SortRequest, SortedReport, Unsorted, remove_useless, sort_next,
};
use pitr_format::Ts;
use pitr_format::object_name::MetaName;
use pitr_format::sorted_part::SORTED_DIR;
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_restore_worker::{Archive, plan};

use super::golden::{Golden, Local, up_to};
use super::selection::{log_only, pairs, run};
use super::synthetic::{Synthetic, long, short, value};

/// Behind all flushes of a synthetic archive.
const END: u64 = 20_000;

fn request(part_bytes: u64) -> SortRequest {
    SortRequest {
        stores: None,
        looks_back: true,
        until: Ts::MAX,
        part_bytes,
        least_bytes: 0,
        temp_dir: std::env::temp_dir(),
        limits: Default::default(),
    }
}

/// Makes parts until there is nothing left to sort.
async fn sort_with(
    archive: &Archive,
    request: &SortRequest,
) -> Result<Vec<SortedReport>, SortError> {
    let mut unsorted = Unsorted::find(archive.storage(), request).await?;
    let mut parts = Vec::new();
    while let Some(part) = sort_next(archive, request, &mut unsorted).await? {
        parts.push(part);
    }
    Ok(parts)
}

/// Sorts all there is into one part.
pub async fn sort(archive: &Archive) -> Option<SortedReport> {
    let parts = sort_with(archive, &request(u64::MAX)).await.unwrap();
    parts.into_iter().next()
}

/// Sorts all there is; the objects.
pub async fn sort_all(archive: &Synthetic, part_bytes: u64) -> Vec<String> {
    let archive = archive.open().await;
    let parts = sort_with(&archive, &request(part_bytes)).await.unwrap();
    parts.into_iter().map(|part| part.object).collect()
}

/// Changes a byte of each slice of a part, and leaves its index.
pub async fn damage(archive: &Synthetic, object: &str) {
    let mut bytes = archive.storage.get(object).await.unwrap().to_vec();
    let index = pitr_format::sorted_part::SortedIndex::decode(&bytes, bytes.len() as u64).unwrap();
    for slice in index.slices {
        bytes[slice.range_offset as usize + slice.range_length as usize / 2] ^= 1;
    }
    archive.storage.put(object, bytes.into()).await.unwrap();
}

async fn parts(archive: &Synthetic) -> usize {
    archive.storage.list(SORTED_DIR).await.unwrap().len()
}

/// Objects that a restore of everything reads.
async fn read_by_restore(archive: &Synthetic) -> Vec<String> {
    let plan = plan(&archive.open().await, &log_only(10, END))
        .await
        .unwrap();
    plan.reads.iter().map(|read| read.object).collect()
}

#[tokio::test]
async fn a_sorted_log_of_a_real_tikv_restores_to_what_a_scan_of_it_gave() {
    let golden = Golden::proven_empty("log-basic");
    let archive = golden.open().await;
    let sorted = sort(&archive).await.unwrap();
    assert!(sorted.records > 648, "{sorted:?}");
    let end = golden.times.end_ts;
    let plan = plan(&archive, &up_to(end)).await.unwrap();
    let objects: Vec<_> = plan.reads.iter().map(|read| read.object).collect();
    assert!(
        objects.iter().all(|object| *object == sorted.object),
        "{objects:?}"
    );
    let local = Local::new();
    local.restore(&archive, &plan).await;
    assert_eq!(local.scan(end), golden.scan("scan-end.tsv.gz"));
}

#[tokio::test]
async fn a_part_that_goes_while_it_is_read_costs_time_only() {
    let golden = Golden::proven_empty("log-basic");
    let archive = golden.open().await;
    let sorted = sort(&archive).await.unwrap();
    let end = golden.times.end_ts;
    let plan = plan(&archive, &up_to(end)).await.unwrap();
    golden.remove(&sorted.object);
    let local = Local::new();
    local.restore(&archive, &plan).await;
    assert_eq!(local.scan(end), golden.scan("scan-end.tsv.gz"));
}

#[tokio::test]
async fn a_part_is_read_only_while_the_log_has_just_its_flushes() {
    let mut archive = Synthetic::until(10, END).await;
    archive.flush(&[short(b"a", 20, 30, "a")]).await;
    let last = archive
        .flush(&[value(b"b", 40, "b"), long(b"b", 40, 50)])
        .await;
    let [part] = &sort_all(&archive, u64::MAX).await[..] else {
        panic!("one part");
    };
    assert_eq!(read_by_restore(&archive).await, [&part[..]]);

    // One that came late, as seen from its name.
    let late = archive.flush(&[short(b"c", 60, 70, "c")]).await;
    let bytes = archive.storage.get(&late).await.unwrap();
    archive.storage.delete(&late).await.unwrap();
    let name = MetaName {
        flush_ts: MetaName::parse(&last).unwrap().flush_ts,
        ..MetaName::parse(&late).unwrap()
    };
    archive
        .storage
        .put(&name.write(), bytes.into())
        .await
        .unwrap();
    assert!(!read_by_restore(&archive).await.contains(part));
    let all = pairs([(b"a", "a"), (b"b", "b"), (b"c", "c")]);
    assert_eq!(run(&archive, &log_only(10, END)).await.0, all);

    // Also where nobody may remove the other one.
    assert_eq!(sort_all(&archive, u64::MAX).await.len(), 1);
    assert_eq!(read_by_restore(&archive).await.len(), 1);
    assert_eq!(remove_useless(&archive.storage).await.unwrap(), 1);
    assert_eq!(read_by_restore(&archive).await.len(), 1);
    assert_eq!(run(&archive, &log_only(10, END)).await.0, all);
}

#[tokio::test]
async fn a_part_that_is_cut_short_or_no_part_at_all_is_passed_over() {
    let mut archive = Synthetic::until(10, END).await;
    archive.flush(&[short(b"a", 20, 30, "a")]).await;
    let part = sort_all(&archive, u64::MAX).await.remove(0);
    let whole = archive.storage.get(&part).await.unwrap();
    for bytes in [whole.slice(1..), whole.slice(..whole.len() - 1), "x".into()] {
        archive.storage.put(&part, bytes.into()).await.unwrap();
        assert_eq!(
            run(&archive, &log_only(10, END)).await.0,
            pairs([(b"a", "a")])
        );
        assert!(!read_by_restore(&archive).await.contains(&part));
    }
}

#[tokio::test]
async fn two_that_sort_at_a_time_do_no_harm_and_one_of_their_parts_goes() {
    let mut archive = Synthetic::until(10, END).await;
    archive.flush(&[short(b"a", 20, 30, "a")]).await;
    let opened = archive.open().await;
    // Both look for work before either has stored its part.
    let request = request(u64::MAX);
    let find = || Unsorted::find(opened.storage(), &request);
    for mut unsorted in [find().await.unwrap(), find().await.unwrap()] {
        let part = sort_next(&opened, &request, &mut unsorted).await.unwrap();
        assert!(part.is_some());
    }
    assert_eq!(
        run(&archive, &log_only(10, END)).await.0,
        pairs([(b"a", "a")])
    );
    assert_eq!(remove_useless(&archive.storage).await.unwrap(), 1);
    assert_eq!((parts(&archive).await, sort(&opened).await), (1, None));
    assert_eq!(read_by_restore(&archive).await.len(), 1);
}

#[tokio::test]
async fn parts_of_flushes_that_were_truncated_go_too() {
    let mut archive = Synthetic::until(10, END).await;
    archive.flush(&[short(b"a", 20, 30, "a")]).await;
    archive.flush(&[short(b"b", 40, 50, "b")]).await;
    assert_eq!(sort_all(&archive, 1).await.len(), 2);
    let metas = meta_paths(&archive.storage).await.unwrap();
    archive.storage.delete(&metas[0]).await.unwrap();
    assert_eq!(remove_useless(&archive.storage).await.unwrap(), 1);
    assert_eq!(
        run(&archive, &log_only(10, END)).await.0,
        pairs([(b"b", "b")])
    );
}

#[tokio::test]
async fn an_encrypted_log_is_not_copied_in_plain_text() {
    let mut archive = Synthetic::until(10, END).await;
    let encrypt = |metadata: &mut pitr_proto::backup::Metadata| {
        for slice in &mut metadata.file_groups[0].data_files_info {
            slice.file_encryption_info = Some(FileEncryptionInfo::default());
        }
    };
    archive
        .flush_with(&[short(b"a", 20, 30, "a")], encrypt)
        .await;
    let refused = sort_with(&archive.open().await, &request(1)).await;
    assert!(
        matches!(&refused, Err(SortError::Storage(error)) if error.to_string().contains("no key was specified")),
        "{refused:?}"
    );
    assert_eq!(parts(&archive).await, 0);
}
