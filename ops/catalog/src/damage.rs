//! Records what readers have found out about single objects, so that the verdict stops offering the times that need a damaged one.

use std::sync::Arc;

use pitr_archive::inventory::gaps::last_dependent_commit;
use pitr_archive::open::MetaNames;
use pitr_archive::states::{STATES_DIR, State};
use pitr_archive::{Damage, DamageKind};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, DamagedObject, MAX_DAMAGED_OBJECTS};
use pitr_format::object_name::{
    FILE_DIGESTS, META_DIR, MetaName, ROOT_DIR, SNAPSHOT_SUMMARY, oldest_record, snapshot_folder,
};
use pitr_storage::StorageError;

use crate::states::damage as state_damage;
use crate::timeline::Timeline;
use crate::unreadable::ReadProbe;

impl Timeline {
    /// Records objects that are missing, damaged or unreadable. The caller has ruled out that a truncation removed them.
    pub async fn report_damage(&self, found: &[Damage]) -> Result<(), Failure> {
        self.report_reads(|_| false, &[], found, Ts::ZERO).await
    }

    /// Like [`Timeline::report_damage`], for a reader that ends with `failure`. That has another code if a truncation removed the object.
    pub async fn report_failure(&self, damage: &Damage, failure: &Failure) {
        if matches!(failure.code, Code::ArchiveDamaged | Code::ArchiveIncomplete) {
            self.report_if_possible(damage).await;
        }
    }

    async fn report_if_possible(&self, damage: &Damage) {
        if let Err(failure) = Box::pin(self.report_damage(std::slice::from_ref(damage))).await {
            tracing::info!(reason = failure.one_line(), "the damage is not recorded");
        }
    }

    /// Records the object of a failed read, if the storage delivers others. Returns it in that case.
    pub async fn report_if_unreadable(&self, error: &StorageError) -> Option<Damage> {
        // The owner of a job probes every read, and a helper may lack access that the owner has.
        if self.job_time.is_some() {
            return None;
        }
        let probe = ReadProbe::new(self.storage().clone(), self.archive().env());
        let damage = probe.examine(error).await?;
        self.report_if_possible(&damage).await;
        Some(damage)
    }

    /// Records that the objects for which `was_read` is true, and the long-term `states`, were read completely at the time `now`, and that
    /// only `found` are damaged.
    pub async fn report_reads(
        &self,
        was_read: impl Fn(&str) -> bool,
        states: &[Arc<State>],
        found: &[Damage],
        now: Ts,
    ) -> Result<(), Failure> {
        let (of_states, others): (Vec<_>, Vec<_>) = found
            .iter()
            .cloned()
            .partition(|damage| damage.object.starts_with(STATES_DIR));
        let found = self.entries_of(&others).await;

        let mut intact = self.known_damage();
        intact.retain(|known| was_read(&known.object) && !found.contains(known));
        let change = |catalog: &mut Catalog| {
            catalog.damage.retain(|known| !intact.contains(known));
            found.iter().for_each(|entry| catalog.put_damage(entry));
            if intact
                .iter()
                .any(|known| !catalog.is_damaged(&known.object))
            {
                catalog.reopen_audits();
            }
        };
        if self.change_known_damage(change) || !self.is_recorded(&found) {
            self.record_finding(change).await?;
        }

        if !self.is_read_only {
            Box::pin(state_damage::record(
                self.storage(),
                states,
                &of_states,
                now,
            ))
            .await?;
        }
        Ok(())
    }

    fn is_recorded(&self, found: &[DamagedObject]) -> bool {
        let catalog = self.archive().catalog();
        found.iter().all(|entry| catalog.damage.contains(entry))
    }

    /// Omits the damaged objects that a restore can do without, and those that each reader finds by itself.
    async fn entries_of(&self, found: &[Damage]) -> Vec<DamagedObject> {
        let is_of_log = |damage: &Damage| damage.object.starts_with(ROOT_DIR);
        let is_of_snapshot = |damage: &Damage| {
            snapshot_folder(&damage.object).is_some()
                && !damage.object.contains(SNAPSHOT_SUMMARY)
                && !damage.object.ends_with(FILE_DIGESTS)
        };
        let of_log = found.iter().filter(|damage| is_of_log(damage));
        let mut metas = Vec::new();
        if let Some(first) = of_log.map(|damage| oldest_record(&damage.object)).min() {
            // Without the names of the metas, all later commits count as affected.
            metas = self.metas_reaching(first).await.unwrap_or_default();
        }

        let mut entries = Vec::new();
        for damage in found {
            let log_until = if is_of_log(damage) {
                // Each search passes over all metas.
                let is_dated = entries.len() < MAX_DAMAGED_OBJECTS;
                let last = is_dated.then(|| last_dependent_commit(&damage.object, &metas));
                // A damaged meta may name a file that never existed, at any time. Every proof finds a missing file by itself.
                if last == Some(None) && self.is_missing_log_file(&damage.object).await {
                    continue;
                }
                last.flatten().or(self.info().log_max)
            } else {
                (is_of_snapshot(damage) || damage.kind == DamageKind::Unreadable)
                    .then_some(Ts::ZERO)
            };
            entries.extend(log_until.map(|log_until| DamagedObject {
                object: damage.object.clone(),
                what: damage.what.clone(),
                log_until,
                log_after: None,
                is_unreadable: damage.kind == DamageKind::Unreadable,
            }));
        }
        entries
    }

    async fn is_missing_log_file(&self, path: &str) -> bool {
        !path.starts_with(META_DIR) && matches!(self.storage().head(path).await, Ok(None))
    }

    /// Returns the names of the metas that may have records from a time on. The paths of all would take hundreds of megabytes.
    async fn metas_reaching(&self, first: Ts) -> Result<Vec<MetaName>, Failure> {
        let mut names = MetaNames::all(self.storage());
        let mut metas = Vec::new();
        while let Some(listed) = names.next().await? {
            let name = MetaName::parse(&listed.object.path).ok();
            metas.extend(name.filter(|name| name.may_have_records_after(first.prev())));
        }
        Ok(metas)
    }
}
