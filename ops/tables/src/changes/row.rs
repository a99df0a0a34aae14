//! The versions of one row, found by its primary key.

use std::collections::BTreeMap;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_queries::scan::VersionSpan;
use pitr_queries::{Access, Options};
use pitr_reader::KeySelection;
use pitr_rows::primary_key::{Lookup, PrimaryKey};

use super::{Collector, Definitions, Listing, ShownRow, collect, open, ranges_of, source_of};
use crate::{Catalog, Name};

/// How a version came about. Within one commit, they are in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// The row was like this at the start of the period.
    Initial,
    /// It was deleted, or got another primary key.
    Delete,
    /// It was inserted, or got this primary key.
    Insert,
    /// Other columns were changed.
    Update,
}

impl Change {
    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Change::Initial => "initial",
            Change::Delete => "delete",
            Change::Insert => "insert",
            Change::Update => "update",
        }
    }
}

/// A version of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowVersion {
    /// When it was committed; for [`Change::Initial`], the start of the period.
    pub committed: Ts,
    /// How it came about.
    pub change: Change,
    /// Its stored columns; for a deletion, those of the deleted row.
    pub values: ShownRow,
}

/// Lists the versions of a row in the period of the catalog, newest first. `key` has one text for each column of the primary key.
pub async fn versions_of_row(
    catalog: &Catalog,
    name: &Name,
    key: &[String],
    limit: usize,
    options: &Options,
) -> Result<Listing<RowVersion>, Failure> {
    let (definitions, mut warnings) = Definitions::read(catalog, name).await?;
    let (tables, period) = (definitions.tables(), definitions.period);
    let finder = Finder::new(definitions, key, limit, &mut warnings)?;

    let mut source = source_of(catalog, &tables, period).await?;
    let (ranges, access) = match finder.exact_keys() {
        Some(keys) => (keys, Access::Lookups),
        None => (ranges_of(&tables), Access::Scan),
    };
    source.keys = KeySelection::Ranges(ranges.clone());
    let data = open(source, options.clone().with_access(access)).await?;
    let finder = collect(&data, &ranges, period, finder).await?;
    let mut judgement = catalog.judge(Some(data.plan()));
    warnings.append(&mut judgement.warnings);
    Ok(Listing {
        entries: finder.newest.into_values().rev().collect(),
        total: finder.total,
        warnings,
        is_exact: judgement.is_exact(),
        doubt: judgement.doubt,
    })
}

struct Finder {
    definitions: Definitions,
    /// For each definition, the key if it is one of that definition.
    keys: Vec<Option<PrimaryKey>>,
    limit: usize,
    newest: BTreeMap<(Ts, Change, u64), RowVersion>,
    total: u64,
}

impl Finder {
    fn new(
        definitions: Definitions,
        texts: &[String],
        limit: usize,
        warnings: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        let (mut keys, mut skipped_until) = (Vec::new(), None);
        for (position, (.., definition)) in definitions.all.iter().enumerate() {
            let parsed = PrimaryKey::parse(&definition.table.info, texts);
            match (&parsed, definitions.all.get(position + 1)) {
                (Ok(_), _) => {}
                (Err(_), Some((next, ..))) => skipped_until = Some(*next),
                (Err(error), None) => return Err(definition.table.failure(error)),
            }
            keys.push(parsed.ok());
        }
        warnings.extend(skipped_until.map(|until| {
            format!(
                "the table had another primary key before {}; `--until` selects the versions of that time",
                time::line(until)
            )
        }));
        Ok(Finder {
            definitions,
            keys,
            limit,
            newest: BTreeMap::new(),
            total: 0,
        })
    }

    /// `None` if the whole table has to be read.
    fn exact_keys(&self) -> Option<Vec<RawRange>> {
        let mut found = Vec::new();
        for key in self.keys.iter().flatten() {
            let Lookup::Keys(keys) = key.lookup() else {
                return None;
            };
            found.extend(keys.iter().map(|key| ranges::of_key(key)));
        }
        found.sort();
        found.dedup();
        Some(found)
    }
}

impl Collector for Finder {
    fn add(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        let Some((position, definition)) = self.definitions.of(version) else {
            return Ok(());
        };
        let Some(wanted) = &self.keys[position] else {
            return Ok(());
        };
        let (key, start) = (version.key, self.definitions.period[0]);
        let [earlier, value] = [version.earlier, version.value].map(|stored| {
            let row = stored.map(|stored| definition.decode(key, stored));
            Ok::<_, Failure>(row.transpose()?.filter(|row| wanted.matches(key, row)))
        });
        let (change, row) = match (earlier?, value?) {
            (_, Some(row)) if version.committed <= start => (Change::Initial, row),
            (None, Some(row)) => (Change::Insert, row),
            (Some(row), None) => (Change::Delete, row),
            (Some(earlier), Some(row)) if earlier != row => (Change::Update, row),
            _ => return Ok(()),
        };

        let committed = version.committed.max(start);
        let found = RowVersion {
            committed,
            change,
            values: definition.show(key, &row, 0..row.len())?,
        };
        self.total += 1;
        self.newest.insert((committed, change, self.total), found);
        if self.newest.len() > self.limit {
            self.newest.pop_first();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::fixture::{Key, Log, table};

    /// The time, the change and the last column of the versions of the row 7.
    fn find(log: &Log, key: Key, limit: usize) -> (Vec<String>, bool) {
        let period = [10, 99].map(Ts::new);
        let definitions = Definitions::new(period, [(period[0], table(key))]).unwrap();
        let mut finder = Finder::new(definitions, &["7".into()], limit, &mut Vec::new()).unwrap();
        log.replay(period, &mut finder).unwrap();
        let line = |it: &RowVersion| {
            let last = it.values.last().unwrap().1.as_ref().unwrap();
            format!("{} {} {last}", it.committed.get(), it.change.as_str())
        };
        let lines = finder.newest.values().rev().map(line).collect();
        (lines, finder.exact_keys().is_some())
    }

    #[test]
    fn the_versions_of_a_row_begin_with_its_state_at_the_start() {
        let mut log = Log::default();
        log.put(3, 7, [7, 0, 1]).put(5, 7, [7, 0, 2]);
        log.put(20, 7, [7, 0, 3]).rewrite(25, 7, [7, 0, 3]);
        log.delete(30, 7).put(40, 7, [7, 0, 4]);
        log.put(45, 8, [8, 1, 0]);
        let all = ["40 insert 4", "30 delete 3", "20 update 3", "10 initial 2"];
        for key in [Key::Clustered, Key::None] {
            let (lines, is_lookup) = find(&log, key, 9);
            assert_eq!(lines, all);
            assert!(is_lookup);
            assert_eq!(find(&log, key, 2).0, all[..2]);
        }
    }

    #[test]
    fn a_primary_key_that_is_not_clustered_is_followed_across_row_ids() {
        let mut log = Log::default();
        log.put(20, 2, [7, 0, 1]).put(30, 2, [8, 0, 1]);
        log.put(30, 1, [7, 1, 2]);
        let (lines, is_lookup) = find(&log, Key::Nonclustered, 9);
        assert_eq!(lines, ["30 insert 2", "30 delete 1", "20 insert 1"]);
        assert!(!is_lookup);
    }
}
