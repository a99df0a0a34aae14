//! Repairs the objects that describe an archive as a whole.

use pitr_archive::coverage::PastLog;
use pitr_archive::encryption::key_rings;
use pitr_archive::fetch::FetchError;
use pitr_archive::lineage::History;
use pitr_archive::{ArchiveError, Damage, catalog};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::backup_meta;
use pitr_format::catalog::Catalog;
use pitr_format::object_name::{BACKUP_META, START_PROBE, TRUNCATE_SAFEPOINT};
use pitr_format::{Ts, start_probe, truncate_safepoint};

use super::Repair;
use crate::destination::{adopt_gaps, is_same_log, update_catalog};
use crate::transfer::{Write, tolerate};

/// Repairs the objects without which the archive cannot be opened. All branches of a log share them.
pub(super) async fn make_readable(repair: &Repair) -> Result<(), Failure> {
    let (transfer, copy) = (&repair.transfer, &repair.copy);
    let refusal = |what: &str| {
        Failure::new(Code::NotACopy, what)
            .at(&copy.info.uri)
            .effect("nothing was changed")
    };
    let Some(head) = copy
        .info
        .backup_meta
        .as_ref()
        .filter(|_| copy.info.uri != transfer.to.uri())
    else {
        return Err(refusal("the storage contains no other archive")
            .action("specify the storage that `archive copy` writes"));
    };
    let (storage, clock) = (&transfer.to, transfer.options.env.clock.as_ref());
    let is_of_copy = |cluster_id, start: Ts| {
        is_same_log(
            &History::of_log(cluster_id, Some(start.get())),
            &History::of(copy),
        )
    };
    let stored_head = tolerate(transfer.get(storage, BACKUP_META).await)?.and_then(|bytes| {
        backup_meta::decode(&bytes).map_err(|error| Damage::new(BACKUP_META, error))
    });
    let stored_probe = tolerate(transfer.get(storage, START_PROBE).await)?.and_then(|bytes| {
        start_probe::decode(&bytes).map_err(|error| Damage::new(START_PROBE, error))
    });
    let catalog = match catalog::read(storage.as_ref(), clock).await {
        Err(ArchiveError::Storage(error)) if error.is_not_found() => Catalog::default(),
        read => read?.catalog,
    };
    // Only the catalog has a checksum, and only the catalog may be left from an earlier log.
    let votes = [
        stored_head
            .as_ref()
            .ok()
            .map(|own| is_of_copy(own.cluster_id, own.start_ts)),
        stored_probe
            .as_ref()
            .ok()
            .map(|own| is_of_copy(head.cluster_id, own.start_ts)),
        catalog
            .start
            .as_ref()
            .map(|own| is_of_copy(own.cluster_id, own.start_ts)),
    ];
    let count = |vote| votes.iter().filter(|cast| **cast == Some(vote)).count();
    if count(true) + count(false) == 0 {
        return Err(Failure::new(
            Code::NoBackupMeta,
            "nothing of an archive is left in the storage",
        )
        .at(storage.uri())
        .effect("nothing was changed")
        .action(advice![
            "check the URL. If the archive is lost, restore from the copy with ",
            command!["restore point", Cluster, "-s COPY"]
        ]));
    }
    if count(true) <= count(false) {
        return Err(
            refusal("the storage contains another log").action("specify a copy of this archive")
        );
    }
    if votes[0] != Some(true) {
        let damage = stored_head
            .err()
            .unwrap_or_else(|| Damage::new(BACKUP_META, "it names another cluster or start"));
        repair
            .replace(damage, |bytes| backup_meta::decode(bytes).is_ok())
            .await?;
    }
    repair_safepoint(repair, &catalog).await?;
    let recorded_probe = catalog.start.and_then(|start| start.probe);
    if let Some(probe) = recorded_probe
        .or(copy.info.start_probe.clone())
        .filter(|_| votes[1] != Some(true))
    {
        transfer
            .put(
                START_PROBE,
                start_probe::encode(&probe)
                    .map_err(Failure::internal)?
                    .into(),
                repair.write,
            )
            .await?;
        repair.note_repaired(
            stored_probe
                .err()
                .unwrap_or_else(|| Damage::new(START_PROBE, "it names another start")),
        );
    }
    Ok(())
}

/// Recovers the key ring and the gaps from a copy of the same history.
pub(super) async fn repair_catalog(repair: &Repair) -> Result<(), Failure> {
    let (transfer, copy) = (&repair.transfer, &repair.copy);
    repair_key_ring(repair).await?;
    if repair.write != Write::Never {
        // A catalog that was lost and rebuilt has forgotten them.
        let notes = PastLog::of(copy).await?.ingested;
        update_catalog(transfer, |catalog| {
            if catalog.copy.is_none() {
                adopt_gaps(catalog, copy.catalog(), &notes);
            }
        })
        .await?;
    }
    Ok(())
}

/// The copy has its own truncation point, so only the catalog knows this one.
async fn repair_safepoint(repair: &Repair, catalog: &Catalog) -> Result<(), Failure> {
    let transfer = &repair.transfer;
    let stored = tolerate(transfer.get(&transfer.to, TRUNCATE_SAFEPOINT).await)?;
    let Some(error) = stored
        .ok()
        .and_then(|bytes| truncate_safepoint::decode(&bytes).err())
    else {
        return Ok(());
    };
    if catalog.generation == 0 {
        return Err(Failure::new(
            Code::ArchiveDamaged,
            format!("{error}, and the catalog is lost"),
        )
        .at(format!("{TRUNCATE_SAFEPOINT} in {}", transfer.to.uri()))
        .action("restore from the copy, and start a new archive"));
    }
    let text = truncate_safepoint::encode(catalog.truncated_to);
    transfer
        .put(TRUNCATE_SAFEPOINT, text.into_bytes().into(), repair.write)
        .await?;
    repair.note_repaired(Damage::new(TRUNCATE_SAFEPOINT, error));
    Ok(())
}

async fn repair_key_ring(repair: &Repair) -> Result<(), Failure> {
    let (transfer, clock) = (&repair.transfer, repair.transfer.options.env.clock.as_ref());
    let damage = match key_rings(transfer.to.as_ref(), clock).await {
        Ok(rings) if !rings.is_empty() => {
            let of_copy = repair.copy.catalog().key_ring.as_ref();
            if let Some(lost) =
                of_copy.filter(|of_copy| rings.iter().all(|ring| ring.key_id != of_copy.key_id))
            {
                let what = "the key ring was lost, and a new one has replaced it; restore the times before that from the copy";
                repair.note_unrepaired(Damage::new(lost.path(), what));
            }
            return Ok(());
        }
        Ok(_) => None,
        Err(FetchError::Damage(damage)) => Some(damage),
        Err(error) => return Err(error.into()),
    };
    match (
        key_rings(transfer.from.as_ref(), clock).await?.first(),
        damage,
    ) {
        (Some(ring), damage) => {
            transfer
                .put(&ring.path(), ring.encode().into(), repair.write)
                .await?;
            repair.note_repaired(
                damage.unwrap_or_else(|| Damage::new(ring.path(), "the object is missing")),
            );
        }
        (None, Some(damage)) => repair.note_unrepaired(damage),
        (None, None) => {}
    }
    Ok(())
}
