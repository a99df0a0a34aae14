//! Counts the rows that each transaction changed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::mem;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::Options;
use pitr_queries::scan::VersionSpan;

use super::spill::{Spill, pack, unpack};
use super::{
    Collector, Definitions, Listing, RowsByTable, TransactionId, collect, open, ranges_of,
    source_of, tables_of, unblock,
};
use crate::{Catalog, Name, Table};

/// The transactions that are counted in memory.
const MAX_IN_MEMORY: usize = 100_000;
const COUNTS: u8 = 0;

/// What a transaction did to one table. A row whose stored key changed counts as deleted and as inserted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Transaction {
    /// When it was committed. Two transactions can have the same.
    pub committed: Ts,
    /// When it began.
    pub started: Ts,
    /// The number of inserted rows.
    pub inserted: u64,
    /// The number of updated rows.
    pub updated: u64,
    /// The number of deleted rows.
    pub deleted: u64,
    /// The other tables that it has changed; `None` if they could not be read.
    pub other_tables: Option<RowsByTable>,
}

/// Lists the transactions that changed a table in the period of the catalog: the largest first, and the newest among equal ones.
pub async fn transactions(
    catalog: &Catalog,
    name: &Name,
    limit: usize,
    options: &Options,
) -> Result<Listing<Transaction>, Failure> {
    let (definitions, mut warnings) = Definitions::read(catalog, name).await?;
    let (tables, period) = (definitions.tables(), definitions.period);
    let data = open(source_of(catalog, &tables, period).await?, options.clone()).await?;
    let counter = Counter {
        definitions,
        counts: BTreeMap::new(),
        max_in_memory: MAX_IN_MEMORY,
        spill: Spill::create(data.scratch_dir())?,
    };
    let counter = collect(&data, &ranges_of(&tables), period, counter).await?;
    let (mut entries, total) = unblock(&data, move || counter.largest(limit)).await?;
    let mut judgement = catalog.judge(Some(data.plan()));
    warnings.append(&mut judgement.warnings);
    drop(data);

    let commits = entries.iter().map(|it| it.committed).collect();
    match Box::pin(tables_of(catalog, &commits, options)).await {
        Ok(mut found) => {
            let own = tables.last().map(Table::name);
            for entry in &mut entries {
                let (committed, started) = (entry.committed, entry.started);
                let mut others = found
                    .remove(&TransactionId { committed, started })
                    .unwrap_or_default();
                others.retain(|name, _| Some(name) != own.as_ref());
                entry.other_tables = Some(others);
            }
        }
        Err(failure) => warnings.push(format!(
            "these transactions may have changed other tables too: {}",
            failure.one_line()
        )),
    }
    Ok(Listing {
        entries,
        total,
        warnings,
        is_exact: judgement.is_exact(),
        doubt: judgement.doubt,
    })
}

struct Counter {
    definitions: Definitions,
    /// The inserted, updated and deleted rows by commit and start, which are yet to be added to `spill`.
    counts: BTreeMap<[u64; 2], [u64; 3]>,
    max_in_memory: usize,
    spill: Spill,
}

impl Collector for Counter {
    fn add(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        let Some((_, definition)) = self.definitions.of(version) else {
            return Ok(());
        };
        if version.committed <= self.definitions.period[0]
            || !definition.differ(version.key, version.earlier, version.value)?
        {
            return Ok(());
        }
        let times = [version.committed.get(), version.started.get()];
        let [inserted, updated, deleted] = self.counts.entry(times).or_default();
        match (version.earlier, version.value) {
            (None, _) => *inserted += 1,
            (_, None) => *deleted += 1,
            _ => *updated += 1,
        }
        if self.counts.len() >= self.max_in_memory {
            self.flush()?;
        }
        Ok(())
    }
}

impl Counter {
    fn flush(&mut self) -> Result<(), Failure> {
        for (times, mut counts) in mem::take(&mut self.counts) {
            let key = pack(&times);
            if let Some(stored) = self.spill.get(COUNTS, &key)? {
                let (earlier, _) = unpack::<3>(&stored)?;
                for (count, earlier) in counts.iter_mut().zip(earlier) {
                    *count += earlier;
                }
            }
            self.spill.put(COUNTS, &key, pack(&counts))?;
        }
        Ok(())
    }

    /// The largest transactions, and the number of all.
    fn largest(mut self, limit: usize) -> Result<(Vec<Transaction>, u64), Failure> {
        self.flush()?;
        let (mut largest, mut total) = (BinaryHeap::new(), 0);
        for entry in self.spill.entries(COUNTS) {
            let (key, value) = entry?;
            let ([committed, started], _) = unpack::<2>(&key)?;
            let ([inserted, updated, deleted], _) = unpack::<3>(&value)?;
            let transaction = Transaction {
                committed: Ts::new(committed),
                started: Ts::new(started),
                inserted,
                updated,
                deleted,
                other_tables: None,
            };
            largest.push(Reverse((inserted + updated + deleted, transaction)));
            if largest.len() > limit {
                largest.pop();
            }
            total += 1;
        }
        let sorted = largest.into_sorted_vec().into_iter();
        Ok((sorted.map(|Reverse((_, it))| it).collect(), total))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::fixture::{Key, Log, table};

    fn count(log: &Log, max_in_memory: usize, limit: usize) -> (Vec<[u64; 4]>, u64) {
        let (dir, period) = (tempfile::tempdir().unwrap(), [10, 99].map(Ts::new));
        let tables = [(period[0], table(Key::Clustered))];
        let mut counter = Counter {
            definitions: Definitions::new(period, tables).unwrap(),
            counts: BTreeMap::new(),
            max_in_memory,
            spill: Spill::create(dir.path()).unwrap(),
        };
        log.replay(period, &mut counter).unwrap();
        let (listed, total) = counter.largest(limit).unwrap();
        let numbers = |it: &Transaction| [it.committed.get(), it.inserted, it.updated, it.deleted];
        (listed.iter().map(numbers).collect(), total)
    }

    #[test]
    fn transactions_are_listed_largest_first_however_often_the_counts_are_spilled() {
        let mut log = Log::default();
        for id in 1..=3 {
            log.put(10, id, [id, id, 0]).put(30, id, [id, id, 1]);
        }
        log.put(20, 4, [4, 4, 0]);
        log.delete(40, 1).put(40, 5, [5, 5, 0]);
        log.put(50, 2, [2, 2, 2]);
        for max_in_memory in [1, 2, 100] {
            let largest = vec![[30, 0, 3, 0], [40, 1, 0, 1], [50, 0, 1, 0]];
            assert_eq!(count(&log, max_in_memory, 3), (largest, 4));
        }
    }

    #[test]
    fn a_rewrite_and_the_deletion_of_an_absent_row_are_no_changes() {
        let mut log = Log::default();
        log.put(5, 1, [1, 1, 0]).rewrite(20, 1, [1, 1, 0]);
        log.delete(30, 2);
        assert_eq!(count(&log, 100, 10), (Vec::new(), 0));
    }
}
