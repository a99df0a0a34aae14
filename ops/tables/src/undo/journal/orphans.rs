//! Finds the rows whose undo would leave a row without its parent. The SQL runs without foreign key checks, so TiDB would not notice.
//!
//! Only rows that have changed since the time to restore matter: any other child has had its parent all along.

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::scan::VersionSpan;

use super::{Journal, OFFERED, REFERRERS, WITHDRAWN, time_in};
use crate::changes::spill::pack;
use crate::undo::edit::{Change, Decision, Edit, Values};
use crate::undo::order::{MAX_WAITING, too_many};
use crate::undo::unique_keys::UniqueKeys;

/// What the foreign keys require before a row is undone.
pub(in crate::undo) enum Requirement {
    /// These rows, which refer to it, must be undone too.
    Children(Vec<Vec<u8>>),
    /// The change at this time has given it a child, or has removed its parent.
    Conflict(Ts),
}

/// The values of some keys that one row has, and the other has not.
fn only_in(
    keys: &UniqueKeys,
    row: Option<&Values<'_>>,
    other: Option<&Values<'_>>,
) -> Vec<Vec<u8>> {
    let values = |row: Option<&Values<'_>>| row.map_or(Vec::new(), |row| keys.values(row));
    let others = values(other);
    let mut values = values(row);
    values.retain(|value| !others.contains(value));
    values
}

impl Journal {
    /// Records both sides of the foreign keys of a changed row. Its newest version is the row at the end of the archive.
    pub(super) fn add_references(
        &self,
        version: &VersionSpan<'_>,
        is_newest: bool,
    ) -> Result<(), Failure> {
        let target = self.target(version.key)?;
        if target.references.is_empty() && target.referenced.is_empty() {
            return Ok(());
        }
        let earlier = target
            .definition
            .decode_optional(version.key, version.earlier)?;
        let row = target
            .definition
            .decode_optional(version.key, version.value)?;
        let time = pack(&[version.committed.get()]);
        for value in only_in(&target.referenced, earlier.as_ref(), row.as_ref()) {
            if self.spill.get(WITHDRAWN, &value)?.is_none() {
                self.spill.put(WITHDRAWN, &value, time.clone())?;
            }
        }
        let Some(row) = row.filter(|_| is_newest) else {
            return Ok(());
        };
        for value in target.referenced.values(&row) {
            self.spill.put(OFFERED, &value, Vec::new())?;
        }
        for value in target.references.values(&row) {
            let entry = [&value[..], version.key].concat();
            self.spill.put(REFERRERS, &entry, time.clone())?;
        }
        Ok(())
    }

    /// Checks the children that a change would take a parent from, and the parents that it needs and no undone row provides.
    pub fn check_foreign_keys(
        &self,
        edit: &Edit,
        change: &Change<'_>,
    ) -> Result<Requirement, Failure> {
        let target = self.target(&edit.key)?;
        let present = change.present.as_ref();
        let restored = change.restored.as_ref();
        for value in only_in(&target.references, restored, present) {
            if self.parent(&value)?.is_none()
                && self.spill.get(OFFERED, &value)?.is_none()
                && let Some(time) = self.spill.get(WITHDRAWN, &value)?
            {
                return Ok(Requirement::Conflict(time_in(&time)?));
            }
        }

        let mut children = Vec::new();
        for value in only_in(&target.referenced, present, restored) {
            let former_parent = self.parent(&value)?;
            if former_parent.is_some() && former_parent == edit.moved_from {
                // The row takes the value along to its old key.
                continue;
            }
            for entry in self.spill.entries_below(REFERRERS, &value) {
                let (child, changed) = entry?;
                if child == edit.key {
                    continue;
                }
                match self.refers_after_undo(&child, &value)? {
                    Some(false) => children.push(child),
                    Some(true) if former_parent.is_some() => {}
                    _ => return Ok(Requirement::Conflict(time_in(&changed)?)),
                }
                if children.len() > MAX_WAITING {
                    return Err(too_many(target));
                }
            }
        }
        Ok(Requirement::Children(children))
    }

    /// Whether a row still refers to a value once it is undone; `None` if it stays as it is.
    fn refers_after_undo(&self, key: &[u8], value: &[u8]) -> Result<Option<bool>, Failure> {
        let Some(edit) = self.find(key)? else {
            return Ok(None);
        };
        let target = self.target(key)?;
        let Decision::Restore(change) = edit.decide(&target.definition, self.scope)? else {
            return Ok(None);
        };
        let refers = |row: &Values<'_>| target.references.values(row).iter().any(|it| it == value);
        Ok(Some(change.restored.as_ref().is_some_and(refers)))
    }
}
