//! The file of an undo: its session, its transactions, and the count of the rows that it changed.
//!
//! Comments contain only times and numbers, since a name or a value could end them. What only TiDB understands is in a comment
//! with a version that MySQL has not reached: TiDB executes it whatever the version is, and no client removes it.

use std::collections::BTreeMap;
use std::path::Path;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_rows::sql;
use pitr_rows::value::Value;

use super::Counts;
use super::output_file::OutputFile;
use super::statements::{Row, Shape, Statement};
use crate::Table;
use crate::zone::Timestamps;

const FIRST_LINE: &str = "-- Written by tikv-pitr tables undo.\n";
/// A transaction releases its locks after this many rows,
const MAX_ROWS: usize = 5_000;
/// or after this much SQL, which takes about as long.
const MAX_BYTES: usize = 512 << 10;
/// The stored versions of the rows of a transaction, or of a statement. TiDB holds whole rows in memory, however short their SQL is.
const MAX_STORED_BYTES: usize = 8 << 20;
/// The rows of a statement,
const BATCH_ROWS: usize = 500;
/// and those of one with a `CASE`, whose cost grows with their square.
const CASE_ROWS: usize = 100;
const BATCH_BYTES: usize = 256 << 10;
/// The statements that are being filled at a time.
const OPEN_BATCHES: usize = 32;

const BEGIN: &str = "BEGIN /*!99999 PESSIMISTIC */;\n";

/// SQL cannot raise an error, so the message is the name of a missing column.
const ALTERED: &str = "Nothing is restored: a table was altered after the end of the archive. Wait for the log, and write this file again";

/// See the module.
pub(super) struct Script {
    out: OutputFile,
    batches: BTreeMap<Shape, Batch>,
    /// The value of `time_zone`.
    zone: String,
    /// Whether the open transaction is that of a [group](Script::begin_group).
    is_in_group: bool,
    /// The rows and bytes of the open transaction.
    rows: usize,
    bytes: usize,
    stored_bytes: usize,
}

#[derive(Default)]
struct Batch {
    rows: Vec<Row>,
    bytes: usize,
    stored_bytes: usize,
    has_case: bool,
}

impl Batch {
    fn is_full(&self) -> bool {
        let max_rows = if self.has_case { CASE_ROWS } else { BATCH_ROWS };
        self.rows.len() >= max_rows
            || self.bytes >= BATCH_BYTES
            || self.stored_bytes >= MAX_STORED_BYTES
    }
}

impl Script {
    pub fn create(path: &Path, is_private: bool) -> Result<Self, Failure> {
        Ok(Script {
            out: OutputFile::create(path, FIRST_LINE, is_private)?,
            batches: BTreeMap::new(),
            zone: Timestamps::Utc.session_zone(),
            is_in_group: false,
            rows: 0,
            bytes: 0,
            stored_bytes: 0,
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
             -- Rows that were changed again up to {end} are omitted, and are listed in the file of conflicts.\n\
             -- A statement has no effect if its row was changed after that, so the file can be run again.\n\
             -- Run it in a session of its own. Its last statement shows how many rows it restored.\n\
             {doubt}{}\
             SET foreign_key_checks = 0;\n\
             -- If an error ends a transaction, its other statements must not commit by themselves.\n\
             SET autocommit = 0;\n\
             /*!99999 SET tidb_opt_write_row_id = 1 */;\n\
             SET @restored = 0, @rows = 0;\n",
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
                 /*!99999 AND tidb_table_id = {} AND create_time <= FROM_UNIXTIME({seconds}.{millis:03}) */);\n",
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
                "SET @altered = @altered + {} - (SELECT COUNT(IF(/*!99999 tidb_partition_id IN ({}) AND */ TRUE, 1, NULL)) \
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

    /// Adds a row to a statement, which may be written after those of later rows. `stored_bytes` is the size of its versions.
    pub fn add(&mut self, statement: Statement, stored_bytes: usize) -> Result<(), Failure> {
        let Statement { shape, row, .. } = statement;
        // The server could not compute the digest of a row that exceeds `max_allowed_packet`.
        let bytes = row.bytes();
        let is_solitary = statement.is_solitary || bytes >= BATCH_BYTES;
        let open = (!is_solitary).then(|| self.batches.remove(&shape));
        let mut batch = open.flatten().unwrap_or_default();
        batch.bytes += bytes;
        batch.stored_bytes += stored_bytes;
        batch.has_case |= row.needs_case();
        batch.rows.push(row);
        if is_solitary || batch.is_full() {
            return self.write_statement(&shape, &batch);
        }
        if self.batches.len() == OPEN_BATCHES {
            self.end_batches()?;
        }
        self.batches.insert(shape, batch);
        Ok(())
    }

    /// Writes the rows that were added, so that later ones follow them.
    pub fn end_batches(&mut self) -> Result<(), Failure> {
        let mut batches = std::mem::take(&mut self.batches).into_iter();
        batches.try_for_each(|(shape, batch)| self.write_statement(&shape, &batch))
    }

    fn write_statement(&mut self, shape: &Shape, batch: &Batch) -> Result<(), Failure> {
        if self.zone != shape.zone {
            self.zone.clone_from(&shape.zone);
            self.write(&format!("SET time_zone = {};\n", shape.zone))?;
        }
        if self.rows == 0 && !self.is_in_group {
            self.write(BEGIN)?;
        }
        let sql = shape.sql(&batch.rows);
        self.write(&sql)?;
        self.write(";\nSET @rows = @rows + ROW_COUNT();\n")?;
        self.rows += batch.rows.len();
        self.stored_bytes += batch.stored_bytes;
        self.bytes += sql.len();
        let is_full = self.rows >= MAX_ROWS
            || self.bytes >= MAX_BYTES
            || self.stored_bytes >= MAX_STORED_BYTES;
        if is_full && !self.is_in_group {
            self.commit()?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Failure> {
        if self.rows > 0 {
            self.write("EXECUTE rollback_if_altered;\nCOMMIT;\nSET @restored = @restored + @rows, @rows = 0;\n")?;
        }
        (self.rows, self.bytes, self.stored_bytes) = (0, 0, 0);
        Ok(())
    }

    /// Begins a transaction that deletes some rows and inserts their old versions.
    pub fn begin_group(&mut self) -> Result<(), Failure> {
        self.end_batches()?;
        self.commit()?;
        self.is_in_group = true;
        self.write("-- These rows were moved, or depend on each other. All of them are restored, or none.\n")?;
        self.write(BEGIN)
    }

    /// The server decides whether to commit, because a client may continue after an error, and a deleted row would then be lost.
    pub fn end_group(&mut self, keys: usize) -> Result<(), Failure> {
        self.end_batches()?;
        let is_complete = format!("@rows = {} AND @altered = 0", self.rows);
        (self.is_in_group, self.rows, self.bytes, self.stored_bytes) = (false, 0, 0, 0);
        self.write(&format!(
            "SET @statement = IF({is_complete}, 'COMMIT', 'ROLLBACK');\n\
             PREPARE conditional FROM @statement;\n\
             EXECUTE conditional;\n\
             ROLLBACK;\n\
             SET @restored = @restored + IF({is_complete}, {keys}, 0), @rows = 0;\n"
        ))
    }

    pub fn publish(mut self, counts: &Counts) -> Result<(), Failure> {
        self.end_batches()?;
        self.commit()?;
        let (statements, conflicts) = (counts.expected(), counts.conflicts);
        self.write(&format!(
            "/*!99999 SET tidb_opt_write_row_id = DEFAULT */;\n\
             SET foreign_key_checks = DEFAULT, autocommit = 1;\n\
             SET @restored = IF(@altered = 0, @restored, 0);\n\
             -- The skipped rows include the {conflicts} in conflict.\n\
             SELECT @restored AS restored, {} - @restored AS skipped;\n",
            statements + conflicts
        ))?;
        self.out.publish()
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        self.out.write(text)
    }
}
