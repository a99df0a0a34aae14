//! The changes of the rows of one table: its transactions, and the versions of a row.
//!
//! Each commit is decoded with the definition that the table had then. A write that changes no decoded value, such as the rewrite of a
//! DDL job, is not a change.

#[cfg(test)]
pub(crate) mod fixture;
mod reach;
mod row;
pub(crate) mod spill;
mod transactions;

use std::ops::ControlFlow;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_queries::scan::{VersionSpan, VersionVisitor};
use pitr_queries::{Options, PastData};
use pitr_reader::LogSource;
use pitr_restore_worker::restore::Versions;
use pitr_rows::keys::split_row_key;
use pitr_rows::row::Decoder;
use pitr_rows::value::Value;

pub(crate) use self::reach::tables_of;
pub use self::reach::{RowsByTable, TransactionId, describe_tables};
pub use self::row::{Change, RowVersion, versions_of_row};
pub use self::transactions::{Transaction, transactions};
use crate::{Catalog, Name, Table};

/// The first entries of a list.
#[derive(Debug)]
pub struct Listing<T> {
    /// At most as many as were asked for.
    pub entries: Vec<T>,
    /// The length of the whole list.
    pub total: u64,
    /// What the user has to know, besides the warnings of the catalog.
    pub warnings: Vec<String>,
    /// Whether the list is proven to be that of the cluster.
    pub is_exact: bool,
    /// Why it may not be. The caller returns it after printing the list.
    pub doubt: Option<Failure>,
}

/// The names of some columns, with their values as `SELECT` shows them. Bytes that are not text are `0x` and hexadecimal digits.
pub type ShownRow = Vec<(String, Option<String>)>;

/// One definition of a table, with its decoder.
pub(crate) struct Definition {
    pub table: Table,
    pub decoder: Decoder,
}

impl Definition {
    pub fn of(table: Table) -> Result<Self, Failure> {
        let decoder = Decoder::new(&table.info).map_err(|error| table.failure(&error))?;
        Ok(Definition { table, decoder })
    }

    pub fn decode<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> Result<Vec<Value<'a>>, Failure> {
        let decoded = self.decoder.decode(key, value);
        decoded.map_err(|error| self.table.failure(&error))
    }

    pub fn decode_optional<'a>(
        &'a self,
        key: &'a [u8],
        value: Option<&'a [u8]>,
    ) -> Result<Option<Vec<Value<'a>>>, Failure> {
        value.map(|value| self.decode(key, value)).transpose()
    }

    pub fn row_id(&self, key: &[u8]) -> Result<Option<i64>, Failure> {
        let decoded = self.decoder.row_id(key);
        decoded.map_err(|error| self.table.failure(&error))
    }

    /// Returns whether two stored values of a key are different rows. `None` is the absence of the row.
    pub fn differ(
        &self,
        key: &[u8],
        left: Option<&[u8]>,
        right: Option<&[u8]>,
    ) -> Result<bool, Failure> {
        Ok(match (left, right) {
            _ if left == right => false,
            (Some(left), Some(right)) => self.decode(key, left)? != self.decode(key, right)?,
            _ => true,
        })
    }

    /// Shows the columns at some positions, after the `_tidb_rowid` if the table has no primary key.
    pub fn show(
        &self,
        key: &[u8],
        row: &[Value<'_>],
        positions: impl IntoIterator<Item = usize>,
    ) -> Result<ShownRow, Failure> {
        let mut shown = Vec::new();
        if self.decoder.primary_key().is_empty() {
            let row_id = self.row_id(key)?.map(|id| id.to_string());
            shown.push(("_tidb_rowid".to_owned(), row_id));
        }
        for position in positions {
            let name = self.decoder.columns()[position].name.to_string();
            shown.push((name, show_value(&row[position])));
        }
        Ok(shown)
    }
}

fn show_value(value: &Value<'_>) -> Option<String> {
    let bytes = value.text()?;
    let is_binary = matches!(value, Value::Binary(_) | Value::Bit(..));
    Some(match str::from_utf8(&bytes) {
        Ok(text) if !is_binary => text.to_owned(),
        _ => format!("0x{}", hex::encode_upper(&bytes)),
    })
}

/// The definitions of a table in the part of a period in which it existed.
struct Definitions {
    period: [Ts; 2],
    /// Oldest first, each with its start and its sorted physical ids. There is at least one.
    all: Vec<(Ts, Vec<i64>, Definition)>,
}

impl Definitions {
    /// Those of the newest table of a name, and a note if it no longer exists.
    async fn read(catalog: &Catalog, name: &Name) -> Result<(Self, Vec<String>), Failure> {
        let selected = catalog.newest(name).await?;
        let table = selected.tables.first();
        let Some(table) = table.filter(|table| name.table.is_some() && table.info.has_rows())
        else {
            let what = format!("{name} is not a table");
            return Err(Failure::new(Code::BadArguments, what)
                .action("specify a table as DB.TABLE; `tikv-pitr tables ls -s URL` lists them"));
        };
        let versions = catalog.versions(table).await?;
        let [start, end] = catalog.period();
        let period = [start, versions.last().map_or(end, |version| version.to)];
        let tables = versions.into_iter().map(|it| (it.from, it.table));
        let mut warnings = Vec::from_iter(selected.note);
        let definitions = Self::new(period, tables)?;

        let generations = catalog.generations(Some(name))?;
        if generations.iter().any(|it| it.id != table.info.id) {
            warnings.push(format!(
                "an earlier table had the name {name} in this period; `--until` with a time before its end selects it"
            ));
        }
        Ok((definitions, warnings))
    }

    fn new(
        period: [Ts; 2],
        tables: impl IntoIterator<Item = (Ts, Table)>,
    ) -> Result<Self, Failure> {
        let mut all = Vec::new();
        for (from, table) in tables {
            let mut ids = table.info.writable_ids();
            ids.sort_unstable();
            all.push((from, ids, Definition::of(table)?));
        }
        if all.is_empty() {
            return Err(Failure::new(Code::Internal, "a table has no definition"));
        }
        Ok(Definitions { period, all })
    }

    fn tables(&self) -> Vec<Table> {
        self.all.iter().map(|(.., it)| it.table.clone()).collect()
    }

    /// The definition that applies to a version, and its position. `None` if the key was not part of the table then: a DDL job
    /// fills new partitions before they are visible, and a partition can be exchanged with another table.
    fn of(&self, version: &VersionSpan<'_>) -> Option<(usize, &Definition)> {
        let at = version.committed.max(self.period[0]);
        let started = self.all.partition_point(|(from, ..)| *from <= at);
        let position = started.checked_sub(1)?;
        let (_, ids, definition) = &self.all[position];
        let (id, _) = split_row_key(version.key)?;
        ids.binary_search(&id).ok().map(|_| (position, definition))
    }
}

/// The keys of the rows of some tables, in ascending order.
pub(crate) fn ranges_of(tables: &[Table]) -> Vec<RawRange> {
    let mut ranges: Vec<_> = tables.iter().flat_map(Table::ranges).collect();
    ranges.sort();
    ranges.dedup();
    ranges
}

/// Like [`Catalog::rows`], for tables that have rows.
pub(crate) async fn source_of(
    catalog: &Catalog,
    tables: &[Table],
    period: [Ts; 2],
) -> Result<LogSource, Failure> {
    let source = Box::pin(catalog.rows(tables, period)).await?;
    source.ok_or_else(|| Failure::new(Code::Internal, "a table has no keys"))
}

pub(crate) async fn open(source: LogSource, options: Options) -> Result<PastData, Failure> {
    Box::pin(PastData::open(source, Versions::All, options)).await
}

/// A [`VersionVisitor`] that can fail.
pub(crate) trait Collector: Send + 'static {
    /// Versions arrive in the order of their keys, the newest first. The last of a key may precede the period.
    fn add(&mut self, version: &VersionSpan<'_>) -> Result<(), Failure>;
}

struct UntilFailure<C>(C, Result<(), Failure>);

impl<C: Collector> VersionVisitor for UntilFailure<C> {
    fn visit(&mut self, version: &VersionSpan<'_>) -> ControlFlow<()> {
        self.1 = self.0.add(version);
        match self.1 {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    }
}

pub(crate) async fn collect<C: Collector>(
    data: &PastData,
    ranges: &[RawRange],
    period: [Ts; 2],
    collector: C,
) -> Result<C, Failure> {
    let visiting = data.visit_versions(ranges, period, UntilFailure(collector, Ok(())));
    let UntilFailure(collector, result) = Box::pin(data.while_read(visiting)).await?;
    result.map(|()| collector)
}

/// Runs work on local files without delaying other tasks.
pub(crate) async fn unblock<T: Send + 'static>(
    data: &PastData,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let finished = data.plan().env.unblock(work).await;
    finished.map_err(Failure::internal)?
}
