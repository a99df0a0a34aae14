//! A table of TiDB, `shop.orders`, which is created, written and dropped. Its keys are encoded here, without any code of the product.

mod ddl;
mod export;
mod listings;
mod undo;

use std::collections::BTreeMap;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::{Access, Options};
use pitr_tables::Name;

use self::ddl::{Job, Statement};
use crate::answers::require_cause;
use crate::oracle::{Quality, Selection};
use crate::steps::TableWork;
use crate::{Violation, World};

const DATABASE_ID: i64 = 2;
const FIRST_TABLE_ID: i64 = 100;
const NOTE_COLUMN_ID: u8 = 2;
/// The number of primary keys that clients use.
const ROWS: u8 = 8;

/// The column `note` by the primary key `id`.
type Rows = BTreeMap<i64, String>;

/// One table that has had the name.
#[derive(Clone, Debug)]
struct Generation {
    id: i64,
    created: Ts,
    dropped: Option<Ts>,
    /// The commit time, the primary key, and the note unless the row was deleted.
    changes: Vec<(Ts, i64, Option<String>)>,
}

/// What has happened under the name, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct SqlTable {
    generations: Vec<Generation>,
    jobs: Vec<Job>,
}

impl SqlTable {
    /// What `SELECT` returns, or `None` if there is no such table.
    fn rows_at(&self, at: Ts) -> Option<Rows> {
        let exists = |it: &&Generation| it.created <= at && it.dropped.is_none_or(|end| at < end);
        let changes = &self.generations.iter().find(exists)?.changes;
        let mut rows = Rows::new();
        for (_, id, note) in changes.iter().filter(|(commit, ..)| *commit <= at) {
            match note {
                Some(note) => rows.insert(*id, note.clone()),
                None => rows.remove(id),
            };
        }
        Some(rows)
    }

    fn last_drop(&self) -> Option<Ts> {
        self.generations
            .iter()
            .rev()
            .find_map(|table| table.dropped)
    }

    fn current(&mut self) -> Option<&mut Generation> {
        self.generations
            .last_mut()
            .filter(|table| table.dropped.is_none())
    }
}

fn table_name() -> Name {
    "shop.orders".parse().unwrap()
}

/// Groups of eight bytes, each followed by 255 minus the number of its padding bytes.
fn comparable(text: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for start in (0..=text.len()).step_by(8) {
        let group = &text[start..text.len().min(start + 8)];
        encoded.extend(group);
        encoded.resize(encoded.len() + 8 - group.len(), 0);
        encoded.push(247 + group.len() as u8);
    }
    encoded
}

fn catalog_key(hash: &[u8], field: &[u8]) -> Vec<u8> {
    let (hash, field) = (comparable(hash), comparable(field));
    [&b"m"[..], &hash, b"\0\0\0\0\0\0\0h", &field].concat()
}

fn table_key(id: i64) -> Vec<u8> {
    let (hash, field) = (format!("DB:{DATABASE_ID}"), format!("Table:{id}"));
    catalog_key(hash.as_bytes(), field.as_bytes())
}

fn row_key(table: i64, id: i64) -> Vec<u8> {
    let [table, id] = [table, id].map(|number| (number ^ i64::MIN).to_be_bytes());
    [&b"t"[..], &table, b"_r", &id].concat()
}

/// Row format 2 with the value of one column.
fn row_value(column: u8, text: &str) -> Vec<u8> {
    let end = (text.len() as u16).to_le_bytes();
    [&[0x80, 0, 1, 0, 0, 0, column][..], &end, text.as_bytes()].concat()
}

fn definition(id: i64) -> String {
    format!(
        r#"{{"id":{id},"name":{{"O":"orders","L":"orders"}},"state":5,"version":5,"pk_is_handle":true,"charset":"utf8mb4","collate":"utf8mb4_bin","cols":[
        {{"id":1,"name":{{"O":"id","L":"id"}},"offset":0,"state":5,"version":2,"type":{{"Tp":8,"Flag":4099,"Flen":20,"Charset":"binary","Collate":"binary"}}}},
        {{"id":2,"name":{{"O":"note","L":"note"}},"offset":1,"state":5,"version":2,"type":{{"Tp":15,"Flen":999,"Charset":"utf8mb4","Collate":"utf8mb4_bin"}}}}]}}"#
    )
}

impl World {
    /// Does nothing if the table is not in the state for this work.
    pub(crate) fn change_table(&mut self, work: TableWork) {
        let current = self.model.table.current().map(|table| table.id);
        match (work, current) {
            (TableWork::Create, None) => self.create_table(),
            (TableWork::Write(number), Some(table)) => self.write_row(table, number),
            // The rows stay, because TiDB destroys them later and outside of the log.
            (TableWork::Drop, Some(table)) => {
                let at = self.run_ddl(Statement::DropTable, Some(table), &table_key(table), None);
                self.model.table.current().unwrap().dropped = Some(at);
            }
            _ => {}
        }
    }

    fn create_table(&mut self) {
        if self.model.table.generations.is_empty() {
            let key = catalog_key(b"DBs", format!("DB:{DATABASE_ID}").as_bytes());
            let database = format!(
                r#"{{"id":{DATABASE_ID},"db_name":{{"O":"shop","L":"shop"}},"state":5,"charset":"utf8mb4","collate":"utf8mb4_bin"}}"#
            );
            self.run_ddl(
                Statement::CreateDatabase,
                None,
                &key,
                Some(database.as_bytes()),
            );
        }
        let id = FIRST_TABLE_ID + self.model.table.generations.len() as i64;
        let (key, value) = (table_key(id), definition(id).into_bytes());
        let created = self.run_ddl(
            Statement::CreateTable,
            Some(id),
            &key,
            Some(value.as_slice()),
        );
        self.model.table.generations.push(Generation {
            id,
            created,
            dropped: None,
            changes: Vec::new(),
        });
    }

    fn write_row(&mut self, table: i64, number: u8) {
        let (id, short) = (i64::from(number % ROWS) - 2, format!("n{}", self.now_ms));
        // TiKV stores a long value in another column family.
        let note = match number / 64 {
            0 => None,
            1 => Some(short.repeat(30)),
            _ => Some(short),
        };
        let value = note.as_deref().map(|text| row_value(NOTE_COLUMN_ID, text));
        let at = self.commit(&row_key(table, id), value.as_deref());
        let changes = &mut self.model.table.current().unwrap().changes;
        changes.push((at, id, note));
    }

    fn table_options(&self) -> Options {
        Options {
            temp_dir: self.temp_dir(),
            cache_bytes: 1 << 30,
            access: Access::Scan,
            index_dir: Some(self.folder("cache").join("indexes")),
        }
    }

    /// Judges the failure of a read up to `at`, after other keys of that time were read successfully.
    fn check_further_read(&self, at: Ts, failure: &Failure) -> Result<(), Violation> {
        let (oracle, faults) = (&self.model.oracle, self.faults(&self.storage));
        if oracle.bypasses.is_empty()
            && oracle.worst(Selection::All, at, &faults) < Quality::Refused
        {
            self.check_failure(failure)
        } else {
            require_cause(failure)
        }
    }
}
