//! Finds the rows that were moved to another key, and links the edits of both keys, so that they are undone together or not at all.
//!
//! TiDB logs a change of a clustered primary key, or of the partition, as a deletion and an insertion. If another row takes the old key,
//! as after `SET id = id + 1`, that key shows an update. Nothing records which halves belong together, so they are matched by content:
//!
//! 1. Rows whose other columns are all equal.
//! 2. Of the remaining deletions and insertions, those that are equal in the columns which most of them have in common.
//! 3. If they have none in common but are equally many, all of them.
//!
//! Equal candidates are matched in the order of their keys. A false match only makes two rows share a conflict.

use std::collections::HashMap;

use pitr_failure::Failure;
use pitr_rows::sql::identifier;

use super::Scope;
use super::edit::{Edit, Values};
use super::journal::{Journal, MOVES};
use super::order::{MAX_WAITING, too_many};
use super::target::{Target, digest};
use crate::changes::spill::{Entry, pack};

/// The key of a row, and that to which its content went. The last byte says whether other rows had the same content.
const SUCCESSORS: u8 = MOVES;
/// The reverse.
const PREDECESSORS: u8 = MOVES + 1;
/// Each of these sections has the old rows, and the next one the new rows: by their fingerprint and their key.
const BY_CONTENT: u8 = MOVES + 2;
const BY_COMMON_COLUMNS: u8 = MOVES + 4;

/// The position of a table, a commit, and a [`digest`].
const FINGERPRINT_BYTES: usize = 8 + 8 + 16;
/// The rows of a table by which its common columns are chosen.
const SAMPLE_ROWS: usize = 256;

/// See the module.
pub(super) fn link(journal: &Journal) -> Result<(), Failure> {
    let columns: Vec<_> = journal.targets.iter().map(content_columns).collect();
    let mut has_halves = false;
    for edit in journal.edits() {
        let edit = edit?;
        let position = journal.position(&edit.key)?;
        let is_half = edit.is_deletion() || edit.is_insertion();
        let is_clustered = journal.targets[position]
            .definition
            .table
            .info
            .is_clustered();
        has_halves |= is_half && columns[position].is_some();
        if let Some(columns) = columns[position].as_ref().filter(|it| !it.is_empty())
            && (is_half || is_clustered)
        {
            add_fingerprints(journal, BY_CONTENT, &edit, columns)?;
        }
    }
    match_fingerprints(journal, BY_CONTENT, |from, to, is_unique| {
        let flagged = |key: &[u8]| [key, &[u8::from(is_unique)]].concat();
        journal.spill.put(SUCCESSORS, from, flagged(to))?;
        journal.spill.put(PREDECESSORS, to, flagged(from))
    })?;

    if has_halves {
        link_chains(journal)?;
    }
    if journal.scope == Scope::Deletions {
        return Ok(());
    }
    link_cycles(journal)?;
    if has_halves {
        link_similar(journal, &columns)?;
    }
    Ok(())
}

/// The columns that a move need not change; `None` if the rows of the table cannot move.
fn content_columns(target: &Target) -> Option<Vec<usize>> {
    let (info, decoder) = (&target.definition.table.info, &target.definition.decoder);
    let partitioning = info.partition.as_ref().filter(|it| it.enable);
    if !info.is_clustered() && partitioning.is_none() {
        return None;
    }
    let is_content = |at: &usize| {
        let column = &decoder.columns()[*at];
        let selects_partition = partitioning.is_some_and(|it| {
            it.expr
                .to_lowercase()
                .contains(&identifier(&column.name.lower))
                || it
                    .columns
                    .iter()
                    .any(|name| name.lower == column.name.lower)
        });
        let is_handle = info.is_clustered() && decoder.primary_key().contains(at);
        !(is_handle || selects_partition || column.is_generated() || column.is_on_update_now())
    };
    Some((0..decoder.columns().len()).filter(is_content).collect())
}

fn add_fingerprints(
    journal: &Journal,
    section: u8,
    edit: &Edit,
    columns: &[usize],
) -> Result<(), Failure> {
    let position = journal.position(&edit.key)?;
    let target = &journal.targets[position];
    // Both halves of a move have one commit, unless the row has moved again.
    let spans_commits = target.has_repeated_changes && journal.scope != Scope::Deletions;
    let commit = if spans_commits {
        0
    } else {
        edit.committed().get()
    };
    let [old, wrong] = [edit.old(), edit.wrong()].map(|stored| {
        let row = target.definition.decode_optional(&edit.key, stored)?;
        Ok::<_, Failure>(row.map(|row| digest(columns.iter().map(|at| &row[*at]))))
    });
    let (old, wrong) = (old?, wrong?);
    if old == wrong {
        return Ok(());
    }
    for (section, content) in [(section, old), (section + 1, wrong)] {
        if let Some(content) = content {
            let entry = [&pack(&[position as u64, commit])[..], &content, &edit.key].concat();
            journal.spill.put(section, &entry, Vec::new())?;
        }
    }
    Ok(())
}

/// Passes on the keys of an old and a new row with one fingerprint, and whether no other row has it.
fn match_fingerprints(
    journal: &Journal,
    section: u8,
    mut matched: impl FnMut(&[u8], &[u8], bool) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let key =
        |entry: Option<Result<Entry, Failure>>| Ok::<_, Failure>(entry.transpose()?.map(|it| it.0));
    let [mut olds, mut news] = [section, section + 1].map(|it| journal.spill.entries(it));
    let (mut old, mut new, mut previous) = (key(olds.next())?, key(news.next())?, Vec::new());
    while let (Some(from), Some(to)) = (&old, &new) {
        let ((print, from), (other, to)) = (
            from.split_at(FINGERPRINT_BYTES),
            to.split_at(FINGERPRINT_BYTES),
        );
        if print < other {
            old = key(olds.next())?;
        } else if print > other {
            new = key(news.next())?;
        } else {
            let next = [key(olds.next())?, key(news.next())?];
            let is_repeated = next.iter().flatten().any(|it| it.starts_with(print));
            matched(from, to, !is_repeated && previous != print)?;
            previous = print.to_vec();
            [old, new] = next;
        }
    }
    Ok(())
}

/// Follows a match once.
fn take_match(
    journal: &Journal,
    section: u8,
    key: &[u8],
) -> Result<Option<(Vec<u8>, bool)>, Failure> {
    let Some(mut other) = journal.spill.get(section, key)? else {
        return Ok(None);
    };
    let is_unique = other.pop() == Some(1);
    let reverse = SUCCESSORS + PREDECESSORS - section;
    journal.spill.remove(section, key)?;
    journal.spill.remove(reverse, &other)?;
    Ok(Some((other, is_unique)))
}

/// Updates alone can match by chance, as after `SET n = n + 1`. Moves leave a key empty, or fill an empty one.
fn link_chains(journal: &Journal) -> Result<(), Failure> {
    for edit in journal.edits() {
        let edit = edit?;
        let section = match (edit.is_deletion(), edit.is_insertion()) {
            (true, _) => SUCCESSORS,
            (_, true) => PREDECESSORS,
            _ => continue,
        };
        let mut key = edit.key;
        while let Some((other, _)) = take_match(journal, section, &key)? {
            if section == SUCCESSORS {
                connect(journal, &key, &other)?;
            } else {
                connect(journal, &other, &key)?;
            }
            key = other;
        }
    }
    Ok(())
}

/// Rows that have exchanged their keys. Only distinct contents show that: `SET flag = 1 - flag` exchanges values too.
fn link_cycles(journal: &Journal) -> Result<(), Failure> {
    for entry in journal.spill.entries(SUCCESSORS) {
        let (first, _) = entry?;
        let (mut key, mut cycle, mut length) = (first.clone(), vec![first.clone()], 0);
        while let Some((next, true)) = take_match(journal, SUCCESSORS, &key)? {
            length += 1;
            if length <= MAX_WAITING {
                cycle.push(next.clone());
            }
            key = next;
        }
        if length == 0 || key != first {
            continue;
        }
        if length > MAX_WAITING {
            return Err(too_many(journal.target(&first)?));
        }
        for (from, to) in cycle.iter().zip(&cycle[1..]) {
            connect(journal, from, to)?;
        }
    }
    Ok(())
}

fn connect(journal: &Journal, from: &[u8], to: &[u8]) -> Result<(), Failure> {
    let (mut source, mut destination) = (journal.edit(from)?, journal.edit(to)?);
    source.moved_to = Some(to.to_vec());
    destination.moved_from = Some(from.to_vec());
    if journal.scope == Scope::Columns && destination.is_updated_move() {
        source.destination = Some(Box::new(Edit {
            destination: None,
            ..destination.clone()
        }));
    }
    journal.store(&source)?;
    journal.store(&destination)
}

/// The deletions and insertions of a table that have no match yet.
#[derive(Clone, Default)]
struct Remainder {
    deleted: usize,
    inserted: usize,
    /// The size of a sample of the smaller side.
    sampled: usize,
    /// How many rows of the sample have a value in a column, until it is found on the other side.
    unmatched: HashMap<(usize, [u8; 16]), usize>,
}

impl Remainder {
    fn is_in_sample_side(&self, edit: &Edit) -> bool {
        edit.is_deletion() == (self.deleted <= self.inserted)
    }

    fn add_to_sample(&mut self, row: &Values<'_>) {
        self.sampled += 1;
        for (at, value) in row.iter().enumerate() {
            *self.unmatched.entry((at, digest([value]))).or_default() += 1;
        }
    }

    /// `None` if the rows are not to be matched.
    fn common_columns(&self, target: &Target) -> Option<Vec<usize>> {
        let columns = target.definition.decoder.columns();
        let mut missing = vec![0; columns.len()];
        for ((at, _), rows) in &self.unmatched {
            missing[*at] += rows;
        }
        let is_common = |at: &usize| 2 * missing[*at] <= self.sampled;
        let common: Vec<_> = (0..columns.len()).filter(is_common).collect();
        (self.sampled > 0 && (!common.is_empty() || self.deleted == self.inserted))
            .then_some(common)
    }
}

fn link_similar(journal: &Journal, content: &[Option<Vec<usize>>]) -> Result<(), Failure> {
    let for_each_half = |visit: &mut dyn FnMut(usize, &Edit) -> Result<(), Failure>| {
        for edit in journal.edits() {
            let edit = edit?;
            let position = journal.position(&edit.key)?;
            let is_half = edit.is_deletion() || edit.is_insertion();
            if is_half && edit.links().next().is_none() && content[position].is_some() {
                visit(position, &edit)?;
            }
        }
        Ok::<_, Failure>(())
    };
    let mut remainders = vec![Remainder::default(); content.len()];
    for_each_half(&mut |position, edit| {
        remainders[position].deleted += usize::from(edit.is_deletion());
        remainders[position].inserted += usize::from(edit.is_insertion());
        Ok(())
    })?;
    if remainders.iter().all(|it| it.deleted.min(it.inserted) == 0) {
        return Ok(());
    }

    for is_sampling in [true, false] {
        for_each_half(&mut |position, edit| {
            let remainder = &mut remainders[position];
            let is_full = is_sampling && remainder.sampled == SAMPLE_ROWS;
            if is_full || remainder.is_in_sample_side(edit) != is_sampling {
                return Ok(());
            }
            let stored = edit.old().or(edit.wrong()).unwrap_or_default();
            let row = journal.targets[position]
                .definition
                .decode(&edit.key, stored)?;
            if is_sampling {
                remainder.add_to_sample(&row);
                return Ok(());
            }
            for (at, value) in row.iter().enumerate() {
                remainder.unmatched.remove(&(at, digest([value])));
            }
            Ok(())
        })?;
    }

    let tables = remainders.iter().zip(&journal.targets);
    let columns: Vec<_> = tables
        .map(|(it, target)| it.common_columns(target))
        .collect();
    for_each_half(&mut |position, edit| match &columns[position] {
        Some(columns) => add_fingerprints(journal, BY_COMMON_COLUMNS, edit, columns),
        None => Ok(()),
    })?;
    match_fingerprints(journal, BY_COMMON_COLUMNS, |from, to, _| {
        connect(journal, from, to)
    })
}
