//! The file of an undo: its session, its transactions, and the count of the rows that it changed.
//!
//! Comments contain only times and numbers, since a name or a value could end them.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::storage::private_files;
use pitr_foundation::time;
use pitr_rows::sql;
use pitr_rows::value::Value;

use super::Counts;
use crate::Table;

const FIRST_LINE: &str = "-- Written by tikv-pitr tables undo.\n";
/// A transaction ends after this many rows,
const MAX_ROWS: usize = 1_000;
/// or after this much SQL.
const MAX_BYTES: usize = 4 << 20;

/// SQL cannot raise an error, so the message is the name of a missing column.
const ALTERED: &str = "Nothing is restored: a table was altered after the end of the archive. Wait for the log, and write this file again";

/// See the module. The file gets its name when it is complete.
pub(super) struct Script {
    path: PathBuf,
    partial: PathBuf,
    out: BufWriter<File>,
    /// The rows and bytes of the open transaction.
    rows: usize,
    bytes: usize,
}

impl Script {
    pub fn create(path: &Path, is_private: bool) -> Result<Self, Failure> {
        let failure = |error: io::Error| Failure::of_path(Code::CannotWriteFile, path, error);
        if !is_replaceable(path).map_err(failure)? {
            let what = "it exists, and is not the file of an earlier undo";
            return Err(Failure::of_path(Code::CannotWriteFile, path, what)
                .action("set `--to` to the name of a new file"));
        }
        let mut partial = path.as_os_str().to_owned();
        partial.push(format!(".{}.partial", std::process::id()));
        let file = if is_private {
            // A killed process may have had the same id.
            let _ = fs::remove_file(&partial);
            private_files::create(partial.as_ref())
        } else {
            File::create(&partial)
        };
        Ok(Script {
            path: path.to_owned(),
            out: BufWriter::new(file.map_err(failure)?),
            partial: partial.into(),
            rows: 0,
            bytes: 0,
        })
    }

    /// Writes the header. `times`: the undone period, and the end of the archive. `tables`: those that get statements.
    pub fn begin(
        &mut self,
        times: [Ts; 3],
        tables: &[&Table],
        is_exact: bool,
    ) -> Result<(), Failure> {
        let [since, until, end] = times.map(time::line);
        let doubt = if is_exact {
            ""
        } else {
            "-- NOT VERIFIED: the archive may lack changes, so the restored values may be wrong.\n"
        };
        self.write(&format!(
            "{FIRST_LINE}\
             -- It undoes changes after {since}, up to {until}.\n\
             -- Rows that were changed again up to {end} are omitted.\n\
             -- A statement has no effect if its row was changed after that, so the file can be run again.\n\
             -- Run it in a session of its own. Its last statement shows how many rows it restored.\n\
             {doubt}{}\
             SET foreign_key_checks = 0;\n\
             SET tidb_opt_write_row_id = 1;\n\
             SET @restored = 0;\n",
            sql::SESSION
        ))?;
        self.require_definitions(tables, times[2])
    }

    /// The guards do not know a column that was added after `end`, and `IGNORE` would truncate a value for one that was narrowed. So
    /// the file fails, and rolls everything back if the client continues. TiDB shows the last change of a table as its `create_time`.
    fn require_definitions(&mut self, tables: &[&Table], end: Ts) -> Result<(), Failure> {
        let text = |name: &str| sql::portable_literal(&Value::Text(name.as_bytes().into()));
        let (seconds, millis) = (end.physical_ms() / 1000, end.physical_ms() % 1000);
        self.write(&format!("SET @altered = {};\n", tables.len()))?;
        for table in tables {
            let is_named = format!(
                "table_schema = {} AND table_name = {}",
                text(table.database.name.as_str()),
                text(table.info.name.as_str())
            );
            self.write(&format!(
                "SET @altered = @altered - (SELECT COUNT(*) FROM information_schema.tables WHERE {is_named} \
                 AND tidb_table_id = {} AND create_time <= FROM_UNIXTIME({seconds}.{millis:03}));\n",
                table.info.id
            ))?;
            if table.info.partitions().is_empty() {
                continue;
            }

            // A partition that is truncated, dropped or exchanged loses its id, but `create_time` may stay. The ids are not in the
            // WHERE clause, where TiDB may use them only to select the table.
            let ids = table.info.physical_ids();
            let listed: Vec<_> = ids.iter().map(i64::to_string).collect();
            self.write(&format!(
                "SET @altered = @altered + {} - (SELECT COUNT(IF(tidb_partition_id IN ({}), 1, NULL)) \
                 FROM information_schema.partitions WHERE {is_named});\n",
                ids.len(),
                listed.join(", ")
            ))?;
        }
        self.write(&format!(
            "SET @statement = IF(@altered = 0, 'DO 0', 'ROLLBACK');\n\
             PREPARE rollback_if_altered FROM @statement;\n\
             SET @statement = IF(@altered = 0, 'DO 0', 'DO `{ALTERED}`');\n\
             PREPARE conditional FROM @statement;\n"
        ))
    }

    /// Adds the SQL for one row. Its last statement changes that row or none.
    pub fn add(&mut self, statement: &str) -> Result<(), Failure> {
        if self.rows == 0 {
            self.write("BEGIN PESSIMISTIC;\n")?;
        }
        self.write(statement)?;
        self.write(";\nSET @restored = @restored + ROW_COUNT();\n")?;
        self.rows += 1;
        self.bytes += statement.len();
        if self.rows >= MAX_ROWS || self.bytes >= MAX_BYTES {
            self.commit()?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Failure> {
        if self.rows > 0 {
            self.write("EXECUTE rollback_if_altered;\nCOMMIT;\n")?;
        }
        (self.rows, self.bytes) = (0, 0);
        Ok(())
    }

    /// Begins a transaction that deletes some rows and inserts each again.
    pub fn begin_exchange(&mut self) -> Result<(), Failure> {
        self.commit()?;
        self.write(
            "-- These rows have exchanged unique values. All of them are restored, or none.\n\
             BEGIN PESSIMISTIC;\n\
             SET @steps = 0;\n",
        )
    }

    pub fn add_to_exchange(&mut self, statement: &str) -> Result<(), Failure> {
        self.write(statement)?;
        self.write(";\nSET @steps = @steps + ROW_COUNT();\n")
    }

    /// The server decides whether to commit, because a client may continue after an error, and a deleted row would then be lost.
    pub fn end_exchange(&mut self, rows: usize) -> Result<(), Failure> {
        let steps = 2 * rows;
        self.write(&format!(
            "EXECUTE rollback_if_altered;\n\
             SET @statement = IF(@steps = {steps}, 'COMMIT', 'ROLLBACK');\n\
             PREPARE conditional FROM @statement;\n\
             EXECUTE conditional;\n\
             ROLLBACK;\n\
             SET @restored = @restored + IF(@steps = {steps}, {rows}, 0);\n"
        ))
    }

    pub fn publish(mut self, counts: &Counts) -> Result<(), Failure> {
        self.commit()?;
        let expected = counts.expected();
        self.write(&format!(
            "SET tidb_opt_write_row_id = DEFAULT;\n\
             SET foreign_key_checks = DEFAULT;\n\
             SET @restored = IF(@altered = 0, @restored, 0);\n\
             SELECT @restored AS restored, {expected} - @restored AS skipped;\n"
        ))?;
        let synced = self
            .out
            .flush()
            .and_then(|()| self.out.get_ref().sync_all());
        let renamed = synced.and_then(|()| fs::rename(&self.partial, &self.path));
        renamed.map_err(|error| self.failure(error))
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        let written = self.out.write_all(text.as_bytes());
        written.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: io::Error) -> Failure {
        Failure::of_path(Code::CannotWriteFile, &self.path, error)
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // It no longer exists if the file was published.
        let _ = fs::remove_file(&self.partial);
    }
}

fn is_replaceable(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
        Ok(metadata) if !metadata.is_file() => Ok(false),
        Ok(_) => {
            let mut start = Vec::new();
            let mut limited = File::open(path)?.take(FIRST_LINE.len() as u64);
            limited.read_to_end(&mut start)?;
            Ok(start.is_empty() || start == FIRST_LINE.as_bytes())
        }
    }
}
