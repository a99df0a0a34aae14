//! Finds all tables that some transactions have changed, in any database. Only the log around their commits is read.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_queries::Options;
use pitr_queries::scan::VersionSpan;
use pitr_rows::keys::split_row_key;

use super::{Collector, collect, open};
use crate::{Catalog, Name};

/// Commits that are closer than this are likely to be in the same files, and are read together.
const MAX_DISTANCE_MS: u64 = 10_000;
/// How many tables a message names.
const MAX_NAMED: usize = 20;

/// Identifies a transaction. Two can have the same commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// When it was committed.
    pub committed: Ts,
    /// When it began.
    pub started: Ts,
}

impl TransactionId {
    pub(crate) fn of(version: &VersionSpan<'_>) -> Self {
        TransactionId {
            committed: version.committed,
            started: version.started,
        }
    }
}

/// The numbers of written or deleted rows, by the last name of each table.
pub type RowsByTable = BTreeMap<Name, u64>;

/// Returns the tables of each transaction with one of these commits.
pub(crate) async fn tables_of(
    catalog: &Catalog,
    commits: &BTreeSet<Ts>,
    options: &Options,
) -> Result<BTreeMap<TransactionId, RowsByTable>, Failure> {
    let mut counter = Counter {
        commits: commits.clone(),
        rows: BTreeMap::new(),
    };
    let commits: Vec<_> = commits.iter().copied().collect();
    let is_close = |a: &Ts, b: &Ts| b.physical_ms() - a.physical_ms() <= MAX_DISTANCE_MS;
    for run in commits.chunk_by(is_close) {
        let period = [run[0].prev(), run[run.len() - 1]];
        let (source, ranges) = catalog.all_changes(period);
        let data = open(source, options.clone()).await?;
        counter = collect(&data, &ranges, period, counter).await?;
    }

    let mut found = BTreeMap::<_, RowsByTable>::new();
    for ((id, physical_id), rows) in counter.rows {
        // A DDL job fills partitions before any table has them.
        if let Some(name) = catalog.last_name_of(physical_id, id.committed) {
            *found.entry(id).or_default().entry(name).or_default() += rows;
        }
    }
    Ok(found)
}

/// For example `shop.items (3 rows), shop.stock (1 row)`.
pub fn describe_tables(tables: &RowsByTable) -> String {
    let describe = |(name, rows): (&Name, &u64)| format!("{name} ({})", counted(*rows, "row"));
    let mut parts: Vec<_> = tables.iter().take(MAX_NAMED).map(describe).collect();
    if tables.len() > MAX_NAMED {
        parts.push(format!("and {} more", tables.len() - MAX_NAMED));
    }
    parts.join(", ")
}

struct Counter {
    commits: BTreeSet<Ts>,
    /// By transaction and physical id.
    rows: BTreeMap<(TransactionId, i64), u64>,
}

impl Collector for Counter {
    fn add(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure> {
        if self.commits.contains(&version.committed)
            && let Some((physical_id, _)) = split_row_key(version.key)
        {
            let key = (TransactionId::of(version), physical_id);
            *self.rows.entry(key).or_default() += 1;
        }
        Ok(())
    }
}
