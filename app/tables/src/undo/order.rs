//! Finds the conflicts, and writes the other rows in an order that violates no unique key.
//!
//! Deletes come first and inserts last. An update follows those that release the unique values which it restores. Rows that have
//! exchanged such values wait for each other, so they are deleted and inserted again in one transaction.

use std::collections::{BTreeSet, HashMap};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::plural::counted;
use pitr_rows::value::Value;

use super::journal::{Edit, Journal, Outcome};
use super::script::Script;
use super::statements::Row;
use super::{Conflict, Counts};
use crate::Name;

/// The updates that may wait for each other in memory.
const MAX_WAITING: usize = 500_000;

/// Returns the counts, and warnings.
pub(super) fn write(
    journal: &Journal,
    script: &mut Script,
) -> Result<(Counts, Vec<String>), Failure> {
    let mut writer = Writer {
        journal,
        script,
        counts: Counts::default(),
        retyped: 0,
        with_remaining_insert: BTreeSet::new(),
        with_possible_duplicate: BTreeSet::new(),
    };
    for edit in journal.edits() {
        let edit = edit?;
        if edit.before.is_none() {
            writer.settle(&edit)?;
        }
    }
    for edit in journal.edits() {
        let edit = edit?;
        if edit.before.is_some() && edit.after.is_some() {
            writer.update_after_dependencies(edit.key)?;
        }
    }
    for edit in journal.edits() {
        let edit = edit?;
        if edit.after.is_none() {
            writer.settle(&edit)?;
        }
    }
    Ok((writer.counts, writer.warnings()))
}

/// After [`write()`].
pub(super) fn report_conflicts(
    journal: &Journal,
    mut report: impl FnMut(Conflict) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for edit in journal.edits() {
        let edit = edit?;
        let Some(Outcome::Conflict(changed)) = journal.outcome(&edit.key)? else {
            continue;
        };
        let definition = &journal.target(&edit.key)?.definition;
        let stored = edit.after.as_deref().or(edit.before.as_deref());
        let row = definition.decode(&edit.key, stored.unwrap_or_default())?;
        let positions = match definition.decoder.primary_key() {
            [] => (0..row.len()).collect(),
            key => key.to_vec(),
        };
        report(Conflict {
            name: definition.table.name(),
            row: definition.show(&edit.key, &row, positions)?,
            changed,
        })?;
    }
    Ok(())
}

struct Writer<'a> {
    journal: &'a Journal,
    script: &'a mut Script,
    counts: Counts,
    /// Restored JSON values that differ from their text.
    retyped: u64,
    /// The tables in which an inserted row stays, because it was changed again.
    with_remaining_insert: BTreeSet<Name>,
    /// Those of them in which a deleted row is restored.
    with_possible_duplicate: BTreeSet<Name>,
}

/// What keeps a row from being restored.
struct Obstacles {
    conflict: Option<Ts>,
    /// The keys of the rows that have its unique values, and have no outcome yet.
    waits_for: Vec<Vec<u8>>,
}

enum Step {
    Enter(Vec<u8>),
    /// With the position of the row among the waiting ones.
    Leave(usize),
}

impl Writer<'_> {
    fn obstacles(&self, edit: &Edit) -> Result<Obstacles, Failure> {
        let journal = self.journal;
        let mut found = Obstacles {
            conflict: edit.changed,
            waits_for: Vec::new(),
        };
        let target = journal.target(&edit.key)?;
        let held = target.values(&edit.key, edit.after.as_deref())?;
        let restored = target.values(&edit.key, edit.before.as_deref())?;
        for value in restored.iter().filter(|value| !held.contains(value)) {
            found.conflict = found.conflict.or(journal.claim(value)?);
            // If the holder was changed again, it has either released the value or claimed it.
            let Some(holder) = journal.holder(value)?.filter(|it| it.changed.is_none()) else {
                continue;
            };
            match journal.outcome(&holder.key)? {
                Some(Outcome::Undone) => {}
                Some(Outcome::Conflict(time)) => found.conflict = found.conflict.or(Some(time)),
                None => found.waits_for.push(holder.key),
            }
        }
        if found.conflict.is_some() {
            found.waits_for.clear();
        }
        Ok(found)
    }

    /// Gabow's algorithm finds the strongly connected components, each after those that it waits for.
    fn update_after_dependencies(&mut self, key: Vec<u8>) -> Result<(), Failure> {
        let mut steps = vec![Step::Enter(key)];
        let (mut waiting, mut positions) = (Vec::new(), HashMap::<Vec<u8>, usize>::new());
        let mut group_starts: Vec<usize> = Vec::new();
        while let Some(step) = steps.pop() {
            match step {
                Step::Enter(key) => {
                    if let Some(position) = positions.get(&key) {
                        while group_starts.last().is_some_and(|start| start > position) {
                            group_starts.pop();
                        }
                    } else if self.journal.outcome(&key)?.is_none() {
                        if waiting.len() == MAX_WAITING {
                            return Err(self.too_many(&key)?);
                        }
                        let obstacles = self.obstacles(&self.journal.edit(&key)?)?;
                        steps.push(Step::Leave(waiting.len()));
                        steps.extend(obstacles.waits_for.into_iter().map(Step::Enter));
                        group_starts.push(waiting.len());
                        positions.insert(key.clone(), waiting.len());
                        waiting.push(key);
                    }
                }
                Step::Leave(position) if group_starts.last() == Some(&position) => {
                    group_starts.pop();
                    let group = waiting.split_off(position);
                    for key in &group {
                        positions.remove(key);
                    }
                    match &group[..] {
                        [key] => {
                            let edit = self.journal.edit(key)?;
                            self.settle(&edit)?;
                        }
                        _ => self.exchange(&group)?,
                    }
                }
                Step::Leave(_) => {}
            }
        }
        Ok(())
    }

    fn too_many(&self, key: &[u8]) -> Result<Failure, Failure> {
        let name = self.journal.target(key)?.definition.table.name();
        let what = format!("more than {MAX_WAITING} rows have taken each other's unique values");
        Ok(Failure::new(Code::TooManyDependentRows, what).at(format!("the table {name}")))
    }

    /// Writes the statement of a row that waits for no other, or records its conflict.
    fn settle(&mut self, edit: &Edit) -> Result<(), Failure> {
        let journal = self.journal;
        let target = journal.target(&edit.key)?;
        let name = || target.definition.table.name();
        if let Some(time) = self.obstacles(edit)?.conflict {
            if edit.before.is_none() {
                self.with_remaining_insert.insert(name());
            }
            return self.skip(&edit.key, time);
        }

        let [before, after] = Row::of(target, edit)?;
        let statement = match (&before, &after) {
            (Some(before), Some(after)) => {
                self.counts.updates += 1;
                after.update_to(before)
            }
            (Some(before), None) => {
                self.counts.inserts += 1;
                if self.with_remaining_insert.contains(&name()) {
                    self.with_possible_duplicate.insert(name());
                }
                before.insert_if_absent()
            }
            (None, Some(after)) => {
                self.counts.deletes += 1;
                after.delete()
            }
            (None, None) => return Ok(()),
        };
        if let Some(before) = &before {
            self.count_retyped(before, after.as_ref());
        }
        self.script.add(&statement)?;
        if !target.unique.is_empty() {
            self.journal.set_outcome(&edit.key, Outcome::Undone)?;
        }
        Ok(())
    }

    fn exchange(&mut self, keys: &[Vec<u8>]) -> Result<(), Failure> {
        let (journal, mut conflict) = (self.journal, None);
        for key in keys {
            conflict = conflict.or(self.obstacles(&journal.edit(key)?)?.conflict);
        }
        if let Some(time) = conflict {
            return keys.iter().try_for_each(|key| self.skip(key, time));
        }

        self.script.begin_exchange()?;
        for key in keys {
            let edit = journal.edit(key)?;
            if let [_, Some(after)] = Row::of(journal.target(key)?, &edit)? {
                self.script.add_to_exchange(&after.delete())?;
            }
        }
        for key in keys {
            let edit = journal.edit(key)?;
            if let [Some(before), _] = Row::of(journal.target(key)?, &edit)? {
                self.count_retyped(&before, None);
                self.script.add_to_exchange(&before.insert())?;
            }
            journal.set_outcome(key, Outcome::Undone)?;
        }
        self.counts.updates += keys.len() as u64;
        self.script.end_exchange(keys.len())
    }

    fn skip(&mut self, key: &[u8], changed: Ts) -> Result<(), Failure> {
        self.counts.conflicts += 1;
        self.journal.set_outcome(key, Outcome::Conflict(changed))
    }

    /// An update assigns only what differs from `current`.
    fn count_retyped(&mut self, restored: &Row<'_>, current: Option<&Row<'_>>) {
        for (position, value) in restored.values.iter().enumerate() {
            let is_assigned = current.is_none_or(|row| row.values[position] != *value);
            if is_assigned && matches!(value, Value::Json(json) if !json.survives_as_text()) {
                self.retyped += 1;
            }
        }
    }

    fn warnings(&self) -> Vec<String> {
        let duplicates = self.with_possible_duplicate.iter().map(|name| {
            format!(
                "{name}: a change of the primary key or the partition is logged as a deletion and an insertion. If a row in conflict was moved like that, the SQL restores its old version beside it"
            )
        });
        let retyped = (self.retyped > 0).then(|| {
            let values = counted(self.retyped, "JSON value");
            format!("dates, times and binary strings in {values} are restored as strings")
        });
        duplicates.chain(retyped).collect()
    }
}
