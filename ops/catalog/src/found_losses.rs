//! Records the losses in the log that a reader finds, so that monitoring stops offering the times that need those objects.

use pitr_archive::Damage;
use pitr_archive::inventory::LastCheck;
use pitr_archive::inventory::gaps::{last_dependent_commit, oldest_record, unaffected_until};
use pitr_archive::open::MetaNames;
use pitr_archive::verdict::Verdict;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::DamagedObject;
use pitr_format::object_name::{MetaName, oldest_change};
use pitr_format::sorted_part::SORTED_DIR;

use super::last_proof::{self, Look};
use crate::timeline::Timeline;

impl Timeline {
    /// `failure` has another code if a truncation has removed the object.
    fn records(&self, failure: &Failure) -> bool {
        !self.is_read_only && matches!(failure.code, Code::ArchiveDamaged | Code::ArchiveIncomplete)
    }

    /// Returns the names of the metas that may have records from a time on. The paths of all would take hundreds of megabytes.
    async fn metas_reaching(&self, first: Ts) -> Result<Vec<MetaName>, Failure> {
        let (mut names, mut metas) = (MetaNames::all(self.storage()), Vec::new());
        while let Some(listed) = names.next().await? {
            let name = MetaName::parse(&listed.object.path).ok();
            metas.extend(name.filter(|name| {
                !name.is_marked_empty() && (name.max_ts.is_zero() || first <= name.max_ts)
            }));
        }
        Ok(metas)
    }

    /// Records a log file or a meta that is missing or damaged, and ignores other objects. Returns whether it was recorded.
    pub async fn record_log_damage(&self, damage: &Damage, failure: &Failure) -> bool {
        let object = &damage.object;
        let is_of_log = MetaName::parse(object).is_ok()
            || (oldest_change(object).is_some() && !object.starts_with(SORTED_DIR));
        if !is_of_log || !self.records(failure) {
            return false;
        }
        // Without the names of the metas, all later commits count as affected.
        let metas = self
            .metas_reaching(oldest_record(object))
            .await
            .unwrap_or_default();
        let Some(log_until) = last_dependent_commit(object, &metas).or(self.info().log_max) else {
            return false;
        };
        // The first entry of the catalog would supersede damage that only the last check knows.
        if self
            .known_damage()
            .iter()
            .all(|known| known.log_until.is_zero())
            && let Ok(Some(mut check)) = LastCheck::read(self.storage()).await
            && let Some((after, up_to)) = check.damaged_interval()
            // Joined with an interval that has expired, this one would cover the intact log in between.
            && up_to > self.info().log_min().get()
        {
            let after = after.min(unaffected_until(object).get());
            check.damaged_time = Some((after, up_to.max(log_until.get())));
            return last_proof::replace(self.storage(), &check).await;
        }
        let found = DamagedObject {
            object: object.clone(),
            what: damage.what.clone(),
            log_until,
        };
        self.record_damage(|_| false, vec![found]).await
    }

    /// Records the times for which the proof of a restore to `until` lacks metadata.
    pub async fn record_gaps(&self, verdict: &Verdict, until: Ts, failure: &Failure) {
        let losses = verdict.gaps().filter(|gap| gap.cause.is_loss());
        let holes: Vec<_> = losses
            .map(|gap| (gap.after, gap.up_to.min(until)))
            .collect();
        if !holes.is_empty() && self.records(failure) {
            let look = Look {
                verb: "restore",
                until,
                outcome: "gaps",
                holes,
            };
            last_proof::keep(self.storage(), look).await;
        }
    }
}
