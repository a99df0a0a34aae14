//! Exports tables at one point in time, as SQL or CSV in the layout of Dumpling.
//!
//! A restore of the rows' key ranges delivers sorted batches, and each batch becomes one data file for each table in it. So batches are
//! decoded in parallel and written once. The files get their numbers at the end, when their order is known.

mod data_file;
mod file_names;
mod schema_files;
mod staging;
mod target;

use std::path::PathBuf;
use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::plural::counted;
use pitr_foundation::time;
use pitr_restore_worker::Progress;
use pitr_timeline::CheckedState;

use self::data_file::{DataFile, Layout};
use self::file_names::FileNames;
use self::staging::Staging;
use crate::{Catalog, Selected, Table};

/// The format of the data files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `INSERT` statements.
    Sql,
    /// Comma-separated values, with a header.
    Csv,
}

impl Format {
    /// Its name, which is also the extension of its files.
    pub fn as_str(self) -> &'static str {
        match self {
            Format::Sql => "sql",
            Format::Csv => "csv",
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
    /// The directory for fetched data.
    pub temp_dir: PathBuf,
}

/// A table, view or sequence that was exported.
pub struct ExportedTable {
    /// Its definition.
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

/// Writes the selected tables into a directory. After a failure, the directory has no file of the export.
pub async fn run(
    catalog: &Catalog,
    selected: &Selected,
    request: &Request,
    progress: Arc<Progress>,
) -> Result<Exported, Failure> {
    // Whatever the definitions or the verdict refuse is refused before the first file.
    let (mut schemas, mut layouts) = (Vec::new(), Vec::new());
    for table in &selected.tables {
        let counters = catalog.counters(table, selected.at).await?;
        schemas.push(schema_files::of_table(table, &counters)?);
        layouts.push(Layout::of(table, request.format)?);
    }
    let database_schema = schema_files::of_database(&selected.database)?;
    let mut staging = Staging::open(&request.to)?;
    if catalog.is_confidential(&selected.tables) {
        staging.make_private()?;
    }
    let state = Box::pin(open_rows(catalog, selected)).await?;

    let mut data_files = Vec::new();
    data_files.resize_with(layouts.len(), Vec::new);
    if let Some(state) = &state {
        let writing = target::write(state, layouts, staging.path(), &request.temp_dir, progress);
        for (table, file) in Box::pin(writing).await? {
            data_files[table].push(file);
        }
    }

    let judgement = catalog.judge(state.as_ref());
    let mut exported = Exported {
        tables: Vec::new(),
        warnings: [&selected.completeness.warnings[..], &judgement.warnings[..]].concat(),
        doubt: judgement
            .doubt
            .or_else(|| selected.completeness.doubt.clone()),
    };
    for ((table, schemas), data) in selected.tables.iter().zip(schemas).zip(data_files) {
        let names = FileNames::of_table(&table.database, &table.info);
        exported.warnings.extend(warnings_of(table, &names, &data));
        exported.warnings.extend(lossy_defaults(table));

        let mut files = Vec::new();
        for (suffix, text) in schemas {
            let name = names.schema(suffix);
            staging.add_text(name.clone(), &text)?;
            files.push(name);
        }
        for (number, file) in data.iter().enumerate() {
            let name = names.data(number, request.format);
            staging.add_data(name.clone(), file.path.clone());
            files.push(name);
        }
        exported.tables.push(ExportedTable {
            table: table.clone(),
            rows: data.iter().map(|file| file.rows).sum(),
            bytes: data.iter().map(|file| file.bytes).sum(),
            files,
        });
    }
    let name = FileNames::of_database(&selected.database).schema(schema_files::DATABASE);
    staging.add_text(name, &database_schema)?;
    staging.publish(&metadata(selected.at, exported.doubt.is_none()))?;
    Ok(exported)
}

/// Plans the rows from the metadata of their keys alone. `None` if there are only views and sequences.
async fn open_rows(
    catalog: &Catalog,
    selected: &Selected,
) -> Result<Option<CheckedState>, Failure> {
    let Some(source) = catalog.rows(&selected.tables, [selected.at; 2]).await? else {
        return Ok(None);
    };
    let mut log = source.choose().await?;
    log.plan_by_keys(u64::MAX).await;
    match log.check().await {
        // Its own text is about the target of a restore.
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            Err(failure.effect("nothing was exported"))
        }
        checked => checked.map(Some),
    }
}

/// How a table that is loaded from its files differs from the original.
fn warnings_of(table: &Table, names: &FileNames, data: &[DataFile]) -> Vec<String> {
    let (name, mut warnings) = (table.name(), Vec::new());
    let retyped: u64 = data.iter().map(|file| file.retyped_documents).sum();
    if retyped > 0 {
        warnings.push(format!(
            "{name}: dates, times and binary strings in {} are written as strings, as SELECT returns them",
            counted(retyped, "JSON value")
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
