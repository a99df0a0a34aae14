//! Derives generations and new ids from histories of records, written in the order in which TiDB writes them.

use std::collections::BTreeMap;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_queries::scan::{VersionSpan, VersionVisitor};
use pitr_rows::catalog::Table;
use pitr_rows::job::JobKind;
use pitr_rows::keys::{Counter, MetaKey};
use serde_json::{Value, json};

use super::generations::{Generation, Generations};
use super::new_ids::is_new;
use super::omitted;
use super::records::Records;

const SHOP: i64 = 2;
const SNAPSHOT: Ts = Ts::new(100);
const END: Ts = Ts::new(1_000);

fn name(text: &str) -> Value {
    json!({"O": text, "L": text.to_lowercase()})
}

fn database(id: i64, text: &str) -> Value {
    json!({"id": id, "db_name": name(text), "state": 5})
}

fn table(id: i64, text: &str) -> Value {
    json!({"id": id, "name": name(text), "state": 5})
}

fn partitioned(id: i64, text: &str, partitions: &[i64]) -> Value {
    let definitions: Vec<_> = partitions.iter().map(|id| json!({"id": id})).collect();
    let mut table = table(id, text);
    table["partition"] = json!({"enable": true, "definitions": definitions});
    table
}

/// The versions of each key by their commit; `None` is a deletion.
#[derive(Default)]
struct History(BTreeMap<MetaKey, BTreeMap<u64, Option<Value>>>);

impl History {
    fn with_shop() -> Self {
        let mut history = History::default();
        let key = MetaKey::Database { id: SHOP };
        history.write(10, key, Some(database(SHOP, "shop")));
        history
    }

    fn write(&mut self, at: u64, key: MetaKey, value: Option<Value>) {
        self.0.entry(key).or_default().insert(at, value);
    }

    fn put_in(&mut self, at: u64, database: i64, table: Value) {
        let id = table["id"].as_i64().unwrap();
        self.write(at, MetaKey::Table { database, id }, Some(table));
    }

    fn put(&mut self, at: u64, table: Value) {
        self.put_in(at, SHOP, table);
    }

    fn delete(&mut self, at: u64, id: i64) {
        self.write(at, MetaKey::Table { database: SHOP, id }, None);
    }

    /// A successful job, whose id is the time at which it finished.
    fn job(&mut self, [started, at]: [u64; 2], kind: JobKind, [before, after]: [i64; 2]) {
        let id = i64::try_from(at).unwrap();
        let job = json!({
            "id": id, "type": kind.0, "state": 6, "schema_id": SHOP, "table_id": before, "start_ts": started,
            "binlog": {"TableInfo": {"id": after}},
        });
        self.write(at, MetaKey::Job { id }, Some(job));
    }

    fn read_into(&self, mut records: Records) -> Result<Records, Failure> {
        for (key, versions) in &self.0 {
            let (key, mut until) = (key.encode(), Ts::MAX);
            for (at, value) in versions.iter().rev() {
                let value = value.as_ref().map(Value::to_string);
                let version = VersionSpan {
                    key: &key,
                    committed: Ts::new(*at),
                    started: Ts::new(*at).prev(),
                    until,
                    value: value.as_deref().map(str::as_bytes),
                    earlier: None,
                };
                if until > SNAPSHOT && records.visit(&version).is_break() {
                    return records.finish();
                }
                until = version.committed;
            }
        }
        records.finish()
    }

    fn generations(&self) -> Generations {
        let records = self.read_into(Records::new(SNAPSHOT, false)).unwrap();
        Generations::of(&records, [SNAPSHOT, END])
    }

    /// This history after a backup of BR with these tables in `shop`.
    fn after_backup(&self, tables: &[Value]) -> Records {
        let mut records = Records::new(SNAPSHOT, true);
        let shop = database(SHOP, "shop").to_string();
        records.add_schema(shop.as_bytes(), None).unwrap();
        for table in tables.iter().map(Value::to_string) {
            let added = records.add_schema(shop.as_bytes(), Some(table.as_bytes()));
            added.unwrap();
        }
        self.read_into(records).unwrap()
    }
}

/// The name, the id, the last time, and how it ended by which job.
fn describe(generation: &Generation) -> String {
    let Generation { name, id, last, .. } = generation;
    let ending = generation.ending.as_ref().map(|ending| {
        let job = ending.job.as_ref().map_or(0, |job| job.id);
        format!(" {} {job}", ending.change.as_str())
    });
    format!("{name} {id} {last}{}", ending.unwrap_or_default())
}

fn exported(generations: &Generations, name: &str) -> Option<String> {
    generations.to_export(&name.parse().unwrap()).map(describe)
}

fn newest(generations: &Generations, name: &str) -> Option<String> {
    generations.newest(&name.parse().unwrap()).map(describe)
}

#[test]
fn a_dropped_table_is_read_until_its_record_is_deleted_even_if_its_name_is_used_again() {
    let mut history = History::with_shop();
    history.put(20, table(5, "Orders"));
    for (at, state) in [(200, 2), (210, 1)] {
        let mut dropping = table(5, "Orders");
        dropping["state"] = json!(state);
        history.put(at, dropping);
    }
    history.delete(220, 5);
    history.job([150, 160], JobKind::ADD_COLUMN, [5, 5]);
    history.job([190, 230], JobKind::DROP_TABLE, [5, 5]);
    history.put(300, table(8, "orders"));

    let all = history.generations();
    let dropped = exported(&all, "SHOP.orders").unwrap();
    assert_eq!(dropped, "shop.Orders 5 219 dropped 230");
    assert_eq!(newest(&all, "shop.orders").unwrap(), "shop.orders 8 1000");
    assert_eq!(exported(&all, "shop").unwrap(), "shop 2 1000");
    assert_eq!(exported(&all, "shop.other"), None);
}

#[test]
fn a_table_that_is_not_public_is_selected_only_by_its_name() {
    let mut history = History::with_shop();
    history.put(20, table(4, "items"));
    history.put(20, table(5, "orders"));
    let mut dropping = table(5, "orders");
    dropping["state"] = json!(2);
    history.put(200, dropping);

    let records = history.read_into(Records::new(SNAPSHOT, false)).unwrap();
    let all = Generations::of(&records, [SNAPSHOT, END]);
    let ids = |name: &str| -> [Vec<i64>; 2] {
        let generation = all.to_export(&name.parse().unwrap()).unwrap();
        let (selected, hidden) = generation.tables(&records);
        [selected, hidden].map(|versions| versions.iter().map(|it| it.value.id).collect())
    };
    assert_eq!(ids("shop"), [vec![4], vec![5]]);
    assert_eq!(ids("shop.orders"), [vec![5], vec![]]);
}

#[test]
fn a_new_id_is_a_loss_only_after_a_truncation() {
    for (kind, expected) in [
        (Some(JobKind::TRUNCATE_TABLE), "shop.t 5 199 truncated 210"),
        (None, "shop.t 5 199 truncated 0"),
        (Some(JobKind::ALTER_TABLE_PARTITIONING), "shop.t 8 1000"),
    ] {
        let mut history = History::with_shop();
        history.put(20, table(5, "t"));
        history.delete(200, 5);
        history.put(200, table(8, "t"));
        if let Some(kind) = kind {
            history.job([190, 210], kind, [5, 8]);
        }
        let found = exported(&history.generations(), "shop.t").unwrap();
        assert_eq!(found, expected);
    }
}

#[test]
fn a_table_is_followed_through_renames_and_databases() {
    let mut history = History::with_shop();
    history.write(10, MetaKey::Database { id: 1 }, Some(database(1, "old")));
    history.put(20, table(5, "a"));
    history.put(200, table(5, "b"));
    history.job([190, 210], JobKind::RENAME_TABLE, [5, 5]);
    history.delete(300, 5);
    history.put_in(300, 1, table(5, "b"));
    history.job([290, 310], JobKind::RENAME_TABLE, [5, 5]);

    let all = history.generations();
    assert_eq!(
        exported(&all, "shop.a").unwrap(),
        "shop.a 5 199 renamed 210"
    );
    assert_eq!(
        exported(&all, "shop.b").unwrap(),
        "shop.b 5 299 renamed 310"
    );
    assert_eq!(newest(&all, "shop.a").unwrap(), "old.b 5 1000");
}

#[test]
fn a_dropped_database_ends_its_tables_and_a_later_period_has_neither() {
    let mut history = History::with_shop();
    history.put(20, table(5, "t"));
    history.delete(200, 5);
    history.write(200, MetaKey::Database { id: SHOP }, None);
    history.job([180, 210], JobKind::DROP_DATABASE, [0, 0]);

    let all: Vec<_> = history.generations().all.iter().map(describe).collect();
    assert_eq!(all, ["shop 2 199 dropped 210", "shop.t 5 199 dropped 210"]);

    let records = history.read_into(Records::new(SNAPSHOT, false)).unwrap();
    let count = |from| Generations::of(&records, [Ts::new(from), END]).all.len();
    assert_eq!((count(199), count(200)), (2, 0));
}

#[test]
fn the_log_replaces_and_deletes_the_schemas_of_a_backup() {
    let mut history = History::default();
    history.put(200, table(5, "renamed"));
    history.put(300, table(5, "renamed"));
    history.delete(400, 6);
    history.put_in(500, 99, table(9, "elsewhere"));
    let records = history.after_backup(&[table(5, "a"), table(6, "b"), table(7, "c")]);

    let generations = Generations::of(&records, [SNAPSHOT, END]);
    let all: Vec<_> = generations.all.iter().map(describe).collect();
    let expected = [
        "shop 2 1000",
        "shop.a 5 199 renamed 0",
        "shop.b 6 399 dropped 0",
        "shop.c 7 1000",
        "shop.renamed 5 1000",
    ];
    assert_eq!(all, expected);
    assert_eq!(generations.without_database, 1);
}

#[test]
fn an_id_is_new_only_if_a_job_has_allocated_it_after_the_backup() {
    let mut history = History::default();
    history.put(200, table(10, "created"));
    history.job([190, 210], JobKind::CREATE_TABLE, [10, 10]);
    history.delete(250, 10);
    history.put(250, table(11, "created"));
    history.job([240, 260], JobKind::TRUNCATE_TABLE, [10, 11]);
    history.put(300, table(20, "recovered"));
    history.job([290, 310], JobKind::RECOVER_TABLE, [20, 20]);
    history.put(400, partitioned(30, "filtered", &[31]));
    history.put(405, partitioned(30, "filtered", &[31, 32]));
    history.job([390, 410], JobKind::ADD_TABLE_PARTITION, [30, 30]);
    history.put(500, partitioned(40, "during", &[42]));
    history.job([90, 510], JobKind::REORGANIZE_PARTITION, [40, 40]);
    history.put(600, partitioned(50, "after", &[52]));
    history.job([590, 610], JobKind::REORGANIZE_PARTITION, [50, 50]);
    history.put(700, table(60, "unexplained"));
    let records = history.after_backup(&[
        partitioned(40, "during", &[41]),
        partitioned(50, "after", &[51]),
    ]);

    let new_since = |backup| -> Vec<i64> {
        let ids = 0..100;
        ids.filter(|id| is_new(&records, *id, backup)).collect()
    };
    assert_eq!(new_since(SNAPSHOT), [10, 11, 32, 52]);
    assert_eq!(new_since(Ts::new(220)), [11, 32, 52]);
}

#[test]
fn a_flashback_counts_only_after_the_snapshot() {
    let mut history = History::with_shop();
    for (finished, expected) in [(50, None), (250, Some(250))] {
        history.job(
            [finished - 10, finished],
            JobKind::FLASHBACK_CLUSTER,
            [0, 0],
        );
        let records = history.read_into(Records::new(SNAPSHOT, false)).unwrap();
        assert_eq!(records.flashback().map(|job| job.id), expected);
    }
}

#[test]
fn an_undecodable_table_is_refused_and_an_undecodable_job_is_counted() {
    let mut history = History::with_shop();
    history.write(200, MetaKey::Job { id: 7 }, Some(json!("text")));
    let records = history.read_into(Records::new(SNAPSHOT, false)).unwrap();
    assert_eq!((records.jobs.len(), records.unreadable_jobs.len()), (0, 1));
    let doubts_until = |to| records.doubts(&[], Ts::new(to)).len();
    assert_eq!((doubts_until(199), doubts_until(200)), (0, 1));

    history.put(300, json!({"id": 5, "cols": 1}));
    let failure = history.read_into(Records::new(SNAPSHOT, false)).err();
    assert_eq!(failure.unwrap().code, Code::UndecodableRecord);
}

#[test]
fn a_job_of_an_unknown_type_is_a_doubt_about_its_own_table_or_database() {
    let mut history = History::with_shop();
    history.job([190, 210], JobKind(200), [5, 5]);
    history.job([290, 310], JobKind(200), [7, 7]);
    history.job([390, 410], JobKind::ADD_COLUMN, [5, 5]);
    history.job([490, 510], JobKind(200), [0, 0]);
    let records = history.read_into(Records::new(SNAPSHOT, false)).unwrap();

    let doubts = |database, table: Value, to| -> Vec<u64> {
        let table = Table::parse(table.to_string().as_bytes()).unwrap();
        let found = records.doubts(&[(database, &table)], Ts::new(to));
        found.iter().map(|(finished, _)| finished.get()).collect()
    };
    assert_eq!(doubts(SHOP, table(5, "t"), 1_000), [210, 510]);
    assert_eq!(doubts(SHOP, table(5, "t"), 200), [210]);
    assert_eq!(doubts(99, partitioned(6, "t", &[7]), 1_000), [310]);
    assert!(doubts(SHOP, table(5, "t"), 190).is_empty());
}

#[test]
fn only_a_job_that_ingests_or_an_unfinished_index_explains_an_ingest() {
    let building = |id| {
        let mut table = table(id, "t");
        table["index_info"] = json!([{"id": 1, "state": 3}]);
        table
    };
    let mut history = History::with_shop();
    history.put(200, building(5));
    history.job([190, 210], JobKind::ADD_INDEX, [5, 5]);
    let ingesting = json!({"id": 9, "type": 7, "state": 6, "table_id": 6, "start_ts": 290, "reorg_meta": {"reorg_tp": 2}});
    history.write(310, MetaKey::Job { id: 9 }, Some(ingesting));
    history.put(400, building(7));

    let records = history.read_into(Records::new(SNAPSHOT, false)).unwrap();
    let expected = [(Ts::new(290), Ts::new(310)), (Ts::new(400), Ts::MAX)];
    assert_eq!(records.index_builds(), expected);
}

#[test]
fn the_log_shows_tables_that_a_backup_has_left_out() {
    let mut history = History::default();
    for table in [5, 10, 20] {
        let (database, counter) = (SHOP, Counter::RowId);
        let key = MetaKey::Counter {
            database,
            table,
            counter,
        };
        history.write(150, key, Some(json!(30_000)));
    }
    history.delete(500, 5);
    history.delete(500, 11);
    history.put(300, table(12, "altered"));
    history.job([290, 310], JobKind::ADD_COLUMN, [12, 12]);
    history.put(400, table(20, "created"));
    history.job([390, 410], JobKind::CREATE_TABLE, [20, 20]);
    history.delete(500, 20);
    history.write(
        420,
        MetaKey::Table {
            database: 99,
            id: 21,
        },
        None,
    );
    history.put(420, table(21, "moved"));
    history.job([415, 430], JobKind::RENAME_TABLE, [21, 21]);
    let records = history.after_backup(&[table(5, "backed up")]);

    let omitted_at = |at| Vec::from_iter(omitted::tables(&records, SHOP, Ts::new(at)));
    assert_eq!(omitted_at(200), [10, 11, 12]);
    assert_eq!(omitted_at(499), [10, 11]);
    assert_eq!(omitted_at(500), [10]);
}
