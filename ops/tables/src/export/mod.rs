//! Exports tables at one point in time, as SQL or CSV in the layout of Dumpling.
//!
//! Each partition of the rows' key ranges is read in the order of its keys, and becomes data files for each table in it. So partitions
//! are decoded in parallel and written once. The files get their numbers at the end, when their order is known.

mod data_file;
mod file_names;
mod load_script;
mod renaming;
mod rows;
mod schema_files;
mod staging;

use std::path::PathBuf;
use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_reader::CheckedState;
use pitr_restore_worker::Progress;
use pitr_rows::csv::Dialect;

use self::data_file::{DataFile, Layout};
use self::file_names::FileNames;
use self::load_script::LoadScript;
pub use self::load_script::NAME as LOAD_SCRIPT;
use self::staging::Staging;
use crate::zone::{Timestamps, depends_on_zone};
use crate::{Catalog, Name, Selected, Table, Zone};

/// The format of the data files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `INSERT` statements.
    Sql,
    /// Comma-separated values with a header, as Dumpling writes them.
    Csv,
    /// The same as RFC 4180 defines them, for programs other than databases.
    Rfc4180,
}

impl Format {
    /// The extension of its files.
    pub fn as_str(self) -> &'static str {
        match self {
            Format::Sql => "sql",
            Format::Csv | Format::Rfc4180 => "csv",
        }
    }

    /// Returns whether the export has a [`LOAD_SCRIPT`].
    pub fn is_loadable(self) -> bool {
        self != Format::Rfc4180
    }

    fn dialect(self) -> Option<Dialect> {
        match self {
            Format::Sql => None,
            Format::Csv => Some(Dialect::Dumpling),
            Format::Rfc4180 => Some(Dialect::Rfc4180),
        }
    }
}

/// Where and how tables are written.
#[derive(Clone, Debug)]
pub struct Request {
    /// A directory that is empty or does not exist.
    pub to: PathBuf,
    /// The format of the data files.
    pub format: Format,
    /// Another database, or for one table another name.
    pub rename: Option<Name>,
    /// Only the rows of these partitions; all if it is empty.
    pub partitions: Vec<String>,
    /// The zone of `TIMESTAMP` values, if it is not UTC.
    pub zone: Option<Zone>,
    /// The directory for fetched data.
    pub temp_dir: PathBuf,
}

impl Request {
    fn timestamps(&self, table: &Table) -> Timestamps {
        match &self.zone {
            Some(zone) => Timestamps::Local(zone.clone()),
            None => Timestamps::preserving(&table.info, None),
        }
    }
}

/// A table, view or sequence that was exported.
pub struct ExportedTable {
    /// Its definition, with the name that it has in the files.
    pub table: Table,
    /// The number of its rows.
    pub rows: u64,
    /// The size of its data files.
    pub bytes: u64,
    /// The names of its schema files, and then those of its data files.
    pub files: Vec<String>,
}

/// A finished export.
pub struct Exported {
    /// In the order of the selection.
    pub tables: Vec<ExportedTable>,
    /// What the user has to know, besides the warnings of the catalog.
    pub warnings: Vec<String>,
    /// Why the rows may differ from those of the cluster. The caller returns it after reporting the result.
    pub doubt: Option<Failure>,
    /// Whether the files are proven to have the rows of the cluster.
    pub is_exact: bool,
}

impl Exported {
    /// Whether a table has a `TIMESTAMP` column, whose values depend on a time zone.
    pub fn has_timestamps(&self) -> bool {
        let tables = self.tables.iter().map(|exported| &exported.table.info);
        let mut columns = tables
            .filter(|info| info.has_rows())
            .flat_map(|info| info.visible_columns());
        columns.any(|column| column.is_timestamp())
    }
}

fn lossy_defaults(table: &Table) -> Vec<String> {
    let columns = table.info.visible_columns().into_iter();
    let lossy = columns.filter(|column| column.has_lossy_default());
    lossy
        .map(|column| {
            format!(
                "the default of column {:?} of {} has U+FFFD, which TiDB stores instead of bytes that are not UTF-8; the export has the values that TiDB returned",
                column.name.as_str(),
                table.name()
            )
        })
        .collect()
}

/// What is known of a table before its rows are read.
struct Prepared {
    /// With only the selected partitions.
    read: Table,
    written: Table,
    schemas: Vec<(&'static str, String)>,
}

async fn prepare(
    catalog: &Catalog,
    table: &Table,
    at: Ts,
    request: &Request,
) -> Result<(Prepared, Option<Layout>), Failure> {
    let counters = catalog.counters(table, at).await?;
    let written = renaming::table(table, request.rename.as_ref());
    let read = table.with_partitions(&request.partitions);
    let schemas = schema_files::of_table(&written, &counters)?;
    let layout = Layout::of(&written, request.format, request.timestamps(table))?;
    let physical_ids = read.info.physical_ids();
    let prepared = Prepared {
        read,
        written,
        schemas,
    };
    Ok((prepared, layout.map(|it| it.with_ids(physical_ids))))
}

/// Writes the selected tables into a directory. After a failure, the directory has no file of the export.
pub async fn run(
    catalog: &Catalog,
    selected: &Selected,
    request: &Request,
    progress: Arc<Progress>,
) -> Result<Exported, Failure> {
    // Whatever the definitions or the verdict refuse is refused before the first file.
    let mut judgement = selected.completeness.clone();
    judgement
        .warnings
        .extend(renaming::check(selected, request.rename.as_ref())?);
    let (mut tables, mut layouts) = (Vec::new(), Vec::new());
    for table in &selected.tables {
        match Box::pin(prepare(catalog, table, selected.at, request)).await {
            Ok((prepared, layout)) => {
                tables.push(prepared);
                layouts.push(layout);
            }
            Err(refusal) if selected.is_database && is_about_definition(&refusal) => {
                judgement.leave_out(&table.name(), &refusal);
            }
            Err(failure) => return Err(failure),
        }
    }
    let database = renaming::database(&selected.database, request.rename.as_ref());
    let database_schema = schema_files::of_database(&database)?;
    let mut staging = Staging::open(&request.to)?;
    if catalog.is_confidential(&selected.tables) {
        staging.make_private()?;
    }
    let read: Vec<_> = tables.iter().map(|it| it.read.clone()).collect();
    let state = Box::pin(open_rows(catalog, &read, selected.at)).await?;

    let mut data_files = Vec::new();
    data_files.resize_with(layouts.len(), Vec::new);
    if let Some(state) = &state {
        let writing = rows::write(state, layouts, staging.path(), &request.temp_dir, progress);
        for (table, file) in Box::pin(writing).await? {
            data_files[table].push(file);
        }
    }

    let mut of_rows = catalog.judge(state.as_ref());
    of_rows.merge(judgement);
    for (prepared, data) in tables.iter().zip(&data_files) {
        for what in changed_values(&prepared.written, data) {
            of_rows.note_changed_values(what);
        }
    }
    let mut exported = Exported {
        tables: Vec::new(),
        is_exact: of_rows.is_exact(),
        warnings: of_rows.warnings,
        doubt: of_rows.doubt,
    };
    let name = FileNames::of_database(&database).schema(schema_files::DATABASE);
    let mut script = LoadScript::new(&database, &name, request.format);
    staging.add_text(name, &database_schema)?;
    for (prepared, data) in tables.into_iter().zip(data_files) {
        let table = prepared.written;
        let names = FileNames::of_table(&table.database, &table.info);
        exported
            .warnings
            .extend(warnings_of(&table, &names, &data, request));
        exported.warnings.extend(lossy_defaults(&table));

        let mut files = Vec::new();
        for (suffix, text) in prepared.schemas {
            let name = names.schema(suffix);
            staging.add_text(name.clone(), &text)?;
            script.add_schema(suffix, &name);
            files.push(name);
        }
        let (first_data, rows) = (files.len(), data.iter().map(|file| file.rows).sum());
        for (number, file) in data.iter().enumerate() {
            let name = names.data(number, request.format);
            staging.add_data(name.clone(), file.path.clone());
            files.push(name);
        }
        if data.iter().any(|file| file.invalid_dates > 0) {
            script.refuse_tidb();
        }
        script.add_rows(
            &table,
            &request.timestamps(&table),
            &files[first_data..],
            rows,
        );
        exported.tables.push(ExportedTable {
            table,
            rows,
            bytes: data.iter().map(|file| file.bytes).sum(),
            files,
        });
    }
    if request.format.is_loadable() {
        staging.add_text(LOAD_SCRIPT.to_owned(), &script.finish())?;
    }
    staging.publish(&metadata(selected.at, exported.is_exact))?;
    Ok(exported)
}

fn is_about_definition(failure: &Failure) -> bool {
    matches!(
        failure.code,
        Code::UnsupportedTable | Code::UndecodableRecord
    )
}

/// Plans the rows from the metadata of their keys alone. `None` if there are only views and sequences.
async fn open_rows(
    catalog: &Catalog,
    tables: &[Table],
    at: Ts,
) -> Result<Option<CheckedState>, Failure> {
    let Some(source) = catalog.rows(tables, [at; 2]).await? else {
        return Ok(None);
    };
    match source.open_by_keys().await {
        // Its own text is about the target of a restore.
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            Err(failure.effect("nothing was exported"))
        }
        checked => checked.map(Some),
    }
}

/// The values of a table that its files do not represent exactly.
fn changed_values(table: &Table, data: &[DataFile]) -> Vec<String> {
    let (name, mut warnings) = (table.name(), Vec::new());
    let retyped: u64 = data.iter().map(|file| file.retyped_documents).sum();
    if retyped > 0 {
        warnings.push(format!(
            "{name}: dates, times and binary strings in {} are written as strings, as SELECT returns them",
            counted(retyped, "JSON value")
        ));
    }
    let ambiguous: u64 = data.iter().map(|file| file.ambiguous_times).sum();
    if ambiguous > 0 {
        warnings.push(format!(
            "{name}: {} in an hour that the zone has twice may be loaded an hour off; use `--time-zone` with an offset, or omit it",
            counted(ambiguous, "TIMESTAMP value")
        ));
    }
    warnings
}

/// What else has to be known before a table is loaded from its files.
fn warnings_of(
    table: &Table,
    names: &FileNames,
    data: &[DataFile],
    request: &Request,
) -> Vec<String> {
    let (name, mut warnings) = (table.name(), Vec::new());
    let invalid: u64 = data.iter().map(|file| file.invalid_dates).sum();
    if invalid > 0 && request.format.is_loadable() {
        warnings.push(format!(
            "{name} has {} such as 2023-02-31, which TiDB cannot load from CSV; use `--format sql`",
            counted(invalid, "invalid date")
        ));
    }
    if request.zone.is_none() && request.format.is_loadable() && depends_on_zone(&table.info) {
        warnings.push(format!(
            "{name} has expressions that depend on the time zone, and is loaded in the global zone of the server. If the application sets another, specify it with `--time-zone`"
        ));
    }
    if let Some(policy) = table.info.policies().next() {
        warnings.push(format!(
            "{name}: its placement is loaded only if the cluster has the policy {:?} and any other that it names",
            policy.as_str()
        ));
    }
    if table.info.ttl.as_ref().is_some_and(|ttl| ttl.enable) {
        warnings.push(format!(
            "{name}: TTL is disabled in its CREATE TABLE, so that the loaded rows do not expire at once"
        ));
    }
    if names.is_shortened() {
        warnings.push(format!(
            "{name}: the name is too long for a file and is shortened. Do not load these files with Lightning, which takes the \
             name of the table from them"
        ));
    }
    warnings
}

/// Dumpling's record of a dump. Both of its times are the point in time, so that a repeated export has the same files.
fn metadata(at: Ts, is_exact: bool) -> String {
    let clock = time::timestamp(at).strftime("%Y-%m-%d %H:%M:%S");
    let doubt = if is_exact {
        ""
    } else {
        "Not verified: the rows may differ from those of the cluster\n"
    };
    format!(
        "Started dump at: {clock}\nSHOW MASTER STATUS:\n\tLog: tidb-binlog\n\tPos: {}\n\tGTID:\n\n{doubt}Finished dump at: {clock}\n",
        at.get()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_has_the_tso_and_records_a_doubt() {
        let at = Ts::compose(1_700_000_000_000, 0);
        assert_eq!(
            metadata(at, true),
            "Started dump at: 2023-11-14 22:13:20\nSHOW MASTER STATUS:\n\tLog: tidb-binlog\n\tPos: 445644800000000000\n\tGTID:\n\n\
             Finished dump at: 2023-11-14 22:13:20\n"
        );
        assert!(metadata(at, false).contains("\nNot verified: "));
    }
}
