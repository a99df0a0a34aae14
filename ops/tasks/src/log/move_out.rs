//! Takes what another cluster wrote out of an archive, so that the log goes on as if it had never been there: also for
//! stock tools, which know no claims. Nothing is deleted: the metas lie in [`MOVED_OUT_DIR`] afterwards, and the log
//! objects that they refer to stay where they are.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::open::{StandingClaim, meta_paths};
use pitr_archive::truncation::delete;
use pitr_archive::{ArchiveError, catalog, meta_index};
use pitr_authority::AuthorityError;
use pitr_authority::claim::object;
use pitr_buckets::storage::if_exists;
use pitr_catalog::snapshot_folders::{self, folder_of, list_path};
use pitr_env::SystemClock;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::Catalog;
use pitr_format::chain::{ChainLink, ChainNote};
use pitr_format::claim::Term;
use pitr_format::object_name::{self, META_DIR, MOVED_OUT_DIR, MetaName, SNAPSHOT_HEAD};
use pitr_format::{Class, Ts, checkpoint_ts};
use pitr_notation::time;
use pitr_storage::{ObjectVersion, SharedStorage, StorageError};

use super::new_log_advice;

/// Metas that are read at a time.
const AT_A_TIME: usize = 16;

/// Takes out what the claims `others` wrote, and returns the number of their metas. `proved`: the end of the own cluster's log. If that
/// is not possible, it closes the archive where they began, because both histories are the same until then. Can be repeated.
pub async fn move_out_or_close(
    archive: &SharedStorage,
    standing: &StandingClaim,
    others: &[Term],
    proved: Ts,
) -> Result<usize, Failure> {
    let begin = others.first().map_or(Ts::ZERO, |term| term.from);
    let log_min = pitr_catalog::archive::info(archive.as_ref())
        .await?
        .truncate_safepoint;
    if log_min > proved {
        let what = "another cluster has truncated the archive past the end of this cluster's log";
        return Err(Failure::new(Code::HistoryGone, what)
            .at(format!(
                "{}, which begins at {}",
                archive.uri(),
                time::line(log_min)
            ))
            .effect(
                "nothing was changed; the archive contains only the history of the other cluster",
            )
            .action(new_log_advice()));
    }
    let later = metas_since(archive, begin).await?;
    let is_anonymous =
        |path: &&String| MetaName::parse(path).is_ok() && ChainLink::of(path).is_none();
    let stored = catalog::read(archive.as_ref(), &SystemClock::new()).await?;
    let obstacle = match later.iter().find(is_anonymous) {
        // TiKV's own log backup knows no claims.
        Some(path) => format!("{path} does not identify the cluster that wrote it"),
        // Such a meta may come back, from a copy of the archive or in the next listing.
        None if stored.catalog.seals.has_changes_after(begin) => {
            "TiKV wrote metas for it that are missing now".to_owned()
        }
        None => match move_out(archive, others, proved).await {
            Ok(metas) => return Ok(metas),
            // Nothing may be deleted here.
            Err(ArchiveError::Storage(error))
                if error.action == "delete" && error.class() != Class::Retry =>
            {
                error.to_string()
            }
            Err(error) => return Err(error.into()),
        },
    };
    object::close(archive, standing, begin).await?;
    let (uri, reached) = (archive.uri(), begin);
    let effect = format!("cannot move out the objects that another cluster wrote: {obstacle}");
    Err(Failure::from(AuthorityError::Closed { uri, reached }).effect(effect))
}

/// The metas that may have been written after the archive had reached `begin`: a flush is later than all that was durable before it.
async fn metas_since(archive: &SharedStorage, begin: Ts) -> Result<Vec<String>, StorageError> {
    let mut paths = meta_paths(archive).await?;
    paths.retain(|path| {
        MetaName::parse(path).map_or(true, |name| name.date().is_none_or(|date| date >= begin))
    });
    Ok(paths)
}

/// Moves the metas of these claims, which began where the archive had reached their first `from`, and lowers the checkpoints to `proved`.
async fn move_out(
    archive: &SharedStorage,
    claims: &[Term],
    proved: Ts,
) -> Result<usize, ArchiveError> {
    // First, so that nobody restores to a time of which a part is gone.
    lower_checkpoints(archive, proved).await?;
    let begin = claims.first().map_or(Ts::ZERO, |term| term.from);
    let names: BTreeSet<_> = claims.iter().map(|term| term.name).collect();
    let listed = snapshot_folders::objects(archive).await?;
    let folders = listed.iter().filter_map(|it| folder_of(&it.object.path));
    let record = |catalog: &mut Catalog| {
        let recorded = catalog
            .snapshots
            .iter()
            .map(|it| (it.at, it.folder.clone()));
        let later = folders
            .clone()
            .chain(recorded)
            .filter(|(at, _)| *at > begin);
        catalog
            .moved_out
            .snapshots
            .extend(later.map(|(_, folder)| folder));
        catalog.moved_out.claims.extend(&names);
        catalog.seals.cut(begin);
        catalog.snapshots.retain(|entry| entry.at <= begin);
    };
    catalog::update(archive.as_ref(), &SystemClock::new(), record).await?;
    move_snapshots(archive, &listed, begin).await?;
    // Readers would find their copies there.
    meta_index::forget(archive, begin).await?;
    let moved = futures::stream::iter(metas_since(archive, begin).await?)
        .map(|path| move_if(archive, path, &names))
        .buffer_unordered(AT_A_TIME)
        .try_fold(0, |moved, is_moved| async move {
            Ok(moved + usize::from(is_moved))
        });
    Ok(moved.await?)
}

/// Nobody can tell whose the snapshots are that were begun since, so none of them counts any more.
async fn move_snapshots(
    archive: &SharedStorage,
    listed: &[ObjectVersion],
    since: Ts,
) -> Result<(), StorageError> {
    for object in listed {
        let path = object.object.path.clone();
        let is_later = folder_of(&path).filter(|(ts, folder)| {
            let is_mark = path == list_path(folder) || path == format!("{folder}{SNAPSHOT_HEAD}");
            *ts > since && is_mark
        });
        if is_later.is_none() {
            continue;
        }
        if let Some(bytes) = if_exists(archive.get(&path).await)? {
            move_object(archive, &path, bytes).await?;
        }
    }
    Ok(())
}

async fn move_if(
    archive: &SharedStorage,
    path: String,
    claims: &BTreeSet<u64>,
) -> Result<bool, StorageError> {
    let Some(bytes) = if_exists(archive.get(&path).await)? else {
        return Ok(false);
    };
    // What is damaged names no claim, and readers say so.
    let note = ChainNote::find(&bytes).ok().flatten();
    if !note.is_some_and(|note| claims.contains(&note.claim)) {
        return Ok(false);
    }
    move_object(archive, &path, bytes).await?;
    Ok(true)
}

/// The same command may be moving it at the same time.
async fn move_object(
    archive: &SharedStorage,
    path: &str,
    bytes: Bytes,
) -> Result<(), StorageError> {
    let name = path.strip_prefix(META_DIR).unwrap_or(path);
    archive
        .put(&format!("{MOVED_OUT_DIR}{name}"), bytes.into())
        .await?;
    delete(archive, path).await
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
    use pitr_format::chain::EarlierMetas;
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
        assert!(matches!(refused, Err(ArchiveError::Storage(error)) if error.action == "delete"));
        assert_eq!(claims(&inner, META_DIR).await, [1, 2, 3, 4]);
    }
}
