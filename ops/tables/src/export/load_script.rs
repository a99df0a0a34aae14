//! The shell script that loads an export with the `mysql` client: in the right order and time zone, and with a check of the row counts.

use std::collections::BTreeMap;

use pitr_buckets::storage::quoted;
use pitr_rows::catalog::{Column, Database};
use pitr_rows::sql::identifier;

use super::Format;
use super::schema_files::LOAD_ORDER;
use crate::Table;
use crate::zone::Timestamps;

/// The name of the script. Loaders ignore it.
pub const NAME: &str = "load.sh";

const START: &str = r#"#!/bin/sh
# Written by tikv-pitr tables export. It creates the tables of this directory, and loads their rows:
#
#   sh load.sh -h HOST -P 4000 -u root -p
#
# The arguments are those of mysql. It stops if a table exists. After a failure, drop the new tables before you run it again.
set -e
cd "$(dirname "$0")"
"#;

/// SQL cannot raise an error, so the message is the name of a missing column.
const INCOMPLETE: &str = "The load is incomplete: a table does not have the rows of the export";
const INVALID_DATES: &str = "Nothing is loaded: TiDB would change the invalid dates in these CSV files. Export as SQL instead";

/// See the module.
pub(super) struct LoadScript {
    format: Format,
    /// All files that it reads.
    files: Vec<String>,
    /// The commands that print the SQL: for a check of the server, for the database, for each kind of schema file, for the rows, and for their count.
    server_check: String,
    database: String,
    schemas: BTreeMap<usize, String>,
    rows: String,
    counts: String,
}

impl LoadScript {
    /// `file` creates the database.
    pub fn new(database: &Database, file: &str, format: Format) -> Self {
        let selection = format!("USE {};", identifier(database.name.as_str()));
        LoadScript {
            format,
            files: vec![file.to_owned()],
            server_check: String::new(),
            database: print_file(file) + &print(&selection),
            schemas: BTreeMap::new(),
            rows: String::new(),
            counts: String::new(),
        }
    }

    /// For files with [invalid dates](super::data_file::DataFile::invalid_dates).
    pub fn refuse_tidb(&mut self) {
        // Only TiDB executes this comment. Its `VERSION()` can be configured.
        self.server_check = fail_if("/*!99999 TRUE OR */ FALSE", INVALID_DATES);
    }

    pub fn add_schema(&mut self, suffix: &str, file: &str) {
        let position = LOAD_ORDER.iter().position(|it| *it == suffix);
        *self
            .schemas
            .entry(position.unwrap_or_default())
            .or_default() += &print_file(file);
        self.files.push(file.to_owned());
    }

    pub fn add_rows(
        &mut self,
        table: &Table,
        timestamps: &Timestamps,
        files: &[String],
        rows: u64,
    ) {
        if files.is_empty() {
            return;
        }
        self.files.extend_from_slice(files);
        if self.format != Format::Sql {
            // The schema files have made the other settings.
            self.rows += &print(&format!("SET time_zone = {};", timestamps.session_zone()));
        }
        for file in files {
            self.rows += &match self.format {
                Format::Sql => print_file(file),
                _ => print(&load_data(table, timestamps, file)),
            };
        }
        let name = identifier(table.info.name.as_str());
        self.counts += &print(&format!(
            "SET @incomplete = @incomplete OR (SELECT COUNT(*) FROM {name}) <> {rows};"
        ));
    }

    pub fn finish(self) -> String {
        let files: Vec<_> = self.files.iter().map(|file| path(file)).collect();
        let schemas: String = self.schemas.into_values().collect();
        let database = self.server_check + &self.database;
        let (rows, counts) = (self.rows, self.counts);
        // `LOAD DATA LOCAL` only warns of a row that it skips, and the client does not notice the end of a truncated file.
        let check = fail_if("@incomplete", INCOMPLETE);
        let local_files = if self.format == Format::Sql {
            ""
        } else {
            " --local-infile=1"
        };
        format!(
            "{START}\n\
             for file in \\\n  {}\n\
             do\n  test -r \"$file\" || {{ echo \"cannot read $file\" >&2; exit 1; }}\n\
             done\n\n\
             {{\n{database}{schemas}{rows}{}{counts}{check}}} | mysql \"$@\" --skip-force --comments --default-character-set=utf8mb4{local_files}\n\
             echo 'The export is loaded.'\n",
            files.join(" \\\n  "),
            print("SET @incomplete = FALSE;"),
        )
    }
}

fn fail_if(condition: &str, message: &str) -> String {
    print(&format!(
        "SET @statement = IF({condition}, 'DO `{message}`', 'DO 0'); PREPARE conditional FROM @statement;"
    ))
}

fn path(file: &str) -> String {
    quoted(&format!("./{file}"))
}

fn print_file(file: &str) -> String {
    format!("  cat {}\n", path(file))
}

fn print(sql: &str) -> String {
    format!("  printf '%s\\n' {}\n", quoted(sql.trim_end()))
}

/// The file is read as bytes, because binary strings are not escaped. So text must be declared as UTF-8.
fn load_data(table: &Table, timestamps: &Timestamps, file: &str) -> String {
    let (mut fields, mut assignments) = (Vec::new(), Vec::new());
    let columns = table.info.visible_columns().into_iter();
    for (number, column) in columns.filter(|it| !it.is_generated()).enumerate() {
        let (name, field) = (identifier(column.name.as_str()), format!("@field{number}"));
        match conversion(column, timestamps, &field) {
            Some(value) => {
                assignments.push(format!("{name} = {value}"));
                fields.push(field);
            }
            None => fields.push(name),
        }
    }
    let set = if assignments.is_empty() { "" } else { " SET " };
    // The name of a file has no backslash.
    format!(
        r#"LOAD DATA LOCAL INFILE './{}' INTO TABLE {} CHARACTER SET binary FIELDS TERMINATED BY ',' ENCLOSED BY '"' ESCAPED BY '\\' LINES TERMINATED BY '\r\n' IGNORE 1 LINES ({}){set}{};"#,
        file.replace('\'', "''"),
        identifier(table.info.name.as_str()),
        fields.join(", "),
        assignments.join(", ")
    )
}

/// `None` if the column takes the bytes of the field as they are.
fn conversion(column: &Column, timestamps: &Timestamps, field: &str) -> Option<String> {
    if column.is_timestamp() && matches!(timestamps, Timestamps::WithOffset(_)) {
        return Some(format!(
            "IF({field} LIKE '0000%', {field}, CONCAT({field}, '+00:00'))"
        ));
    }
    if column.is_bit() {
        return Some(format!("CAST(CONV(HEX({field}), 16, 10) AS UNSIGNED)"));
    }
    let needs_utf8 = column.is_json() || column.field_type.charset.starts_with("gb");
    needs_utf8.then(|| format!("CONVERT({field} USING utf8mb4)"))
}
