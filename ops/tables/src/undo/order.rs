//! Finds the conflicts, and writes the other rows in an order that violates no unique key.
//!
//! Deletes come first and inserts last. A row follows those that release the unique values which it restores, and its parents. Rows that
//! have exchanged such values, were [moved](super::moves), or have followed the key of their parent, wait for each other. They are deleted and inserted again in one transaction.

use std::collections::{BTreeMap, HashMap};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_rows::value::Value;
use prost::Message;

use super::edit::{Change, Decision, Edit, Values};
use super::journal::{Journal, Outcome, Requirement};
use super::script::Script;
use super::statements::Statement;
use super::target::{Target, digest};
use super::unique_keys::UniqueKeys;
use super::{Counts, moves};
use crate::Name;

/// The rows that may wait for each other in memory.
pub(super) const MAX_WAITING: usize = 500_000;

/// Returns the counts of each table that has edits, and a description of the values that the SQL cannot restore exactly.
pub(super) fn write(
    journal: &Journal,
    script: &mut Script,
) -> Result<(BTreeMap<Name, Counts>, Option<String>), Failure> {
    let mut writer = Writer {
        journal,
        script,
        counts: BTreeMap::new(),
        retyped: 0,
    };
    moves::block_ambiguous(journal, |journal, edit| Ok(assess(journal, edit)?.decision))?;
    // The order also avoids the collisions that a collation hides from us.
    let phases: [fn(&Edit) -> bool; 3] = [
        |edit| edit.old().is_none(),
        |edit| edit.old().is_some() && edit.wrong().is_some(),
        |edit| edit.wrong().is_none(),
    ];
    for is_due in phases {
        for edit in journal.edits() {
            let edit = edit?;
            if is_due(&edit) && journal.outcome(&edit.key)?.is_none() {
                writer.write_after_dependencies(&edit)?;
            }
        }
        writer.script.end_batches()?;
    }

    let name = |position: usize| journal.targets[position].definition.table.name();
    let counts = writer
        .counts
        .into_iter()
        .map(|(at, counts)| (name(at), counts));
    let retyped = (writer.retyped > 0).then(|| {
        let values = counted(writer.retyped, "JSON value");
        format!("dates, times and binary strings in {values} are restored as strings")
    });
    Ok((counts.collect(), retyped))
}

pub(super) fn too_many(target: &Target) -> Failure {
    let what = format!(
        "more than {MAX_WAITING} rows depend on each other through their keys or unique values"
    );
    let name = target.definition.table.name();
    Failure::new(Code::TooManyDependentRows, what).at(format!("the table {name}"))
}

struct Writer<'a> {
    journal: &'a Journal,
    script: &'a mut Script,
    /// By the position of the target.
    counts: BTreeMap<usize, Counts>,
    /// Restored JSON values that differ from their text.
    retyped: u64,
}

/// What happens to a row, in view of the others.
struct Assessment<'a> {
    decision: Decision<'a>,
    /// The keys of the rows that have to come first, and have no outcome yet.
    waits_for: Vec<Vec<u8>>,
    /// It needs a unique value that an earlier statement releases.
    follows_release: bool,
}

enum Step {
    Enter(Vec<u8>),
    /// With the position of the row among the waiting ones.
    Leave(usize),
}

/// The values that a row gets in some keys.
fn gained(keys: &UniqueKeys, change: &Change<'_>) -> Vec<Vec<u8>> {
    let values = |row: &Option<Values<'_>>| row.as_ref().map_or(Vec::new(), |row| keys.values(row));
    let (held, mut restored) = (values(&change.present), values(&change.restored));
    restored.retain(|value| !held.contains(value));
    restored
}

/// Returns the decision for a row that another one overrides, and the keys of the rows that release its unique values.
fn find_holders<'a>(
    journal: &Journal,
    edit: &Edit,
    change: &Change<'_>,
) -> Result<(Option<Decision<'a>>, Vec<Vec<u8>>), Failure> {
    let (target, mut releasing) = (journal.target(&edit.key)?, Vec::new());
    let restored = change.restored.as_ref();
    let identity = restored.and_then(|row| target.unique.identity(row));
    for value in gained(&target.unique, change) {
        let is_identity = identity.as_ref() == Some(&value);
        if let Some(holder) = journal.holder(&value)? {
            if releases(journal, &holder.key, &value)? {
                releasing.push(holder.key);
                continue;
            }
            // An earlier undo has inserted it, under a new `_tidb_rowid`.
            let is_same_row = is_identity
                && change.present.is_none()
                && restored.is_some_and(|row| holder.digest == digest(row));
            let changed = Ts::new(holder.changed);
            let decision = if is_same_row {
                Decision::Restored(changed)
            } else {
                Decision::Conflict(changed)
            };
            return Ok((Some(decision), Vec::new()));
        }
        if is_identity
            && let Some(deleted) = journal.release(&value)?.filter(|at| *at > edit.committed())
        {
            return Ok((Some(Decision::Conflict(deleted)), Vec::new()));
        }
    }
    Ok((None, releasing))
}

/// Returns whether the undo takes a unique value from the row with this key, unless a third row prevents it.
fn releases(journal: &Journal, key: &[u8], value: &[u8]) -> Result<bool, Failure> {
    let (Some(edit), target) = (journal.find(key)?, journal.target(key)?) else {
        return Ok(false);
    };
    let retains = |row: &Values<'_>| target.unique.values(row).iter().any(|it| it == value);
    Ok(match edit.decide(&target.definition, journal.scope)? {
        Decision::Restore(change) => !change.restored.as_ref().is_some_and(retains),
        Decision::Restored(_) | Decision::Conflict(_) => false,
    })
}

fn assess<'a>(journal: &'a Journal, edit: &'a Edit) -> Result<Assessment<'a>, Failure> {
    let target = journal.target(&edit.key)?;
    let mut found = Assessment {
        decision: edit.decide(&target.definition, journal.scope)?,
        waits_for: Vec::new(),
        follows_release: false,
    };
    let mut needed = Vec::new();
    if let Decision::Restore(change) = &found.decision {
        let (mut overridden, releasing) = find_holders(journal, edit, change)?;
        found.follows_release = !releasing.is_empty();
        needed = releasing;
        // Without its parent, a row would refer to nothing, or to a row that has taken the parent's key.
        for value in gained(&target.references, change) {
            needed.extend(journal.parent(&value)?.filter(|key| *key != edit.key));
        }
        match journal.check_foreign_keys(edit, change)? {
            Requirement::Children(children) => needed.extend(children),
            Requirement::Conflict(time) => {
                overridden = overridden.or(Some(Decision::Conflict(time)))
            }
        }
        let blocked = moves::blocked_by(journal, edit)?;
        if let Some(decision) = overridden.or(blocked.map(Decision::Conflict)) {
            (found.decision, needed) = (decision, Vec::new());
        }
    }
    for key in needed {
        match journal.outcome(&key)? {
            Some(Outcome::Undone) => {}
            Some(Outcome::Conflict(time)) => found.decision = Decision::Conflict(time),
            None => found.waits_for.push(key),
        }
    }
    if matches!(found.decision, Decision::Conflict(_)) {
        found.waits_for.clear();
    }
    found
        .waits_for
        .extend(edit.links().chain(&edit.parents).cloned());
    found.waits_for.extend(journal.children(&edit.key)?);
    Ok(found)
}

impl Writer<'_> {
    /// Gabow's algorithm finds the strongly connected components, each after those that it waits for.
    fn write_after_dependencies(&mut self, edit: &Edit) -> Result<(), Failure> {
        let journal = self.journal;
        let assessment = assess(journal, edit)?;
        if assessment.waits_for.is_empty() {
            return self.write_row(edit, assessment);
        }

        let mut steps = vec![Step::Enter(edit.key.clone())];
        let (mut waiting, mut positions) = (Vec::new(), HashMap::<Vec<u8>, usize>::new());
        let mut group_starts: Vec<usize> = Vec::new();
        while let Some(step) = steps.pop() {
            match step {
                Step::Enter(key) => {
                    if let Some(position) = positions.get(&key) {
                        while group_starts.last().is_some_and(|start| start > position) {
                            group_starts.pop();
                        }
                    } else if journal.outcome(&key)?.is_none() {
                        if waiting.len() == MAX_WAITING {
                            return Err(too_many(journal.target(&key)?));
                        }
                        let waits_for = assess(journal, &journal.edit(&key)?)?.waits_for;
                        steps.push(Step::Leave(waiting.len()));
                        steps.extend(waits_for.into_iter().map(Step::Enter));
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
                            let edit = journal.edit(key)?;
                            self.write_row(&edit, assess(journal, &edit)?)?;
                        }
                        _ => self.write_group(&group)?,
                    }
                }
                Step::Leave(_) => {}
            }
        }
        Ok(())
    }

    /// Writes the statement of a row that waits for no other, or records why it has none.
    fn write_row(&mut self, edit: &Edit, assessment: Assessment<'_>) -> Result<(), Failure> {
        let change = match assessment.decision {
            Decision::Restore(change) => change,
            Decision::Restored(_) => return self.skip(&edit.key, None),
            Decision::Conflict(time) => return self.skip(&edit.key, Some(time)),
        };
        if assessment.follows_release {
            self.script.end_batches()?;
        }
        let (target, key) = (self.journal.target(&edit.key)?, &edit.key);
        let statement = match (&change.present, &change.restored) {
            (Some(present), Some(restored)) => {
                Statement::update(target, key, [present, restored], change.is_partial)?
            }
            (None, Some(restored)) => Statement::insert_if_absent(target, key, restored)?,
            (Some(present), None) => Statement::delete(target, key, present)?,
            (None, None) => return self.skip(key, None),
        };
        self.count_retyped(&change, change.present.as_ref());
        self.script.add(statement, edit.encoded_len())?;
        self.record(key, &change)
    }

    fn write_group(&mut self, keys: &[Vec<u8>]) -> Result<(), Failure> {
        let journal = self.journal;
        let (mut conflict, mut restored_at, mut has_changes) = (None, None, false);
        for key in keys {
            match assess(journal, &journal.edit(key)?)?.decision {
                Decision::Restore(_) => has_changes = true,
                Decision::Restored(time) => restored_at = Some(time),
                Decision::Conflict(time) => conflict = conflict.or(Some(time)),
            }
        }
        // If only one half of a move looks restored, the row was deleted, or its old version was inserted beside it.
        let conflict = conflict.or(restored_at.filter(|_| has_changes));
        if conflict.is_some() || !has_changes {
            return keys.iter().try_for_each(|key| self.skip(key, conflict));
        }

        self.script.begin_group()?;
        for is_inserting in [false, true] {
            for key in keys {
                let (edit, target) = (journal.edit(key)?, journal.target(key)?);
                let Decision::Restore(change) = edit.decide(&target.definition, journal.scope)?
                else {
                    continue;
                };
                match (is_inserting, &change.present, &change.restored) {
                    (false, Some(row), _) => self
                        .script
                        .add(Statement::delete(target, key, row)?, edit.encoded_len())?,
                    (true, _, Some(row)) => self
                        .script
                        .add(Statement::insert(target, key, row)?, edit.encoded_len())?,
                    _ => {}
                }
                if is_inserting {
                    self.count_retyped(&change, None);
                    self.record(key, &change)?;
                }
            }
            self.script.end_batches()?;
        }
        self.script.end_group(keys.len())
    }

    fn counts_of(&mut self, key: &[u8]) -> Result<&mut Counts, Failure> {
        Ok(self.counts.entry(self.journal.position(key)?).or_default())
    }

    fn record(&mut self, key: &[u8], change: &Change<'_>) -> Result<(), Failure> {
        let counts = self.counts_of(key)?;
        match (&change.present, &change.restored) {
            (None, _) => counts.inserts += 1,
            (_, None) => counts.deletes += 1,
            _ => counts.updates += 1,
        }
        self.journal.set_outcome(key, Outcome::Undone)
    }

    /// Records a row without a statement: it is in conflict, or needs none.
    fn skip(&mut self, key: &[u8], conflict: Option<Ts>) -> Result<(), Failure> {
        let Some(changed) = conflict else {
            self.counts_of(key)?.already_restored += 1;
            return self.journal.set_outcome(key, Outcome::Undone);
        };
        self.counts_of(key)?.conflicts += 1;
        // Zero would mean that there is none.
        let changed = changed.max(self.journal.edit(key)?.committed());
        self.journal.set_outcome(key, Outcome::Conflict(changed))
    }

    /// An update assigns only what differs from `current`.
    fn count_retyped(&mut self, change: &Change<'_>, current: Option<&Values<'_>>) {
        for (position, value) in change.restored.iter().flatten().enumerate() {
            let is_assigned = current.is_none_or(|row| row[position] != *value);
            if is_assigned && matches!(value, Value::Json(json) if !json.survives_as_text()) {
                self.retyped += 1;
            }
        }
    }
}
