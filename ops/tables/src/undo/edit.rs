//! What the undone changes did to one row, and what can be done about it.

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_rows::catalog::Column;
use pitr_rows::value::Value;
use prost::Message;

use super::Scope;
use crate::changes::Definition;

/// The decoded columns of a row.
pub(super) type Values<'a> = Vec<Value<'a>>;

/// The history of a key since the time to restore. Rows are as stored, and `None` if there was none.
#[derive(Clone, Message)]
pub(super) struct Edit {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Newest first. There is at least one.
    #[prost(message, repeated, tag = "2")]
    pub steps: Vec<Step>,
    /// The row at the end of the archive, if it was changed after the newest step.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub latest: Option<Vec<u8>>,
    /// The key to which its old row was [moved](super::moves).
    #[prost(bytes = "vec", optional, tag = "4")]
    pub moved_to: Option<Vec<u8>>,
    /// The key from which its wrong row came.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub moved_from: Option<Vec<u8>>,
    /// The edit at `moved_to`, if valid changes of the row there are to be carried back.
    #[prost(message, optional, boxed, tag = "6")]
    pub destination: Option<Box<Edit>>,
    /// The rows whose new key has cascaded to this one, and which it still refers to.
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub parents: Vec<Vec<u8>>,
    /// The sets of rows that it belongs to, in which it is not known [which has moved where](super::moves).
    #[prost(bytes = "vec", repeated, tag = "8")]
    pub ambiguous_sets: Vec<Vec<u8>>,
}

/// Consecutive changes that are undone.
#[derive(Clone, Message)]
pub(super) struct Step {
    #[prost(bytes = "vec", optional, tag = "1")]
    pub before: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "2")]
    pub after: Option<Vec<u8>>,
    /// The commit of the last of them.
    #[prost(uint64, tag = "3")]
    pub committed: u64,
    /// The next change, which is a valid one; zero if there is none.
    #[prost(uint64, tag = "4")]
    pub changed: u64,
    /// The row was deleted later, so one that has its key now may be another.
    #[prost(bool, tag = "5")]
    pub was_deleted: bool,
}

/// What an undo does with a row, if no other row is in the way.
pub(super) enum Decision<'a> {
    Restore(Change<'a>),
    /// It has its old values again, since this change.
    Restored(Ts),
    /// It would lose this change.
    Conflict(Ts),
}

/// The effect of the statement for a row.
pub(super) struct Change<'a> {
    pub present: Option<Values<'a>>,
    pub restored: Option<Values<'a>>,
    /// Columns that are not restored may have any value when the statement runs.
    pub is_partial: bool,
}

impl Edit {
    /// The row before the undone changes.
    pub fn old(&self) -> Option<&[u8]> {
        self.steps.last()?.before.as_deref()
    }

    /// The row after them.
    pub fn wrong(&self) -> Option<&[u8]> {
        self.steps.first()?.after.as_deref()
    }

    /// The row at the end of the archive.
    pub fn present(&self) -> Option<&[u8]> {
        if self.is_changed_again() {
            self.latest.as_deref()
        } else {
            self.wrong()
        }
    }

    /// The commit of the last undone change.
    pub fn committed(&self) -> Ts {
        Ts::new(self.steps.first().map_or(0, |step| step.committed))
    }

    fn is_changed_again(&self) -> bool {
        self.steps.first().is_some_and(|step| step.changed != 0)
    }

    pub fn is_deletion(&self) -> bool {
        self.old().is_some() && self.wrong().is_none()
    }

    pub fn is_insertion(&self) -> bool {
        self.old().is_none() && self.wrong().is_some()
    }

    /// The keys with which it is restored, or not at all.
    pub fn links(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.moved_to.iter().chain(&self.moved_from)
    }

    /// Returns whether it is still the row that was moved here, with valid changes of some columns.
    pub fn is_updated_move(&self) -> bool {
        let is_updated = |step: &Step| step.changed != 0 && !step.was_deleted;
        self.moved_from.is_some() && matches!(&self.steps[..], [step] if is_updated(step))
    }

    /// Takes back one step after the other. Only values count: a change that was reverted is no conflict.
    pub fn decide<'a>(
        &'a self,
        definition: &'a Definition,
        scope: Scope,
    ) -> Result<Decision<'a>, Failure> {
        let columns = definition.decoder.columns();
        let decode = |stored: Option<&'a [u8]>| definition.decode_optional(&self.key, stored);
        let present = decode(self.present())?;
        let is_moved = self.links().next().is_some();
        let (mut row, mut is_partial, mut last_change) = (present.clone(), true, Ts::ZERO);

        for step in &self.steps {
            let [before, after] = [step.before.as_deref(), step.after.as_deref()].map(decode);
            let (before, after) = (before?, after?);
            last_change = last_change.max(Ts::new(step.changed));
            let by_column = scope == Scope::Columns && !is_moved && !step.was_deleted;
            if let (true, Some(row), Some(before), Some(after)) =
                (by_column, &mut row, &before, &after)
            {
                if !replay(columns, row, after, before) {
                    return Ok(Decision::Conflict(last_change));
                }
                continue;
            }

            // A row that was inserted and deleted again has been deleted on purpose.
            let is_as_left = row == after && !(after.is_none() && step.changed != 0);
            let is_carried = scope == Scope::Columns && self.is_updated_move();
            if !(is_as_left || is_carried || row == before) {
                return Ok(Decision::Conflict(last_change));
            }
            (row, is_partial) = (before, false);
        }

        if row == present {
            return Ok(Decision::Restored(last_change));
        }
        if let (Some(moved), Some(row)) = (&self.destination, &mut row) {
            let decode = |stored| definition.decode_optional(&moved.key, stored);
            let (wrong, present) = (decode(moved.wrong())?, decode(moved.present())?);
            let changes = wrong.as_ref().zip(present.as_ref());
            if !changes.is_some_and(|(wrong, present)| carry(columns, row, wrong, present)) {
                let changed = moved.steps.first().map_or(0, |step| step.changed);
                return Ok(Decision::Conflict(Ts::new(changed)));
            }
        }
        Ok(Decision::Restore(Change {
            present,
            restored: row,
            is_partial,
        }))
    }
}

/// Applies the change from one version to another to `row`. Returns false if one of the changed columns has a third value there.
///
/// A column that is `ON UPDATE CURRENT_TIMESTAMP` changes with every other one, so it may have a third value, and keeps it.
fn replay<'a>(
    columns: &[Column],
    row: &mut Values<'a>,
    from: &Values<'a>,
    to: &Values<'a>,
) -> bool {
    let changed = || (0..columns.len()).filter(|at| from[*at] != to[*at]);
    let is_derived = |at: usize| columns[at].is_generated() || columns[at].is_on_update_now();
    let has_own_change = changed().any(|at| !is_derived(at));
    let is_overwritten = |at: usize| row[at] != from[at] && row[at] != to[at];
    if changed().any(|at| is_overwritten(at) && !(has_own_change && is_derived(at))) {
        return false;
    }
    // The row was repaired, and its time of change says when.
    if has_own_change && changed().all(|at| is_derived(at) || row[at] == to[at]) {
        return true;
    }
    for at in changed() {
        if row[at] == from[at] {
            row[at] = to[at].clone();
        }
    }
    true
}

/// Like [`replay`] for a valid change, whose derived columns always apply.
fn carry<'a>(columns: &[Column], row: &mut Values<'a>, from: &Values<'a>, to: &Values<'a>) -> bool {
    for at in (0..columns.len()).filter(|at| columns[*at].is_on_update_now()) {
        if from[at] != to[at] {
            row[at] = from[at].clone();
        }
    }
    replay(columns, row, from, to)
}
