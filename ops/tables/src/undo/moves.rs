//! Finds the rows that were moved to another key, and links the edits of both keys, so that they are undone together or not at all.
//!
//! TiDB logs a change of a clustered primary key, or of the partition, as a deletion and an insertion. If another row takes the old key,
//! as after `SET id = id + 1`, that key shows an update. Nothing records which halves belong together, so they are matched by content:
//!
//! 1. Rows whose other columns are all equal.
//! 2. Of the remaining ones, those that are equal in the [columns that the statement has left](super::similarity). That is repeated,
//!    because several statements may have left different ones.
//! 3. If they have none in common but are equally many, all of them.
//!
//! Equal candidates are matched in the order of their keys. That guess does no harm if all of them are restored. If one is not, or has
//! later changes to carry back, the wrong rows might be restored, so all of them are conflicts.

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_rows::sql::identifier;

use super::Scope;
use super::edit::{Decision, Edit, Values};
use super::journal::{Journal, MOVES};
use super::order::{MAX_WAITING, too_many};
use super::similarity::{Common, Comparison};
use super::target::{Target, digest};
use crate::changes::spill::{Entry, pack, unpack};

/// The rounds of step 2.
const MAX_ROUNDS: u8 = 3;

/// A round and a fingerprint that several linked rows have.
const AMBIGUOUS: u8 = MOVES;
/// Those of them whose rows are all conflicts, and the change that causes that.
const BLOCKED: u8 = MOVES + 1;

/// The sections of the journal for one round of matching.
#[derive(Clone, Copy)]
struct Round {
    /// For the key of an old row, that to which its content went, and the reverse. The fingerprint and a byte follow, which says whether
    /// it is the only match.
    matches: [u8; 2],
    /// The old and the new rows, by their fingerprint and their key.
    fingerprints: [u8; 2],
}

impl Round {
    fn new(number: u8) -> Self {
        let first = BLOCKED + 1 + 4 * number;
        Round {
            matches: [first, first + 1],
            fingerprints: [first + 2, first + 3],
        }
    }

    /// Names the rows with one fingerprint.
    fn set_of(self, fingerprint: &[u8]) -> Vec<u8> {
        [&self.matches[..1], fingerprint].concat()
    }
}

/// The sides of a match.
const OLD: usize = 0;
const NEW: usize = 1;

/// The position of a table, a commit, and a [`digest`].
const FINGERPRINT_BYTES: usize = 8 + 8 + 16;

/// See the module.
pub(super) fn link(journal: &Journal) -> Result<(), Failure> {
    let columns: Vec<_> = journal.targets.iter().map(content_columns).collect();
    let (round, mut has_halves) = (Round::new(0), false);
    for edit in journal.edits() {
        let edit = edit?;
        let position = journal.position(&edit.key)?;
        let is_half = open_end(&edit).is_some();
        has_halves |= is_half && columns[position].is_some();
        if let Some(columns) = columns[position].as_ref().filter(|it| !it.is_empty())
            && (is_half || is_clustered(&journal.targets[position]))
        {
            add_fingerprints(journal, round, &edit, columns)?;
        }
    }
    match_fingerprints(journal, round)?;
    if has_halves {
        link_chains(journal, round)?;
    }
    if journal.scope != Scope::Deletions {
        link_cycles(journal, round)?;
    }
    for number in 1..=MAX_ROUNDS {
        if !has_halves || !link_similar(journal, Round::new(number), &columns)? {
            break;
        }
    }
    Ok(())
}

/// Otherwise a row cannot take the key of another one.
fn is_clustered(target: &Target) -> bool {
    target.definition.table.info.is_clustered()
}

/// The old and the new row of an edit, unless they are matched already.
fn unmatched(edit: &Edit) -> [Option<&[u8]>; 2] {
    [
        edit.old().filter(|_| edit.moved_to.is_none()),
        edit.wrong().filter(|_| edit.moved_from.is_none()),
    ]
}

/// The side of a row that has left its key, or has come to it, without a match. In a plain update, neither is known.
fn open_end(edit: &Edit) -> Option<usize> {
    match unmatched(edit) {
        [Some(_), None] => Some(OLD),
        [None, Some(_)] => Some(NEW),
        _ => None,
    }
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
    round: Round,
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
    let [old, wrong] = unmatched(edit).map(|stored| {
        let row = target.definition.decode_optional(&edit.key, stored)?;
        Ok::<_, Failure>(row.map(|row| digest(columns.iter().map(|at| &row[*at]))))
    });
    let (old, wrong) = (old?, wrong?);
    if old == wrong {
        return Ok(());
    }
    for (section, content) in round.fingerprints.into_iter().zip([old, wrong]) {
        if let Some(content) = content {
            let entry = [&pack(&[position as u64, commit])[..], &content, &edit.key].concat();
            journal.spill.put(section, &entry, Vec::new())?;
        }
    }
    Ok(())
}

/// Records the pairs of an old and a new row with one fingerprint.
fn match_fingerprints(journal: &Journal, round: Round) -> Result<(), Failure> {
    let key =
        |entry: Option<Result<Entry, Failure>>| Ok::<_, Failure>(entry.transpose()?.map(|it| it.0));
    let [mut olds, mut news] = round.fingerprints.map(|it| journal.spill.entries(it));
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
            let flagged =
                |key: &[u8]| [key, print, &[u8::from(!is_repeated && previous != print)]].concat();
            journal.spill.put(round.matches[OLD], from, flagged(to))?;
            journal.spill.put(round.matches[NEW], to, flagged(from))?;
            previous = print.to_vec();
            [old, new] = next;
        }
    }
    Ok(())
}

struct Match {
    key: Vec<u8>,
    /// The fingerprint, if there were several candidates.
    ambiguous: Option<Vec<u8>>,
}

/// Follows the match of one side of a key once.
fn take_match(
    journal: &Journal,
    round: Round,
    side: usize,
    key: &[u8],
) -> Result<Option<Match>, Failure> {
    let Some(mut other) = journal.spill.get(round.matches[side], key)? else {
        return Ok(None);
    };
    let is_unique = other.pop() == Some(1);
    let fingerprint = other.split_off(other.len().saturating_sub(FINGERPRINT_BYTES));
    journal.spill.remove(round.matches[side], key)?;
    journal.spill.remove(round.matches[1 - side], &other)?;
    Ok(Some(Match {
        key: other,
        ambiguous: (!is_unique).then_some(fingerprint),
    }))
}

/// Updates alone can match by chance, as after `SET n = n + 1`. Moves leave a key empty, or fill an empty one. Returns whether there
/// were any.
fn link_chains(journal: &Journal, round: Round) -> Result<bool, Failure> {
    let mut has_linked = false;
    for edit in journal.edits() {
        let edit = edit?;
        let Some(side) = open_end(&edit) else {
            continue;
        };
        let mut key = edit.key;
        while let Some(Match {
            key: other,
            ambiguous,
        }) = take_match(journal, round, side, &key)?
        {
            if let Some(fingerprint) = ambiguous {
                journal
                    .spill
                    .put(AMBIGUOUS, &round.set_of(&fingerprint), Vec::new())?;
            }
            if side == OLD {
                connect(journal, &key, &other)?;
            } else {
                connect(journal, &other, &key)?;
            }
            (key, has_linked) = (other, true);
        }
    }
    mark_ambiguous(journal, round)?;
    Ok(has_linked)
}

/// Marks every candidate of an ambiguous move, also one that was left over.
fn mark_ambiguous(journal: &Journal, round: Round) -> Result<(), Failure> {
    if journal.spill.entries(AMBIGUOUS).next().is_none() {
        return Ok(());
    }
    for section in round.fingerprints {
        for entry in journal.spill.entries(section) {
            let (entry, _) = entry?;
            let (fingerprint, key) = entry.split_at(FINGERPRINT_BYTES);
            let set = round.set_of(fingerprint);
            if journal.spill.get(AMBIGUOUS, &set)?.is_none() {
                continue;
            }
            let mut edit = journal.edit(key)?;
            if open_end(&edit).is_some() || edit.links().next().is_some() {
                edit.ambiguous_sets.push(set);
                journal.store(&edit)?;
            }
        }
    }
    Ok(())
}

/// Finds the ambiguous sets in which it matters which row has moved where.
pub(super) fn block_ambiguous(
    journal: &Journal,
    decide: impl for<'e> Fn(&'e Journal, &'e Edit) -> Result<Decision<'e>, Failure>,
) -> Result<(), Failure> {
    if journal.spill.entries(AMBIGUOUS).next().is_none() {
        return Ok(());
    }
    for edit in journal.edits() {
        let edit = edit?;
        if edit.ambiguous_sets.is_empty() {
            continue;
        }
        let obstacle = match decide(journal, &edit)? {
            Decision::Conflict(time) => Some(time),
            // An interrupted undo has restored both halves of some moves.
            Decision::Restored(time) => {
                let mut is_half_restored = false;
                for key in edit.links() {
                    let other = journal.edit(key)?;
                    is_half_restored |= !matches!(decide(journal, &other)?, Decision::Restored(_));
                }
                is_half_restored.then_some(time)
            }
            // The rows that are taken for moved ones stay, so this one may come back as a duplicate.
            Decision::Restore(_) if journal.scope == Scope::Deletions => Some(edit.committed()),
            Decision::Restore(_) => {
                let step = edit.destination.as_ref().and_then(|it| it.steps.first());
                step.map(|step| Ts::new(step.changed))
            }
        };
        if let Some(time) = obstacle {
            for set in &edit.ambiguous_sets {
                journal.spill.put(BLOCKED, set, pack(&[time.get()]))?;
            }
        }
    }
    Ok(())
}

/// The change because of which an ambiguous set of this row is not restored.
pub(super) fn blocked_by(journal: &Journal, edit: &Edit) -> Result<Option<Ts>, Failure> {
    for set in &edit.ambiguous_sets {
        if let Some(stored) = journal.spill.get(BLOCKED, set)? {
            let ([time], _) = unpack(&stored)?;
            return Ok(Some(Ts::new(time)));
        }
    }
    Ok(None)
}

/// Rows that have exchanged their keys. Only distinct contents show that: `SET flag = 1 - flag` exchanges values too.
fn link_cycles(journal: &Journal, round: Round) -> Result<(), Failure> {
    for entry in journal.spill.entries(round.matches[OLD]) {
        let (first, _) = entry?;
        let (mut key, mut cycle, mut length) = (first.clone(), vec![first.clone()], 0);
        while let Some(Match {
            key: next,
            ambiguous: None,
        }) = take_match(journal, round, OLD, &key)?
        {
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

/// Step 2 or 3. Returns whether it has linked any rows.
fn link_similar(
    journal: &Journal,
    round: Round,
    content: &[Option<Vec<usize>>],
) -> Result<bool, Failure> {
    let mut ends = vec![[0; 2]; content.len()];
    for edit in journal.edits() {
        let edit = edit?;
        let position = journal.position(&edit.key)?;
        if let Some(side) = open_end(&edit).filter(|_| content[position].is_some()) {
            ends[position][side] += 1;
        }
    }
    let is_open = |position: usize| !ends[position].contains(&0);
    if !(0..ends.len()).any(is_open) {
        return Ok(false);
    }
    let for_each_candidate = |visit: &mut dyn FnMut(usize, &Edit) -> Result<(), Failure>| {
        for edit in journal.edits() {
            let edit = edit?;
            let position = journal.position(&edit.key)?;
            let may_have_moved =
                open_end(&edit).is_some() || is_clustered(&journal.targets[position]);
            if is_open(position) && may_have_moved {
                visit(position, &edit)?;
            }
        }
        Ok::<_, Failure>(())
    };

    let mut comparisons: Vec<_> = ends.iter().map(|_| Comparison::default()).collect();
    let passes: [fn(&mut Comparison, &Values<'_>, bool); 3] = [
        Comparison::add,
        |comparison, row, _| comparison.count(row),
        |comparison, row, _| comparison.compare(row),
    ];
    for (number, pass) in passes.into_iter().enumerate() {
        for_each_candidate(&mut |position, edit| {
            // The side with fewer ends has fewer rows that were really deleted or inserted.
            let sampled = usize::from(ends[position][NEW] < ends[position][OLD]);
            let side = if number == 0 { sampled } else { 1 - sampled };
            let definition = &journal.targets[position].definition;
            if let Some(row) = definition.decode_optional(&edit.key, unmatched(edit)[side])? {
                pass(&mut comparisons[position], &row, open_end(edit).is_some());
            }
            Ok(())
        })?;
    }

    let common: Vec<_> = comparisons.iter().map(Comparison::finish).collect();
    for_each_candidate(&mut |position, edit| {
        let Common {
            columns,
            identified,
        } = &common[position];
        let is_evidence = if journal.scope == Scope::Deletions {
            // A false match would leave a deleted row out.
            *identified > 1 && 2 * columns.len() >= content[position].as_ref().map_or(0, Vec::len)
        } else {
            !columns.is_empty() || ends[position][OLD] == ends[position][NEW]
        };
        if is_evidence && (open_end(edit).is_some() || *identified > 0) {
            add_fingerprints(journal, round, edit, columns)?;
        }
        Ok(())
    })?;
    match_fingerprints(journal, round)?;
    link_chains(journal, round)
}
