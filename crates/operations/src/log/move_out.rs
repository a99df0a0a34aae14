//! Takes what another cluster wrote out of an archive, so that the log goes on as if it had never been there: also for
//! stock tools, which know no claims. Nothing is deleted: the metas lie in [`MOVED_OUT_DIR`] afterwards, and the log
//! objects that they refer to stay where they are.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::open::meta_paths;
use pitr_archive::{ArchiveError, catalog, meta_index};
use pitr_env::SystemClock;
use pitr_format::catalog::Catalog;
use pitr_format::chain::ChainNote;
use pitr_format::claim::Term;
use pitr_format::object_name::{self, META_DIR, MOVED_OUT_DIR, MetaName, SNAPSHOT_HEAD};
use pitr_format::{Ts, checkpoint_ts};
use pitr_storage::{SharedStorage, StorageError};

use crate::timeline::snapshot_folders::{self, folder_of, list_path};

/// Metas that are read at a time.
const AT_A_TIME: usize = 16;

/// Moves the metas of these claims, which began where the archive had reached their first `from`, and sets the
/// checkpoints to what the own cluster had proved. How many were moved. Can be repeated after any failure.
pub async fn move_out(
    archive: &SharedStorage,
    claims: &[Term],
    proved: Ts,
) -> Result<usize, StorageError> {
    // First, so that nobody restores to a time of which a part is gone.
    lower_checkpoints(archive, proved).await?;
    let begin = claims.iter().map(|term| term.from).min();
    let names: BTreeSet<_> = claims.iter().map(|term| term.name).collect();
    let forget = |catalog: &mut Catalog| catalog.snapshots.retain(|entry| Some(entry.at) < begin);
    match catalog::update(archive.as_ref(), &SystemClock::new(), forget).await {
        Err(ArchiveError::Storage(error)) => return Err(error),
        // A catalog that cannot be read is made again of the lists that are left.
        _ => move_snapshots(archive, begin.unwrap_or(Ts::ZERO)).await?,
    }
    // A flush is later than everything that was durable before it.
    let is_later =
        |path: &String| MetaName::parse(path).map_or(true, |name| Some(name.flush_ts) >= begin);
    // Readers would find their copies there.
    meta_index::forget(archive, begin.unwrap_or(Ts::ZERO)).await?;
    let paths = meta_paths(archive).await?.into_iter().filter(is_later);
    let moved = futures::stream::iter(paths)
        .map(|path| move_if(archive, path, &names))
        .buffer_unordered(AT_A_TIME)
        .try_fold(0, |moved, is_moved| async move {
            Ok(moved + usize::from(is_moved))
        });
    moved.await
}

/// Nobody can tell whose the snapshots are that were begun since, so none of them counts any more.
async fn move_snapshots(archive: &SharedStorage, since: Ts) -> Result<(), StorageError> {
    for object in snapshot_folders::objects(archive).await? {
        let path = object.object.path;
        let is_later = folder_of(&path).filter(|(ts, folder)| {
            let is_mark = path == list_path(folder) || path == format!("{folder}{SNAPSHOT_HEAD}");
            *ts >= since && is_mark
        });
        if is_later.is_none() {
            continue;
        }
        let bytes = archive.get(&path).await?;
        archive
            .put(&format!("{MOVED_OUT_DIR}{path}"), bytes.into())
            .await?;
        archive.delete(&path).await?;
    }
    Ok(())
}

async fn move_if(
    archive: &SharedStorage,
    path: String,
    claims: &BTreeSet<u64>,
) -> Result<bool, StorageError> {
    let bytes = archive.get(&path).await?;
    // What is damaged names no claim, and readers say so.
    let note = ChainNote::find(&bytes).ok().flatten();
    if !note.is_some_and(|note| claims.contains(&note.claim)) {
        return Ok(false);
    }
    let name = path.strip_prefix(META_DIR).unwrap_or(&path);
    archive
        .put(&format!("{MOVED_OUT_DIR}{name}"), bytes.into())
        .await?;
    archive.delete(&path).await?;
    Ok(true)
}

async fn lower_checkpoints(archive: &SharedStorage, proved: Ts) -> Result<(), StorageError> {
    for object in archive.list(object_name::CHECKPOINT_DIR).await? {
        let bytes = archive.get(&object.path).await?;
        if checkpoint_ts::decode(&bytes).is_ok_and(|ts| ts > proved) {
            archive
                .put(
                    &object.path,
                    Bytes::copy_from_slice(&checkpoint_ts::encode(proved)).into(),
                )
                .await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pitr_format::chain::{ChainLink, EarlierMetas};
    use pitr_format::meta::{build_metadata, encode_metadata};
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
    use pitr_storage::{StorageErrorKind, open_url};

    use super::*;

    /// An archive with a meta of each claim, and the checkpoints of two stores.
    async fn archive() -> SharedStorage {
        let archive = open_url("memory://").unwrap();
        for claim in 1..=4 {
            let flush_ts = Ts::new(claim * 100);
            let metadata = build_metadata(3, flush_ts, Vec::new());
            let note = ChainNote {
                earlier: vec![EarlierMetas::one(flush_ts, Ts::ZERO)],
                claim,
                ..ChainNote::default()
            };
            let link = ChainLink {
                writer: claim,
                number: 1,
            };
            let path = link.add_to(&MetaName::of_flush(flush_ts, &metadata).write());
            let bytes = note.append_to(&encode_metadata(&metadata), "");
            archive.put(&path, bytes.into()).await.unwrap();
        }
        for (store, ts) in [(1, 150), (2, 420)] {
            let path = object_name::checkpoint_path(store);
            let bytes = Bytes::copy_from_slice(&checkpoint_ts::encode(Ts::new(ts)));
            archive.put(&path, bytes.into()).await.unwrap();
        }
        archive
    }

    fn term(name: u64, from: u64) -> Term {
        Term {
            name,
            from: Ts::new(from),
        }
    }

    async fn claims(archive: &SharedStorage, folder: &str) -> Vec<u64> {
        let mut found = Vec::new();
        for object in archive.list(folder).await.unwrap() {
            let bytes = archive.get(&object.path).await.unwrap();
            found.push(ChainNote::find(&bytes).unwrap().unwrap().claim);
        }
        found
    }

    #[tokio::test]
    async fn the_metas_of_others_are_elsewhere_afterwards_and_no_checkpoint_counts_on_them() {
        let archive = archive().await;
        let others = [term(3, 260), term(4, 380)];
        let first = move_out(&archive, &others, Ts::new(260)).await;
        assert_eq!(first.unwrap(), 2);
        assert_eq!(move_out(&archive, &others, Ts::new(260)).await.unwrap(), 0);
        assert_eq!(claims(&archive, META_DIR).await, [1, 2]);
        assert_eq!(claims(&archive, MOVED_OUT_DIR).await, [3, 4]);
        for (store, ts) in [(1, 150), (2, 260)] {
            let bytes = archive.get(&object_name::checkpoint_path(store)).await;
            assert_eq!(checkpoint_ts::decode(&bytes.unwrap()), Ok(Ts::new(ts)));
        }
    }

    #[tokio::test]
    async fn snapshots_that_were_begun_since_count_no_more() {
        let archive = archive().await;
        for path in [
            "bases/200/backupmeta",
            "bases/300/backupmeta",
            "bases/300/1/2_write.sst",
            "tikv-pitr/bases/200/files",
            "tikv-pitr/bases/300/files",
        ] {
            archive.put(path, "x".into()).await.unwrap();
        }
        let others = [term(3, 260)];
        move_out(&archive, &others, Ts::new(260)).await.unwrap();
        let left = snapshot_folders::objects(&archive).await.unwrap();
        let left: Vec<_> = left.iter().map(|listed| &listed.object.path[..]).collect();
        let expected = [
            "bases/200/backupmeta",
            "bases/300/1/2_write.sst",
            "tikv-pitr/bases/200/files",
        ];
        assert_eq!(left, expected);
    }

    #[tokio::test]
    async fn where_nothing_may_be_deleted_nothing_is_lost_and_it_fails() {
        let inner = archive().await;
        let denied = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
        let plan = FaultPlan::none().with(Rule::always(Call::Delete, denied));
        let archive: SharedStorage = FaultyStorage::new(inner.clone(), plan);
        let refused = move_out(&archive, &[term(4, 380)], Ts::new(260)).await;
        assert_eq!(
            refused.unwrap_err().kind,
            StorageErrorKind::PermissionDenied
        );
        assert_eq!(claims(&inner, META_DIR).await, [1, 2, 3, 4]);
    }
}
