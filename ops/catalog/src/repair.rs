//! Writes the small objects of an archive again from its [catalog](super::catalog), after they were lost or damaged.

use jiff::Timestamp;
use pitr_archive::catalog::LOST_CATALOG_PIN;
use pitr_archive::coverage::{self, Coverage, ProofScope};
use pitr_archive::encryption::stored_key_rings;
use pitr_archive::open::truncated_to;
use pitr_archive::snapshots::head as snapshot_head;
use pitr_archive::{Archive, Damage};
use pitr_failure::Failure;
use pitr_format::catalog::CATALOG_DIR;
use pitr_format::object_name::{SNAPSHOT_HEAD, START_PROBE, TRUNCATE_SAFEPOINT};
use pitr_format::{Ts, start_probe, truncate_safepoint, ts};
use pitr_notation::time;

use super::catalog::{reconcile, record_if_writable};
use super::snapshot_folders::list_path;
use super::truncation_point::has_objects_before;
use super::{base, holds, running};
use crate::snapshot_folders::read_optional;

/// Finds the objects that the catalog stands in for, and writes them again where that is possible.
/// Returns a warning for each.
pub async fn repair(archive: &Archive) -> Result<Vec<String>, Failure> {
    let storage = archive.storage();
    let stored =
        pitr_archive::catalog::read(storage.as_ref(), archive.env().clock.as_ref()).await?;
    let mut warnings = rewrite_objects(archive).await?;
    let reconciled = reconcile(archive).await;
    if let Some(Damage { object, what, .. }) = stored.bad_copy {
        let outcome = outcome(reconciled.is_ok());
        warnings.push(format!(
            "{object}: {what}. The other copy of the catalog is intact; {outcome}"
        ));
    }
    if stored
        .catalog
        .holds
        .iter()
        .any(|pin| pin.name == LOST_CATALOG_PIN)
    {
        warnings.push(holds::lost_catalog_notice());
    }
    Ok(warnings)
}

/// The part of [`repair`] that does not change the catalog.
pub async fn rewrite_objects(archive: &Archive) -> Result<Vec<String>, Failure> {
    let storage = archive.storage();
    let catalog = archive.catalog();
    let mut wrong = Vec::new();
    if let Some(probe) = catalog
        .start
        .as_ref()
        .and_then(|start| start.probe.as_ref())
    {
        let found = read_optional(storage, START_PROBE).await?;
        if found.is_none_or(|bytes| start_probe::decode(&bytes).as_ref() != Ok(probe)) {
            wrong.extend(start_probe::encode(probe).map(|bytes| (START_PROBE.to_owned(), bytes)));
        }
    }
    if let Some(ring) = &catalog.key_ring
        && read_optional(storage, &ring.path()).await? != Some(ring.encode())
    {
        // A rotation may have replaced it since the archive was opened.
        let (rings, _) = stored_key_rings(storage.as_ref(), archive.env().clock.as_ref()).await?;
        if rings
            .iter()
            .all(|other| other.generation <= ring.generation)
        {
            wrong.push((ring.path(), ring.encode()));
        }
    }
    let mut warnings = Vec::new();
    let safepoint = truncated_to(storage.as_ref(), archive.env().clock.as_ref()).await?;
    let begin = archive.info.truncate_safepoint;
    if safepoint != catalog.truncated_to
        && has_objects_before(archive, &base::list(storage).await?, begin).await?
    {
        let advice = if safepoint < begin {
            format!("If they were restored from a copy, delete `{CATALOG_DIR}` to use them")
        } else {
            format!(
                "Unless another tool is truncating the log, {TRUNCATE_SAFEPOINT} is damaged: delete it to use them"
            )
        };
        warnings.push(format!(
            "the archive has objects from before its start at {}. {advice}",
            time::line(begin)
        ));
    } else if safepoint < catalog.truncated_to {
        let text = truncate_safepoint::encode(catalog.truncated_to);
        wrong.push((TRUNCATE_SAFEPOINT.to_owned(), text.into()));
    }

    let mut written = Vec::new();
    for (path, bytes) in wrong {
        let is_written = storage.put(&path, bytes.into()).await.is_ok();
        written.push((path, is_written));
    }
    if catalog.copy.is_none() {
        written.extend(rewrite_heads(archive).await?);
    }
    running::expire_damaged(storage, Timestamp::now()).await?;

    for (path, is_written) in written {
        let outcome = outcome(is_written);
        warnings.push(format!(
            "{path} was missing or damaged. The catalog has its content; {outcome}"
        ));
    }
    Ok(warnings)
}

/// Writes the heads of snapshots that are lost or damaged.
async fn rewrite_heads(archive: &Archive) -> Result<Vec<(String, bool)>, Failure> {
    let (storage, catalog) = (archive.storage(), archive.catalog());
    let mut written = Vec::new();
    for entry in &catalog.snapshots {
        let folder = &entry.folder;
        if catalog.snapshot_head(folder).is_none() || catalog.is_foreign(folder) {
            continue;
        }

        let path = format!("{folder}{SNAPSHOT_HEAD}");
        let stored = read_optional(storage, &path).await?;
        let Some(bytes) = snapshot_head::replacement(catalog, folder, stored.as_deref()) else {
            continue;
        };

        // A head without a list would make a snapshot that was deleted on purpose look damaged.
        if storage.head(&list_path(folder)).await?.is_some() {
            let is_written = storage.put(&path, bytes.into()).await.is_ok();
            written.push((path, is_written));
        }
    }
    Ok(written)
}

fn outcome(is_repaired: bool) -> &'static str {
    if is_repaired {
        "it was written again"
    } else {
        "it could not be written again"
    }
}

/// Returns whether a proof covers the times that a copy had missed.
pub fn is_filled((from, to): (Ts, Ts), proof: &Coverage) -> bool {
    // No object can fill the hole of an import, which has its own record.
    let imports = ts::joined(
        proof
            .ingested
            .iter()
            .map(|note| (note.begin, note.end.unwrap_or(Ts::MAX))),
    );
    let holes = proof
        .holes
        .iter()
        .flat_map(|hole| ts::without((hole.from, hole.to), &imports));
    let unproven = proof
        .unproven
        .iter()
        .map(|stretch| (stretch.from, stretch.to));
    to <= proof.until
        && holes
            .chain(unproven)
            .chain(proof.damage_times.iter().copied())
            .all(|(after, up_to)| up_to <= from || to <= after)
}

/// Drops the recorded gaps of a copy whose objects have come back, and returns the archive without them.
pub async fn close_filled_gaps(archive: Archive) -> Result<Archive, Failure> {
    let mut catalog = archive.catalog().clone();
    let mut filled = catalog
        .copy
        .as_mut()
        .map(|copy| std::mem::take(&mut copy.missed))
        .unwrap_or_default();
    let (Some(end), false) = (archive.info.log_max, filled.is_empty()) else {
        return Ok(archive);
    };
    let found = coverage::examine(
        &archive.assuming(catalog, end),
        &ProofScope::up_to(end),
        None,
    )
    .await?
    .objects;
    filled.retain(|(from, to)| is_filled((Ts::new(*from), Ts::new(*to)), &found));
    if filled.is_empty() {
        return Ok(archive);
    }
    record_if_writable(&archive, |catalog| {
        if let Some(copy) = &mut catalog.copy {
            copy.missed.retain(|times| !filled.contains(times));
        }
    })
    .await;
    Ok(Archive::open(archive.storage().clone(), archive.env().clone()).await?)
}

#[cfg(test)]
mod tests {
    use pitr_archive::snapshots::SnapshotState;
    use pitr_archive::snapshots::head::Head;
    use pitr_format::catalog::Catalog;
    use pitr_format::key_ring::KeyRing;
    use pitr_format::snapshot_meta::SnapshotMeta;
    use pitr_storage::SharedStorage;

    use super::*;
    use crate::catalog::{maintain, open, publish_snapshot, record};
    use crate::{fixture, snapshot_folders};

    const AT: Ts = Ts::compose(5_000_000, 0);

    async fn rewrite(storage: &SharedStorage) -> Vec<String> {
        let archive = open(storage).await.unwrap();
        rewrite_objects(&archive).await.unwrap()
    }

    #[tokio::test]
    async fn the_key_ring_comes_back_after_each_harm() {
        let storage = fixture::log(AT, true, Default::default()).await;
        let ring = KeyRing {
            generation: 1,
            method: "aes256-ctr".to_owned(),
            key_id: "00".to_owned(),
            wrapped: Vec::new(),
            retired: Vec::new(),
        };
        let add = |catalog: &mut Catalog| catalog.put_key_ring(&ring);
        record(&open(&storage).await.unwrap(), add).await.unwrap();
        assert_eq!(rewrite(&storage).await.len(), 1);

        let path = ring.path();
        let intact = storage.get(&path).await.unwrap().to_vec();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        let cut = intact[..intact.len() / 2].to_vec();

        for damaged in [None, Some(Vec::new()), Some(cut), Some(flipped)] {
            match damaged {
                Some(bytes) => storage.put(&path, bytes.into()).await.unwrap(),
                None => storage.delete(&path).await.unwrap(),
            }
            assert_eq!(rewrite(&storage).await.len(), 1);
            assert_eq!(storage.get(&path).await.unwrap(), intact);
        }
    }

    #[tokio::test]
    async fn a_snapshot_of_fewer_keys_stays_unsuited_after_each_harm_of_its_head() {
        for is_adopted in [false, true] {
            let storage = fixture::log(AT, false, ("a".into(), "z".into())).await;
            let meta = SnapshotMeta {
                cluster_id: 7,
                cluster_version: "8.5.4".to_owned(),
                ts: AT.next(),
                files: Vec::new(),
            };
            let folder = snapshot_folders::of_whole(meta.ts);
            let path = format!("{folder}{SNAPSHOT_HEAD}");
            let head = Head::new(7, meta.ts, &[("a".into(), "j".into())]);
            let intact = serde_json::to_vec(&head).unwrap();
            storage.put(&path, intact.clone().into()).await.unwrap();

            let mut harms = vec![None, Some(Vec::new()), Some(intact[..20].to_vec())];
            if is_adopted {
                let published = snapshot_folders::publish(&storage, &folder, &meta, "x", None);
                published.await.unwrap();
                maintain(&storage, "t", &[]).await.unwrap();
            } else {
                let archive = open(&storage).await.unwrap();
                let published = publish_snapshot(&archive, &folder, &meta, meta.ts, "x", None);
                published.await.unwrap();
                // One bit away, and it has all keys of the log.
                let wider = Head::new(7, meta.ts, &[("a".into(), "z".into())]);
                harms.push(Some(serde_json::to_vec(&wider).unwrap()));
            }

            for damaged in harms {
                match damaged {
                    Some(bytes) => storage.put(&path, bytes.into()).await.unwrap(),
                    None => storage.delete(&path).await.unwrap(),
                }
                let timeline = fixture::open(&storage).await;
                let found = timeline.inventory(None).await.unwrap().snapshots;
                assert!(matches!(found[0].state, SnapshotState::Unsuited(_)));

                assert_eq!(rewrite(&storage).await.len(), 1);
                assert_eq!(storage.get(&path).await.unwrap(), intact);
            }
        }
    }
}
