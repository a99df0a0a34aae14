//! Collects the history of each row that the undone changes have reached, and which rows have the unique values that it may need.

mod orphans;

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_queries::scan::VersionSpan;
use pitr_rows::keys::split_row_key;
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

pub(super) use self::orphans::Requirement;
use super::bounds::NearMisses;
use super::edit::{Edit, Step};
use super::order::{MAX_WAITING, too_many};
use super::target::{Target, digest};
use super::{Request, Scope, Selection, moves};
use crate::changes::spill::{Spill, damaged, pack, unpack};
use crate::changes::{Collector, TransactionId};
use crate::{Table, Zone};

/// The transactions whose other tables are looked up.
pub(super) const MAX_TRANSACTIONS: usize = 1_000;

/// The key of a row, and its [`Edit`].
const EDITS: u8 = 0;
/// A unique value, and its [`Holder`].
const HOLDERS: u8 = 1;
/// The value of a key that identifies a row, and the last valid change that took it from one.
const RELEASES: u8 = 2;
/// The key of a row, and the time of the change with which it conflicts, or zero if it has none.
const OUTCOMES: u8 = 3;
/// A value to which foreign keys refer, and the key of the row that has lost it.
const PARENTS: u8 = 4;
/// The key of a row, and that of one to which its new key has cascaded.
const CHILDREN: u8 = 5;
/// The identity of an inserted row, and its key.
const INSERTED: u8 = 6;
/// A value of a foreign key and the key of a changed row that has it at the end of the archive, and the last change of that row.
const REFERRERS: u8 = 7;
/// A value to which foreign keys refer, and a change that took it from a row.
const WITHDRAWN: u8 = 8;
/// Such a value that a changed row has at the end of the archive.
const OFFERED: u8 = 9;
/// This section and the following ones belong to [`moves`].
pub(super) const MOVES: u8 = 10;

/// A row that has changed since the time to restore, and has a certain unique value at the end of the archive.
#[derive(Message)]
pub(super) struct Holder {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Its last change.
    #[prost(uint64, tag = "2")]
    pub changed: u64,
    /// The [`digest`] of its columns.
    #[prost(bytes = "vec", tag = "3")]
    pub digest: Vec<u8>,
}

/// What was decided for an [`Edit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Undone,
    Conflict(Ts),
}

/// The row whose versions are arriving.
#[derive(Default)]
struct Current {
    edit: Edit,
    /// Whether a version has arrived that changed the row, and whether the previous one is undone.
    has_changes: bool,
    is_in_step: bool,
    /// The oldest valid change so far, and whether any has deleted the row.
    changed: Ts,
    was_deleted: bool,
}

/// See the module.
pub(super) struct Journal {
    pub targets: Vec<Target>,
    pub scope: Scope,
    pub near_misses: NearMisses,
    /// The undone transactions; one more than [`MAX_TRANSACTIONS`] at most.
    pub transactions: BTreeSet<TransactionId>,
    /// The deleted rows that [`Scope::Deletions`] leaves out, because they exist under another key.
    pub moved_rows: u64,
    pub spill: Spill,
    /// The first so many targets are undone. The others are their parents and children.
    undone_targets: usize,
    /// The position of the target of each physical id.
    positions: BTreeMap<i64, usize>,
    selection: Selection,
    current: Current,
}

impl Collector for Journal {
    fn add(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        let is_undone = self.position(version.key)? < self.undone_targets;
        if is_undone {
            self.near_misses.add(&self.selection, version.committed);
        }
        if version.committed <= self.selection.period()[0] {
            return Ok(());
        }
        if version.key != self.current.edit.key {
            self.store_current()?;
            self.current.edit.key = version.key.to_vec();
        }
        let (key, earlier, value) = (version.key, version.earlier, version.value);
        if !self.target(key)?.definition.differ(key, earlier, value)? {
            return Ok(());
        }

        let is_newest = !std::mem::replace(&mut self.current.has_changes, true);
        self.add_references(version, is_newest)?;
        if !is_undone {
            return Ok(());
        }
        if is_newest {
            self.current.edit.latest = value.map(<[u8]>::to_vec);
            self.add_holder(version)?;
        }
        if self.is_selected(version)? {
            return self.add_undone(version);
        }
        self.current.is_in_step = false;
        self.current.changed = version.committed;
        self.current.was_deleted |= value.is_none();
        self.add_release(version)
    }
}

impl Journal {
    pub fn new(tables: &[Table], request: &Request, spill: Spill) -> Result<Self, Failure> {
        Ok(Journal {
            targets: Target::of_tables(tables, request.zone.as_ref())?,
            scope: request.scope,
            near_misses: NearMisses::default(),
            transactions: BTreeSet::new(),
            moved_rows: 0,
            spill,
            undone_targets: tables.len(),
            positions: positions_of(tables),
            selection: request.selection.clone(),
            current: Current::default(),
        })
    }

    /// Also follows the changes of the parents and children of the undone tables. `all`: those, followed by these.
    pub fn observe(&mut self, all: &[Table], zone: Option<&Zone>) -> Result<(), Failure> {
        self.targets = Target::of_tables(all, zone)?;
        self.positions = positions_of(all);
        Ok(())
    }

    fn is_selected(&mut self, version: &VersionSpan<'_>) -> Result<bool, Failure> {
        let id = TransactionId::of(version);
        if !self.selection.contains(id) {
            return Ok(false);
        }
        let is_listed = matches!(self.selection, Selection::Transactions(_));
        if is_listed || self.transactions.len() <= MAX_TRANSACTIONS {
            let is_new = self.transactions.insert(id);
            if is_new && is_listed {
                self.selection.require_distinct(&self.transactions)?;
            }
        }
        Ok(true)
    }

    fn add_undone(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        let position = self.position(version.key)?;
        let current = &mut self.current;
        let before = version.earlier.map(<[u8]>::to_vec);
        self.targets[position].has_repeated_changes |= !current.edit.steps.is_empty();
        match current.edit.steps.last_mut().filter(|_| current.is_in_step) {
            // The row comes back as it was deleted.
            Some(step) if self.scope == Scope::Deletions && step.after.is_none() => {}
            Some(step) => step.before = before,
            None => current.edit.steps.push(Step {
                before,
                after: version.value.map(<[u8]>::to_vec),
                committed: version.committed.get(),
                changed: current.changed.get(),
                was_deleted: current.was_deleted,
            }),
        }
        current.is_in_step = true;
        Ok(())
    }

    fn add_holder(&self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        let target = self.target(version.key)?;
        let Some(stored) = version.value.filter(|_| !target.unique.is_empty()) else {
            return Ok(());
        };
        let row = target.definition.decode(version.key, stored)?;
        let holder = Holder {
            key: version.key.to_vec(),
            changed: version.committed.get(),
            digest: digest(&row).to_vec(),
        };
        for value in target.unique.values(&row) {
            self.spill.put(HOLDERS, &value, holder.encode_to_vec())?;
        }
        Ok(())
    }

    /// A row that was inserted again has another `_tidb_rowid`, so only its identity shows that it was also deleted again.
    fn add_release(&self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        let target = self.target(version.key)?;
        let Some(identity) = target.identity(version.key, version.earlier)? else {
            return Ok(());
        };
        if target.identity(version.key, version.value)?.as_ref() == Some(&identity) {
            return Ok(());
        }
        let last = self.release(&identity)?.max(Some(version.committed));
        let time = pack(&[last.unwrap_or_default().get()]);
        self.spill.put(RELEASES, &identity, time)
    }

    fn store_current(&mut self) -> Result<(), Failure> {
        let edit = std::mem::take(&mut self.current).edit;
        if edit.steps.is_empty() {
            return Ok(());
        }
        self.store_changes(edit)
    }

    /// Omits the steps that ended as they began, and an edit that has no other.
    fn store_changes(&self, mut edit: Edit) -> Result<(), Failure> {
        let definition = &self.target(&edit.key)?.definition;
        for step in std::mem::take(&mut edit.steps) {
            if definition.differ(&edit.key, step.before.as_deref(), step.after.as_deref())? {
                edit.steps.push(step);
            }
        }
        let Some(newest) = edit.steps.first() else {
            return Ok(());
        };
        if newest.changed == 0 {
            edit.latest = None;
        }
        self.store(&edit)
    }

    pub fn store(&self, edit: &Edit) -> Result<(), Failure> {
        self.spill.put(EDITS, &edit.key, edit.encode_to_vec())
    }

    /// Completes the journal.
    pub fn finish(&mut self) -> Result<(), Failure> {
        self.store_current()?;
        if self.targets.iter().any(|it| it.unique.has_identity()) {
            self.join_replaced_rows()?;
        }
        moves::link(self)?;
        if self.scope == Scope::Deletions {
            self.moved_rows = self.retain_deletions()?;
        }
        if self.targets.iter().any(|it| !it.referenced.is_empty()) {
            self.add_parents()?;
            self.add_children()?;
        }
        Ok(())
    }

    /// A row that only got another `_tidb_rowid`, by `REPLACE` or in another partition, becomes one update. Otherwise its old version
    /// would be inserted even if the new one is deleted after the end of the archive.
    fn join_replaced_rows(&self) -> Result<(), Failure> {
        for edit in self.edits() {
            let edit = edit?;
            let inserted = edit.wrong().filter(|_| edit.is_insertion());
            if let Some(identity) = self.target(&edit.key)?.identity(&edit.key, inserted)? {
                self.spill.put(INSERTED, &identity, edit.key)?;
            }
        }
        for deleted in self.edits() {
            let deleted = deleted?;
            let gone = deleted.old().filter(|_| deleted.is_deletion());
            let Some(identity) = self.target(&deleted.key)?.identity(&deleted.key, gone)? else {
                continue;
            };
            let Some(key) = self.spill.get(INSERTED, &identity)? else {
                continue;
            };
            let Some(mut inserted) = self.find(&key)?.filter(Edit::is_insertion) else {
                continue;
            };
            if let ([only], Some(first)) = (&deleted.steps[..], inserted.steps.last_mut()) {
                first.before.clone_from(&only.before);
                self.spill.remove(EDITS, &deleted.key)?;
                self.spill.remove(EDITS, &inserted.key)?;
                self.store_changes(inserted)?;
            }
        }
        Ok(())
    }

    /// Returns how many deletions are halves of moves.
    fn retain_deletions(&self) -> Result<u64, Failure> {
        let mut moved = 0;
        for edit in self.edits() {
            let mut edit = edit?;
            edit.steps.truncate(1);
            if edit.is_deletion() && edit.moved_to.is_none() {
                self.store(&edit)?;
            } else {
                moved += u64::from(edit.is_deletion());
                self.spill.remove(EDITS, &edit.key)?;
            }
        }
        Ok(moved)
    }

    fn add_parents(&self) -> Result<(), Failure> {
        for edit in self.edits() {
            let edit = edit?;
            let target = self.target(&edit.key)?;
            let offered = |stored: Option<&[u8]>| {
                let stored = stored.filter(|_| !target.referenced.is_empty());
                let row = target.definition.decode_optional(&edit.key, stored)?;
                Ok::<_, Failure>(row.map_or(Vec::new(), |row| target.referenced.values(&row)))
            };
            // After a move, the same value belongs to another row.
            let remaining = offered(edit.wrong().filter(|_| edit.moved_to.is_none()))?;
            for value in offered(edit.old())? {
                if !remaining.contains(&value) {
                    self.spill.put(PARENTS, &value, edit.key.clone())?;
                }
            }
        }
        Ok(())
    }

    /// A parent that gets its old key back must take its children along, and they must not go without it.
    fn add_children(&self) -> Result<(), Failure> {
        for edit in self.edits() {
            let mut edit = edit?;
            let target = self.target(&edit.key)?;
            if target.references.is_empty() {
                continue;
            }
            let [old, wrong, present] = [edit.old(), edit.wrong(), edit.present()].map(|stored| {
                let row = target.definition.decode_optional(&edit.key, stored)?;
                Ok::<_, Failure>(row.map(|row| target.references.values(&row)))
            });
            let (Some(old), Some(wrong), Some(present)) = (old?, wrong?, present?) else {
                continue;
            };
            for value in old
                .iter()
                .filter(|it| !wrong.contains(it) && present == wrong)
            {
                let Some(parent) = self.parent(value)?.filter(|key| *key != edit.key) else {
                    continue;
                };
                let of_parent = self.edit(&parent)?;
                if !of_parent.is_deletion() || of_parent.moved_to.is_some() {
                    let entry = [&digest_of_key(&parent)[..], &edit.key].concat();
                    self.spill.put(CHILDREN, &entry, Vec::new())?;
                    edit.parents.push(parent);
                }
            }
            if !edit.parents.is_empty() {
                self.store(&edit)?;
            }
        }
        Ok(())
    }

    /// The keys of the rows that have this one among their [parents](Edit::parents).
    pub fn children(&self, key: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
        let target = self.target(key)?;
        if target.referenced.is_empty() {
            return Ok(Vec::new());
        }
        let entries = self.spill.entries_below(CHILDREN, &digest_of_key(key));
        let keys = entries.take(MAX_WAITING + 1).map(|entry| Ok(entry?.0));
        let keys: Vec<_> = keys.collect::<Result<_, Failure>>()?;
        if keys.len() > MAX_WAITING {
            return Err(too_many(target));
        }
        Ok(keys)
    }

    /// The position of the table of a row in [`Journal::targets`].
    pub fn position(&self, key: &[u8]) -> Result<usize, Failure> {
        let position = split_row_key(key).and_then(|(id, _)| self.positions.get(&id));
        position.copied().ok_or_else(|| {
            let what = format!("{} is not the key of a row", hex::encode_upper(key));
            Failure::new(Code::UndecodableRecord, what)
        })
    }

    pub fn target(&self, key: &[u8]) -> Result<&Target, Failure> {
        Ok(&self.targets[self.position(key)?])
    }

    /// The tables that have edits.
    pub fn edited_tables(&self) -> Result<Vec<&Table>, Failure> {
        let mut positions = BTreeSet::new();
        for entry in self.spill.entries(EDITS) {
            positions.insert(self.position(&entry?.0)?);
        }
        let table = |position: usize| &self.targets[position].definition.table;
        Ok(positions.into_iter().map(table).collect())
    }

    /// In the order of their keys, as they are now.
    pub fn edits(&self) -> impl Iterator<Item = Result<Edit, Failure>> + '_ {
        let entries = self.spill.entries(EDITS);
        entries.map(|entry| decode(&entry?.1))
    }

    pub fn edit(&self, key: &[u8]) -> Result<Edit, Failure> {
        self.find(key)?.ok_or_else(damaged)
    }

    pub fn find(&self, key: &[u8]) -> Result<Option<Edit>, Failure> {
        let stored = self.spill.get(EDITS, key)?;
        stored.as_deref().map(decode).transpose()
    }

    pub fn holder(&self, value: &[u8]) -> Result<Option<Holder>, Failure> {
        let stored = self.spill.get(HOLDERS, value)?;
        stored.as_deref().map(decode).transpose()
    }

    /// The key of the edited row that had a value to which foreign keys refer, and has lost it.
    pub fn parent(&self, value: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.spill.get(PARENTS, value)
    }

    /// The last valid change that has deleted the row with this identity.
    pub fn release(&self, identity: &[u8]) -> Result<Option<Ts>, Failure> {
        let stored = self.spill.get(RELEASES, identity)?;
        stored.as_deref().map(time_in).transpose()
    }

    pub fn outcome(&self, key: &[u8]) -> Result<Option<Outcome>, Failure> {
        let stored = self.spill.get(OUTCOMES, key)?;
        let time = stored.as_deref().map(time_in).transpose()?;
        Ok(time.map(|time| match time {
            Ts::ZERO => Outcome::Undone,
            time => Outcome::Conflict(time),
        }))
    }

    pub fn set_outcome(&self, key: &[u8], outcome: Outcome) -> Result<(), Failure> {
        let time = match outcome {
            Outcome::Undone => 0,
            Outcome::Conflict(time) => time.get(),
        };
        self.spill.put(OUTCOMES, key, pack(&[time]))
    }

    /// The rows in conflict, each with the time of the change that is in its way.
    pub fn conflicts(&self) -> impl Iterator<Item = Result<(Edit, Ts), Failure>> + '_ {
        let conflict = |(key, time): (Vec<u8>, Vec<u8>)| match time_in(&time)? {
            Ts::ZERO => Ok(None),
            time => Ok(Some((self.edit(&key)?, time))),
        };
        let outcomes = self.spill.entries(OUTCOMES);
        outcomes.filter_map(move |entry| entry.and_then(conflict).transpose())
    }
}

fn positions_of(tables: &[Table]) -> BTreeMap<i64, usize> {
    let mut positions = BTreeMap::new();
    for (position, table) in tables.iter().enumerate() {
        let ids = table.info.physical_ids().into_iter();
        positions.extend(ids.map(|id| (id, position)));
    }
    positions
}

/// It has a fixed length, so that no key is a prefix of another.
fn digest_of_key(key: &[u8]) -> [u8; 16] {
    xxh3_128(key).to_be_bytes()
}

fn decode<T: Message + Default>(stored: &[u8]) -> Result<T, Failure> {
    T::decode(stored).map_err(|_| damaged())
}

fn time_in(stored: &[u8]) -> Result<Ts, Failure> {
    unpack::<1>(stored).map(|([time], _)| Ts::new(time))
}
