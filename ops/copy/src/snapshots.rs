//! Copies the finished snapshots of an archive, newest first: that one lets the copy restore the present.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use pitr_archive::Damage;
use pitr_archive::lineage::evidence::Depth;
use pitr_archive::snapshots::{Snapshot, SnapshotState};
use pitr_catalog::catalog::describe_snapshot;
use pitr_catalog::snapshot_folders::{folder_of, is_referring, list_path};
use pitr_catalog::states::{record_updates, store};
use pitr_catalog::{Timeline, base};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, SnapshotEntry};
use pitr_format::object_name::SNAPSHOT_HEAD;

use crate::checkpoint::missed;
use crate::destination::{self, Pair, update_catalog};
use crate::mirror::{self, Mirror};
use crate::transfer::{Transfer, TransferError, tolerate, unless_refused};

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

/// Copies again what the snapshots and the long-term states of the copy have lost. Returns what stays lost of the states. That of the
/// others shows when the copy is examined.
pub(crate) async fn recover(transfer: &Transfer, pair: &Pair) -> Result<Vec<Damage>, Failure> {
    let timeline = Timeline::of(pair.copy.clone()).await?;
    let mut mirror = Mirror::new(transfer).await?;
    let offered = mirror::sizes(&transfer.from).await?;
    let differing = offered
        .iter()
        .filter(|(path, size)| mirror.sizes.get(*path) < Some(size));
    let incomplete: BTreeSet<_> = differing
        .filter_map(|(path, _)| Some(folder_of(path)?.1))
        .collect();
    let mut snapshots = timeline.inventory(None).await?.snapshots;
    snapshots.retain(|it| {
        is_copied(pair.copy.catalog(), &it.folder)
            && (it.state != SnapshotState::Usable || incomplete.contains(&it.folder))
    });
    // A damaged index must not stop the log, and is reported with the states.
    let index = store::read(&transfer.to).await.unwrap_or_default();
    snapshots.extend(index.states.iter().map(Snapshot::of_state));
    for snapshot in &snapshots {
        let is_in_doubt = snapshot.damage().is_some();
        mirror.reads_files = is_in_doubt && offered.contains_key(&list_path(&snapshot.folder));
        if unless_refused(mirror.heal(snapshot).await)?.is_none() {
            let what = "the storage refuses to replace a damaged object";
            mirror.lost.insert(Damage::new(&snapshot.folder, what));
        }
    }
    mirror.record(&timeline).await?;
    record_updates::update_all(&pair.copy, &index).await;
    let states = store::read(&transfer.to).await.unwrap_or_default().states;
    let damage = states.into_iter().filter_map(|state| state.damage);
    let lost: BTreeSet<_> = damage.map(|it| Damage::new(it.object, it.what)).collect();
    Ok(lost.into_iter().collect())
}

fn is_copied(catalog: &Catalog, folder: &str) -> bool {
    let state = catalog.copy.as_ref();
    state.is_some_and(|state| state.snapshots.contains(folder))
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
    let entry = pair.source.catalog().snapshot(folder);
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
    let announce = async {
        update_catalog(transfer, |catalog| {
            if catalog.snapshot(folder).is_none() {
                record(catalog, &announced);
            }
        })
        .await
    };
    let snapshot = Snapshot::of_catalog(&pair.source, at, folder);
    let mut mirror = Mirror::new(transfer).await?;
    mirror.complete(&snapshot, announce).await?;
    let described = describe_snapshot(&transfer.to, folder)
        .await?
        .ok_or_else(|| Damage::new(list_path(folder), "the copy cannot read it back"))?;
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
