//! Collects each changed row as it was before and after the undone changes, and what was changed later.

use std::collections::BTreeMap;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_operations::past::scan::VersionSpan;
use pitr_rows::keys::split_row_key;

use super::Selection;
use super::bounds::NearMisses;
use super::unique_keys::UniqueKeys;
use crate::Table;
use crate::changes::spill::{Spill, damaged, pack, unpack};
use crate::changes::{Collector, Definition};

/// The key of a row, and its [`Edit`].
const EDITS: u8 = 0;
/// A unique value, and the key of the edited row that had it after the undone changes.
const HOLDERS: u8 = 1;
/// A unique value, and the time of a later change of a row with it.
const CLAIMS: u8 = 2;
/// The key of a row, and the time of the change with which it conflicts, or zero if it has its statement.
const OUTCOMES: u8 = 3;

/// A table that is undone.
pub(super) struct Target {
    pub definition: Definition,
    pub unique: UniqueKeys,
}

/// What the undone changes did to a row. The values are as stored, and `None` if the row was absent.
#[derive(Clone, Debug, Default)]
pub(super) struct Edit {
    pub key: Vec<u8>,
    pub before: Option<Vec<u8>>,
    pub after: Option<Vec<u8>>,
    /// The first later change of the row.
    pub changed: Option<Ts>,
}

/// What was decided for an [`Edit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Undone,
    Conflict(Ts),
}

/// See the module.
pub(super) struct Journal {
    targets: Vec<Target>,
    /// The position of the target of each physical id.
    positions: BTreeMap<i64, usize>,
    selection: Selection,
    pub near_misses: NearMisses,
    /// The start of the selected transaction, once it is seen.
    seen_start: Option<Ts>,
    /// The row whose versions are arriving, and whether one of them is selected.
    current: (Edit, bool),
    spill: Spill,
}

impl Target {
    /// The unique values of a stored row.
    pub fn values(&self, key: &[u8], row: Option<&[u8]>) -> Result<Vec<Vec<u8>>, Failure> {
        match row.filter(|_| !self.unique.is_empty()) {
            Some(row) => Ok(self.unique.values(&self.definition.decode(key, row)?)),
            None => Ok(Vec::new()),
        }
    }

    fn identity(&self, key: &[u8], row: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        match row.filter(|_| self.unique.has_identity()) {
            Some(row) => Ok(self.unique.identity(&self.definition.decode(key, row)?)),
            None => Ok(None),
        }
    }
}

impl Edit {
    fn encode(&self) -> Vec<u8> {
        let [before, after] = [&self.before, &self.after].map(|row| row.as_deref());
        let size = |row: Option<&[u8]>| row.map_or(0, |row| row.len() as u64 + 1);
        let mut bytes = pack(&[self.changed.map_or(0, Ts::get), size(before), size(after)]);
        bytes.extend(before.unwrap_or_default());
        bytes.extend(after.unwrap_or_default());
        bytes
    }

    fn decode(key: Vec<u8>, bytes: &[u8]) -> Result<Self, Failure> {
        let ([changed, before_size, after_size], rows) = unpack::<3>(bytes)?;
        let split = rows.split_at_checked(before_size.saturating_sub(1) as usize);
        let (before, after) = split.ok_or_else(damaged)?;
        Ok(Edit {
            key,
            before: (before_size > 0).then(|| before.to_vec()),
            after: (after_size > 0).then(|| after.to_vec()),
            changed: (changed > 0).then_some(Ts::new(changed)),
        })
    }
}

impl Collector for Journal {
    fn add(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        self.near_misses.add(self.selection, version.committed);
        if version.committed <= self.selection.period()[0] {
            return Ok(());
        }
        if version.key != self.current.0.key {
            self.store_current()?;
            self.current.0.key = version.key.to_vec();
        }
        let (key, earlier, value) = (version.key, version.earlier, version.value);
        if !self.target(key)?.definition.differ(key, earlier, value)? {
            return Ok(());
        }

        if self.is_selected(version)? {
            let (edit, has_selected) = &mut self.current;
            if !*has_selected {
                edit.after = value.map(<[u8]>::to_vec);
            }
            (edit.before, *has_selected) = (earlier.map(<[u8]>::to_vec), true);
            return Ok(());
        }

        // A row that was inserted again has another `_tidb_rowid`, so every later use of its identity counts. Other unique values
        // only collide while a row has them.
        let target = self.target(key)?;
        let mut claimed = Vec::from_iter(target.identity(key, earlier)?);
        if self.current.0.changed.is_none() {
            claimed.extend(target.values(key, value)?);
        }
        for value in claimed {
            let time = pack(&[version.committed.get()]);
            self.spill.put(CLAIMS, &value, time)?;
        }
        self.current.0.changed = Some(version.committed);
        Ok(())
    }
}

impl Journal {
    pub fn new(tables: &[Table], selection: Selection, spill: Spill) -> Result<Self, Failure> {
        let (mut targets, mut positions) = (Vec::new(), BTreeMap::new());
        for (position, table) in tables.iter().enumerate() {
            let ids = table.info.physical_ids().into_iter();
            positions.extend(ids.map(|id| (id, position)));
            let definition = Definition::of(table.clone())?;
            let unique = UniqueKeys::of(&definition);
            targets.push(Target { definition, unique });
        }
        Ok(Journal {
            targets,
            positions,
            selection,
            near_misses: NearMisses::default(),
            seen_start: None,
            current: Default::default(),
            spill,
        })
    }

    fn is_selected(&mut self, version: &VersionSpan<'_>) -> Result<bool, Failure> {
        let Selection::Transaction { committed, started } = self.selection else {
            return Ok(version.committed <= self.selection.period()[1]);
        };
        if version.committed != committed || started.is_some_and(|it| it != version.started) {
            return Ok(false);
        }
        let (first, second) = (
            *self.seen_start.get_or_insert(version.started),
            version.started,
        );
        if first != second {
            let what = format!("more than one transaction was committed at {committed}");
            return Err(Failure::new(Code::BadArguments, what).action(format!(
                "add the start of one, which `tables history` shows: `--transaction {committed}/{first}` or `--transaction {committed}/{second}`"
            )));
        }
        Ok(true)
    }

    fn store_current(&mut self) -> Result<(), Failure> {
        let (edit, has_selected) = std::mem::take(&mut self.current);
        if has_selected && self.store(&edit)? {
            let target = self.target(&edit.key)?;
            for value in target.values(&edit.key, edit.after.as_deref())? {
                self.spill.put(HOLDERS, &value, edit.key.clone())?;
            }
        }
        Ok(())
    }

    /// Returns `false`, and stores nothing, if the row ended as it began.
    fn store(&self, edit: &Edit) -> Result<bool, Failure> {
        let definition = &self.target(&edit.key)?.definition;
        let differs =
            definition.differ(&edit.key, edit.before.as_deref(), edit.after.as_deref())?;
        if differs {
            self.spill.put(EDITS, &edit.key, edit.encode())?;
        }
        Ok(differs)
    }

    /// Completes the journal. A row that only got another `_tidb_rowid`, by `REPLACE` or in another partition, becomes one update.
    /// Otherwise its old version would be inserted even if the new one is deleted after the end of the archive.
    pub fn finish(&mut self) -> Result<(), Failure> {
        self.store_current()?;
        for deleted in self.edits() {
            let deleted = deleted?;
            let gone = deleted
                .before
                .as_deref()
                .filter(|_| deleted.after.is_none());
            let Some(identity) = self.target(&deleted.key)?.identity(&deleted.key, gone)? else {
                continue;
            };
            if let Some(mut inserted) = self.holder(&identity)?.filter(|it| it.before.is_none()) {
                self.spill.remove(EDITS, &deleted.key)?;
                self.spill.remove(EDITS, &inserted.key)?;
                inserted.before = deleted.before;
                self.store(&inserted)?;
            }
        }
        Ok(())
    }

    pub fn target(&self, key: &[u8]) -> Result<&Target, Failure> {
        let position = split_row_key(key).and_then(|(id, _)| self.positions.get(&id));
        position.map(|it| &self.targets[*it]).ok_or_else(|| {
            let what = format!("{} is not the key of a row", hex::encode_upper(key));
            Failure::new(Code::UndecodableRecord, what)
        })
    }

    /// The tables that have edits.
    pub fn edited_tables(&self) -> Result<Vec<&Table>, Failure> {
        let mut tables = BTreeMap::new();
        for edit in self.edits() {
            let table = &self.target(&edit?.key)?.definition.table;
            tables.insert(table.info.id, table);
        }
        Ok(tables.into_values().collect())
    }

    /// In the order of their keys.
    pub fn edits(&self) -> impl Iterator<Item = Result<Edit, Failure>> + '_ {
        let entries = self.spill.entries(EDITS);
        entries.map(|entry| entry.and_then(|(key, value)| Edit::decode(key, &value)))
    }

    pub fn edit(&self, key: &[u8]) -> Result<Edit, Failure> {
        let value = self.spill.get(EDITS, key)?.ok_or_else(damaged)?;
        Edit::decode(key.to_vec(), &value)
    }

    /// The edited row that had a unique value after the undone changes.
    pub fn holder(&self, value: &[u8]) -> Result<Option<Edit>, Failure> {
        let Some(key) = self.spill.get(HOLDERS, value)? else {
            return Ok(None);
        };
        let stored = self.spill.get(EDITS, &key)?;
        stored.map(|value| Edit::decode(key, &value)).transpose()
    }

    /// The time of a later change that keeps other rows from having a unique value.
    pub fn claim(&self, value: &[u8]) -> Result<Option<Ts>, Failure> {
        let stored = self.spill.get(CLAIMS, value)?;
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
}

fn time_in(stored: &[u8]) -> Result<Ts, Failure> {
    unpack::<1>(stored).map(|([time], _)| Ts::new(time))
}
