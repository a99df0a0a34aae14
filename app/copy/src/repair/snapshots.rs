//! Repairs the snapshots that an archive should have: their files first, and their lists last.

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt};
use pitr_archive::stored::StoredObject;
use pitr_archive::{Archive, Damage};
use pitr_failure::Failure;
use pitr_format::catalog::digest;
use pitr_format::object_name::SNAPSHOT_HEAD;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_timeline::base;
use pitr_timeline::snapshot_folders::{self, list_path};
use pitr_timeline::snapshot_head::Head;

use super::Repair;
use crate::transfer::tolerate;

pub(super) async fn repair(repair: &Repair, archive: &Archive) -> Result<(), Failure> {
    let (transfer, mut checked) = (&repair.transfer, HashSet::new());
    let listed = snapshot_folders::objects(archive.storage()).await?;
    for (_, folder) in base::expected(archive, &listed)
        .into_iter()
        .filter(|(at, _)| *at >= archive.info.log_min())
    {
        let path = list_path(&folder);
        let expected = archive
            .catalog()
            .snapshot(&folder)
            .and_then(|entry| entry.list_digest.as_ref());
        let decode = |bytes: &[u8]| -> Result<SnapshotMeta, Damage> {
            if expected.is_some_and(|expected| *expected != digest(bytes)) {
                return Err(Damage::new(&path, "its SHA-256 does not match the catalog"));
            }
            snapshot_folders::decode(&folder, bytes).map_err(|error| Damage::new(&path, error))
        };
        let own =
            tolerate(transfer.get(&transfer.to, &path).await)?.and_then(|bytes| decode(&bytes));
        let (meta, damage) = match own {
            Ok(meta) => (Some(meta), None),
            Err(damage) => (
                tolerate(transfer.get(&transfer.from, &path).await)?
                    .and_then(|bytes| decode(&bytes))
                    .ok(),
                Some(damage),
            ),
        };
        let files = meta
            .iter()
            .flat_map(|meta| &meta.files)
            .map(|file| StoredObject::of_snapshot_file(&folder, file));
        let files: Vec<_> = files
            .filter(|file| checked.insert(file.path.clone()))
            .collect();
        futures::stream::iter(files)
            .map(|file| async move {
                if let Err(damage) = repair.object(&file).await? {
                    repair.note_unrepaired(damage);
                }
                Ok::<_, Failure>(())
            })
            .buffer_unordered(transfer.options.concurrency)
            .try_collect::<()>()
            .await?;
        repair_head(repair, &folder, meta.as_ref()).await?;
        if let Some(damage) = damage {
            repair
                .replace(damage, |bytes| decode(bytes).is_ok())
                .await?;
        }
    }
    Ok(())
}

/// The head has no checksum, so it is compared with the list, which has one in the catalog.
async fn repair_head(
    repair: &Repair,
    folder: &str,
    list: Option<&SnapshotMeta>,
) -> Result<(), Failure> {
    let (transfer, path) = (&repair.transfer, format!("{folder}{SNAPSHOT_HEAD}"));
    let is_intact = |bytes: &[u8]| {
        serde_json::from_slice::<Head>(bytes).is_ok_and(|head| {
            list.is_none_or(|list| (head.cluster_id, head.ts) == (list.cluster_id, list.ts.get()))
        })
    };
    let damage = match tolerate(transfer.get(&transfer.to, &path).await)? {
        Ok(bytes) if is_intact(&bytes) => return Ok(()),
        Ok(_) => Damage::new(&path, "it is not the description of this snapshot"),
        // Snapshots of other tools have none.
        Err(_) if transfer.from.head(&path).await?.is_none() => return Ok(()),
        Err(damage) => damage,
    };
    repair.replace(damage, is_intact).await
}
