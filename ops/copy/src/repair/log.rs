//! Repairs the seals, log files, metas and checkpoint of an archive.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt};
use pitr_archive::compacted::CompactedLog;
use pitr_archive::inventory::checkpoint::lost_end;
use pitr_archive::open::meta_paths;
use pitr_archive::{Archive, Damage, coverage};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::object_name::{MetaName, copy_checkpoint_path};
use pitr_notation::time;
use pitr_storage::SharedStorage;

use super::{Repair, with_state_in_copy};
use crate::checkpoint;
use crate::log::{CheckedMeta, times_of};
use crate::transfer::{Write, tolerate};

/// What decides which metas belong into the archive.
struct Scope<'a> {
    repair: &'a Repair,
    archive: &'a Archive,
    compacted: CompactedLog,
    /// No older record is needed by a commit after the truncation point.
    needed_from: Ts,
    /// Metas that differ from their seals.
    changed: BTreeMap<String, Damage>,
}

/// No meta that was flushed after a `fork` is added.
pub(super) async fn repair(
    repair: &Repair,
    archive: &Archive,
    fork: Option<Ts>,
) -> Result<(), Failure> {
    let transfer = &repair.transfer;
    repair_seals(repair, archive).await?;
    let own: BTreeSet<_> = meta_paths(archive.storage()).await?.into_iter().collect();
    // A copy that lags behind its source is not damaged.
    let is_copy = archive.catalog().copy.is_some();
    let end = archive
        .closed_at()
        .into_iter()
        .chain(repair.copy.closed_at())
        .chain(is_copy.then(|| archive.info.log_max.unwrap_or_default()))
        .min();
    let mut lost = meta_paths(&transfer.from).await?;
    lost.retain(|path| !own.contains(path) && end.is_none_or(|end| times_of(path).0 < end));
    lost.retain(|path| fork.is_none_or(|fork| times_of(path).1 <= fork));
    let begin = archive.info.truncate_safepoint;
    let names = own
        .iter()
        .chain(&lost)
        .filter_map(|path| MetaName::parse(path).ok());
    let begins = names
        .filter(|name| name.max_ts > begin && !name.min_begin_ts.is_zero())
        .map(|name| name.min_begin_ts);
    let proof = coverage::prove(archive, archive.info.log_max.unwrap_or_default(), None).await?;
    let changed = proof
        .damage
        .into_iter()
        .filter(|damage| own.contains(&damage.object) && !damage.is_foreign());
    let scope = &Scope {
        repair,
        archive,
        compacted: CompactedLog::read(
            archive.storage().as_ref(),
            archive.env().clock.as_ref(),
            |_| false,
        )
        .await?,
        needed_from: begins.fold(begin, Ts::min),
        changed: changed
            .map(|damage| (damage.object.clone(), damage))
            .collect(),
    };
    let paths: Vec<_> = own
        .into_iter()
        .map(|path| (path, true))
        .chain(lost.into_iter().map(|path| (path, false)))
        .collect();
    futures::stream::iter(paths)
        .map(|(path, is_listed)| async move { scope.repair_meta(&path, is_listed).await })
        .buffer_unordered(transfer.options.concurrency)
        .try_collect::<()>()
        .await?;
    if let Some(checkpoint) = repair.copy.info.log_max
        && archive.info.log_max < Some(checkpoint)
        && end.or(fork).is_none()
        && (archive.info.log_max.is_none()
            || checkpoint::implausible_end(&repair.copy).await?.is_none())
    {
        if let Some(reached) = lost_end(archive).await?.filter(|at| *at > checkpoint) {
            tracing::warn!(
                "the log had reached about {}, but the repair ends it at {}, the checkpoint of the copy",
                time::line(reached),
                time::line(checkpoint)
            );
        }
        if repair.write != Write::Never {
            checkpoint::publish(transfer, checkpoint).await?;
        }
        repair.note_repaired(Damage::new(
            copy_checkpoint_path(checkpoint),
            "the newest checkpoint of the archive is missing",
        ));
    }
    Ok(())
}

async fn repair_seals(repair: &Repair, archive: &Archive) -> Result<(), Failure> {
    for part in &archive.catalog().seals.parts {
        if let Err(damage) = repair.transfer.get_seal(archive.storage(), part).await? {
            repair
                .replace(damage, |bytes| part.decode(bytes).is_some())
                .await?;
        }
    }
    Ok(())
}

impl Scope<'_> {
    async fn repair_meta(&self, path: &str, is_listed: bool) -> Result<(), Failure> {
        let (from, to) = times_of(path);
        if to < self.needed_from || (!is_listed && self.compacted.meets(from, to)) {
            return Ok(());
        }
        let transfer = &self.repair.transfer;
        let own = self.read(&transfer.to, path).await?;
        let (damage, own_bytes) = match own {
            Ok(own) => match (self.changed.get(path), self.repair_logs(&own).await?) {
                (None, unrepaired) if unrepaired.is_empty() => return Ok(()),
                (None, unrepaired) => (unrepaired, Some(own.bytes)),
                (Some(changed), _) => (vec![changed.clone()], Some(own.bytes)),
            },
            Err(damage) => (vec![damage], None),
        };
        // Metas of TiKV have no checksum, so it may be the meta that is wrong about its log files.
        let other = self.read(&transfer.from, path).await?;
        match other {
            Ok(other) if own_bytes.is_none() && !is_listed && self.was_removed(&other) => {}
            Ok(other) if Some(&other.bytes) != own_bytes.as_ref() => {
                let unrepaired = self.repair_logs(&other).await?;
                if unrepaired.is_empty() || own_bytes.is_none() {
                    transfer
                        .put(path, other.bytes.into(), self.repair.write)
                        .await?;
                    let is_of_meta = |damage: &Damage| damage.object == path;
                    let damage = damage
                        .into_iter()
                        .find(is_of_meta)
                        .unwrap_or_else(|| Damage::new(path, "it does not describe its log files"));
                    self.repair.note_repaired(damage);
                }
                unrepaired
                    .into_iter()
                    .for_each(|damage| self.repair.note_unrepaired(damage));
            }
            Ok(_) => damage
                .into_iter()
                .for_each(|damage| self.repair.note_unrepaired(damage)),
            Err(in_copy) => {
                for damage in damage {
                    self.repair.note_unrepaired(if damage.object == path {
                        with_state_in_copy(damage, &in_copy)
                    } else {
                        damage
                    });
                }
            }
        }
        Ok(())
    }

    /// Whether a truncation or a take-over has removed a meta on purpose.
    fn was_removed(&self, meta: &CheckedMeta) -> bool {
        let is_flushed_before = MetaName::parse(&meta.path)
            .is_ok_and(|name| name.flush_ts <= self.archive.info.truncate_safepoint);
        (is_flushed_before && meta.max_ts < self.needed_from)
            || meta
                .claim
                .is_some_and(|claim| self.archive.catalog().moved_out.claims.contains(&claim))
    }

    async fn read(
        &self,
        storage: &SharedStorage,
        path: &str,
    ) -> Result<Result<CheckedMeta, Damage>, Failure> {
        Ok(tolerate(self.repair.transfer.get(storage, path).await)?
            .and_then(|bytes| CheckedMeta::decode(path, bytes)))
    }

    /// Returns the log files that stay damaged.
    async fn repair_logs(&self, meta: &CheckedMeta) -> Result<Vec<Damage>, Failure> {
        let mut unrepaired = Vec::new();
        for log in meta
            .logs
            .iter()
            .filter(|log| !self.compacted.has_log(&log.path))
        {
            unrepaired.extend(self.repair.object(log).await?.err());
        }
        Ok(unrepaired)
    }
}
