//! Copies the finished snapshots of an archive, newest first: that one lets the copy restore the present.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use futures::{StreamExt, TryStreamExt};
use pitr_archive::Damage;
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::stored::StoredObject;
use pitr_failure::{Exit, Failure};
use pitr_format::Ts;
use pitr_format::catalog::{self, Catalog, SnapshotEntry};
use pitr_format::object_name::{BACKUP_LOCK, FILE_DIGESTS, SNAPSHOT_HEAD};
use pitr_timeline::catalog::describe_snapshot;
use pitr_timeline::snapshot_folders::{self, is_referring, list_path};
use pitr_timeline::snapshot_head::{self, Head};
use pitr_timeline::{base, references, summary};

use crate::checkpoint::missed;
use crate::destination::{self, Pair, update_catalog};
use crate::transfer::{Transfer, TransferError, Write, tolerate, unless_refused};

/// Copies those that the copy lacks. Returns the damage that has kept some from being copied.
pub(crate) async fn copy_all(transfer: &Transfer) -> Result<Vec<Damage>, Failure> {
    // Listed first: the catalog records when a snapshot was read before its list appears.
    let mut finished = base::list(&transfer.from).await?;
    let pair = destination::prepare(transfer, false, Depth::Recent).await?;
    let (source, copy) = (pair.source.catalog(), pair.copy.catalog());
    // A listing may lag, and a lost list has to be reported.
    finished.extend(
        source
            .snapshots
            .iter()
            .filter(|entry| entry.list_digest.is_some())
            .map(|entry| (entry.at, entry.folder.clone())),
    );
    // Of two snapshots of one time, the one that readers prefer comes first.
    finished.sort_by_key(|(at, folder)| (Reverse(*at), is_referring(folder)));
    finished.dedup();
    let times = pair.copy.info.log_min()..=pair.copy.closed_at().unwrap_or(Ts::MAX);
    let mut damage = Vec::new();
    for (at, folder) in &finished {
        // An interrupted truncation leaves snapshots without the records of what changed while they were read.
        if *at < source.truncated_to
            || !times.contains(at)
            || is_copied(copy, folder)
            || copy.is_foreign(folder)
        {
            continue;
        }
        if let Err(found) = tolerate(copy_one(transfer, &pair, *at, folder).await)?
            && !is_deleted(transfer, folder).await?
        {
            damage.push(found);
        }
    }
    adopt_truncation_point(transfer, source, copy).await?;
    let is_forgotten = |folder: &String| {
        copy.snapshot(folder).is_none() && finished.iter().all(|(_, listed)| listed != folder)
    };
    let forgotten: Vec<_> = copy
        .copy
        .iter()
        .flat_map(|state| &state.snapshots)
        .filter(|folder| is_forgotten(folder))
        .collect();
    if !forgotten.is_empty() {
        update_catalog(transfer, |catalog| {
            if let Some(state) = &mut catalog.copy {
                state
                    .snapshots
                    .retain(|folder| !forgotten.contains(&folder));
            }
        })
        .await?;
    }
    Ok(damage)
}

/// A truncation can overtake the pass that copies the snapshot on which it relies, and delete the predecessors of that snapshot. The
/// copy then treats it as [`copy_one`] would have done a little later.
async fn adopt_truncation_point(
    transfer: &Transfer,
    source: &Catalog,
    copy: &Catalog,
) -> Result<(), Failure> {
    let at = source.truncated_to;
    let ends = missed(copy).into_iter().map(|(_, to)| to);
    let Some(missed_until) = ends.filter(|to| *to <= at).max() else {
        return Ok(());
    };
    let is_origin = |entry: &SnapshotEntry| {
        (missed_until..=at).contains(&entry.at) && !entry.read_until.is_zero()
    };
    let is_relied_on = |entry: &SnapshotEntry| {
        let of_source = source
            .snapshot(&entry.folder)
            .and_then(|other| other.list_digest.as_ref());
        entry.at == at && of_source.is_some() && of_source == entry.list_digest.as_ref()
    };
    if copy.snapshots.iter().any(is_origin) || !copy.snapshots.iter().any(is_relied_on) {
        return Ok(());
    }
    update_catalog(transfer, |catalog| {
        for entry in catalog
            .snapshots
            .iter_mut()
            .filter(|entry| is_relied_on(entry))
        {
            entry.read_until = entry.read_until.max(at);
        }
    })
    .await
}

/// Copies again what is missing or truncated in the snapshots that were copied. What stays damaged shows when the copy is examined.
pub(crate) async fn recover(transfer: &Transfer, pair: &Pair) -> Result<(), Failure> {
    let catalog = pair.copy.catalog();
    let sizes = sizes_in_copy(transfer).await?;
    let listed = snapshot_folders::objects(&transfer.from).await?;
    let incomplete: BTreeSet<_> = listed
        .iter()
        .filter(|listed| sizes.get(&listed.object.path) < Some(&listed.object.size))
        .filter_map(|listed| Some(snapshot_folders::folder_of(&listed.object.path)?.1))
        .collect();
    for entry in &catalog.snapshots {
        let is_incomplete = entry
            .uses
            .iter()
            .chain([&entry.folder])
            .any(|folder| incomplete.contains(folder));
        // The source may have created another snapshot of the same time since.
        let is_same = pair
            .source
            .catalog()
            .snapshot(&entry.folder)
            .is_none_or(|other| other.list_digest == entry.list_digest);
        if is_copied(catalog, &entry.folder)
            && is_incomplete
            && is_same
            && entry.at >= pair.copy.info.log_min()
        {
            unless_refused(tolerate(
                copy_one(transfer, pair, entry.at, &entry.folder).await,
            ))?;
        }
    }
    Ok(())
}

fn is_copied(catalog: &Catalog, folder: &str) -> bool {
    let state = catalog.copy.as_ref();
    state.is_some_and(|state| state.snapshots.contains(folder))
}

async fn sizes_in_copy(transfer: &Transfer) -> Result<HashMap<String, u64>, Failure> {
    let listed = snapshot_folders::objects(&transfer.to).await?.into_iter();
    Ok(listed
        .map(|listed| (listed.object.path, listed.object.size))
        .collect())
}

/// Whether the retention of the source has deleted a snapshot, which begins with its head and its list.
async fn is_deleted(transfer: &Transfer, folder: &str) -> Result<bool, Failure> {
    for path in [format!("{folder}{SNAPSHOT_HEAD}"), list_path(folder)] {
        if transfer.from.head(&path).await?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn copy_one(
    transfer: &Transfer,
    pair: &Pair,
    at: Ts,
    folder: &str,
) -> Result<(), TransferError> {
    let (path, entry) = (list_path(folder), pair.source.catalog().snapshot(folder));
    let list = transfer.get(&transfer.from, &path).await?;
    if entry
        .and_then(|entry| entry.list_digest.as_ref())
        .is_some_and(|digest| *digest != catalog::digest(&list))
    {
        return Err(Damage::new(path, "its SHA-256 does not match the catalog").into());
    }
    let meta =
        snapshot_folders::decode(folder, &list).map_err(|error| Damage::new(&path, error))?;
    let sizes = &sizes_in_copy(transfer).await?;
    let files = meta
        .files
        .into_iter()
        .map(|file| StoredObject::of_snapshot_file(folder, &file));
    let missing = files.filter(|file| sizes.get(&file.path) != Some(&file.size));
    futures::stream::iter(missing)
        .map(|file| async move {
            let is_truncated = sizes.get(&file.path).is_some_and(|size| *size < file.size);
            let write = if is_truncated {
                Write::Replace
            } else {
                Write::New
            };
            transfer.object(&file, write).await
        })
        .buffer_unordered(transfer.options.concurrency)
        .try_collect::<()>()
        .await?;
    copy_head(transfer, pair.source.catalog(), folder).await?;
    for name in [FILE_DIGESTS, BACKUP_LOCK] {
        transfer.optional(&format!("{folder}{name}")).await?;
    }
    copy_summary(transfer, folder, sizes).await?;
    if is_referring(folder) {
        transfer.optional(&references::path_of_guard(at)).await?;
    }
    let mut read_until = entry
        .or(pair.copy.catalog().snapshot(folder))
        .map_or(Ts::ZERO, |entry| entry.read_until);
    if at == pair.source.catalog().truncated_to {
        // A truncation has relied on it, so it is as good as a snapshot of the cluster.
        read_until = read_until.max(at);
    }
    let record = |catalog: &mut Catalog, entry: &SnapshotEntry| {
        if at >= catalog.truncated_to {
            catalog.put_snapshot(SnapshotEntry {
                read_until,
                ..entry.clone()
            });
        }
    };
    let announced = SnapshotEntry {
        at,
        folder: folder.to_owned(),
        ..SnapshotEntry::default()
    };
    update_catalog(transfer, |catalog| {
        if catalog.snapshot(folder).is_none() {
            record(catalog, &announced);
        }
    })
    .await?;
    transfer.complete(&path, list).await?;
    let described = describe_snapshot(&transfer.to, folder)
        .await?
        .ok_or_else(|| Damage::new(&path, "the copy cannot read it back"))?;
    Ok(update_catalog(transfer, |catalog| {
        record(catalog, &described);
        if let Some(head) = pair.source.catalog().snapshot_head(folder) {
            catalog.put_snapshot_head(folder, head);
        }
        if let Some(state) = &mut catalog.copy {
            state.snapshots.insert(folder.to_owned());
        }
    })
    .await?)
}

/// A summary is written after its snapshot and then grows, so it often arrives only with [`recover`].
async fn copy_summary(
    transfer: &Transfer,
    folder: &str,
    sizes: &HashMap<String, u64>,
) -> Result<(), Failure> {
    let path = summary::path(folder);
    let Ok(bytes) = tolerate(transfer.get(&transfer.from, &path).await)? else {
        return Ok(());
    };
    let write = match sizes.get(&path) {
        None => Write::New,
        Some(size) if *size < bytes.len() as u64 => Write::Replace,
        Some(_) => Write::Never,
    };
    match transfer.put(&path, bytes.into(), write).await {
        // Under a retention policy, the shorter one stays. It is valid, and a restore reads the files that it lacks.
        Err(failure) if write == Write::Replace && failure.exit() != Exit::TryAgain => Ok(()),
        result => unless_refused(result).map(drop),
    }
}

/// Without its head, a snapshot of some keys would be taken for one of all keys.
async fn copy_head(
    transfer: &Transfer,
    source: &Catalog,
    folder: &str,
) -> Result<(), TransferError> {
    let path = format!("{folder}{SNAPSHOT_HEAD}");
    let stored = tolerate(transfer.get(&transfer.from, &path).await)?;
    let replacement = snapshot_head::replacement(source, folder, stored.as_deref().ok());
    let bytes = match replacement.map_or(stored, Ok) {
        Ok(bytes) => bytes,
        // Those of other tools have none.
        Err(_)
            if transfer
                .from
                .head(&list_path(folder))
                .await
                .map_err(Failure::from)?
                .is_some() =>
        {
            return Ok(());
        }
        Err(damage) => return Err(damage.into()),
    };
    serde_json::from_slice::<Head>(&bytes).map_err(|error| Damage::new(&path, error))?;
    Ok(transfer.complete(&path, bytes).await?)
}
