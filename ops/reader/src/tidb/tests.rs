use std::collections::BTreeMap;

use pitr_archive::verdict::Gap;
use pitr_failure::Failure;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::RawRange;
use pitr_rows::keys::{MetaKey, int_handle, row_key};
use serde_json::{Value, json};

use super::jobs::{self, Records, Visitor};
use crate::tidb::report::DdlReport;

const SNAPSHOT: u64 = 100;
const ROLLED_BACK: i32 = 3;
const CANCELED: i32 = 5;

/// A state whose schema has changed since the snapshot.
struct State(BTreeMap<Vec<u8>, (Ts, Vec<u8>)>);

impl Records for State {
    fn visit(&self, range: &RawRange, after: Ts, visitor: Visitor<'_>) -> Result<(), Failure> {
        for (key, (committed, value)) in self.0.range(range.0.to_vec()..range.1.to_vec()) {
            if *committed > after {
                visitor(key, *committed, value);
            }
        }
        Ok(())
    }
}

impl State {
    fn new(tables: &[Value], jobs: &[Value]) -> Self {
        let mut state = State(BTreeMap::new());
        state.put(tidb_keys::schema_version().to_vec(), 150, &json!(9));
        let database = json!({"id": 2, "db_name": name("shop"), "state": 5});
        state.put(MetaKey::Database { id: 2 }.encode(), 1, &database);
        for table in tables {
            let id = table["id"].as_i64().unwrap();
            state.put(MetaKey::Table { database: 2, id }.encode(), 150, table);
        }
        for (id, job) in (1..).zip(jobs) {
            let finished = job["binlog"]["FinishedTS"].as_u64().unwrap();
            state.put(MetaKey::Job { id }.encode(), finished + 1, job);
        }
        state
    }

    fn put(&mut self, key: Vec<u8>, at: u64, value: &Value) {
        let value = value.to_string().into_bytes();
        self.0.insert(key, (Ts::new(at), value));
    }

    /// Adds a row of `mysql.tidb_ddl_job` in format 2, with only the column 5.
    fn with_running(mut self, id: i64, job: &str) -> Self {
        let length = u16::try_from(job.len()).unwrap().to_le_bytes();
        let row = [&[0x80, 0, 1, 0, 0, 0, 5][..], &length[..], job.as_bytes()].concat();
        let key = row_key((1 << 48) - 2, &int_handle(id));
        self.0.insert(key, (Ts::new(190), row));
        self
    }

    fn report(&self) -> DdlReport {
        let judged = jobs::judge(self, Ts::new(SNAPSHOT));
        judged.unwrap().unwrap().report
    }
}

fn name(name: &str) -> Value {
    json!({"O": name, "L": name.to_lowercase()})
}

/// A table with one column, and these indexes on it.
fn table(id: i64, table: &str, indexes: &[(i64, &str)]) -> Value {
    let index = |(id, index): &(i64, &str)| {
        json!({"id": id, "idx_name": name(index), "state": 5, "index_type": 1, "is_primary": *index == "PRIMARY",
            "idx_cols": [{"name": name("n"), "offset": 0, "length": -1}]})
    };
    let column = json!({"id": 1, "name": name("n"), "state": 5, "type": {"Tp": 3, "Flen": 11}});
    let indexes: Vec<_> = indexes.iter().map(index).collect();
    json!({"id": id, "name": name(table), "state": 5, "cols": [column], "index_info": indexes})
}

fn job(kind: u8, (start, finished): (u64, u64)) -> Value {
    json!({"id": 40, "type": kind, "state": 6, "version": 2, "query": "DDL", "start_ts": start, "binlog": {"FinishedTS": finished}})
}

/// A job that has ingested the index 2 of the table 7.
fn index_build(times: (u64, u64)) -> Value {
    let mut job = job(7, times);
    job["table_id"] = json!(7);
    job["reorg_meta"] = json!({"reorg_tp": 2});
    job["raw_args"] = json!({"index_args": [{"index_id": 2}]});
    job["binlog"]["TableInfo"] = table(7, "t", &[(1, "old"), (2, "new")]);
    job
}

fn incomplete(tables: &[Value], job: Value) -> Vec<String> {
    let report = State::new(tables, &[job]).report();
    assert!(report.doubts.is_empty(), "{report:?}");
    report.incomplete_indexes
}

#[test]
fn only_jobs_that_are_known_to_be_logged_leave_a_restore_exact() {
    for kind in [1, 3, 4, 5, 7, 11, 12, 14, 25, 42, 63, 64, 71] {
        let report = State::new(&[], &[job(kind, (110, 120))]).report();
        assert_eq!(report.failure(), None, "{kind}");
    }

    let mut ingesting = job(64, (110, 120));
    ingesting["reorg_meta"] = json!({"reorg_tp": 2});
    let mut several = job(61, (110, 120));
    several["multi_schema_info"] = json!({"sub_jobs": [{"type": 5}, {"type": 201}]});
    for (job, named) in [
        (job(62, (110, 120)), "\"flashback cluster\""),
        (job(200, (110, 120)), "unknown type 200"),
        (ingesting, "\"reorganize partition\""),
        (several, "unknown type 201"),
        (job(3, (10, 20)), "no DDL job that explains it"),
    ] {
        let failure = State::new(&[], &[job]).report().failure().unwrap();
        assert!(failure.what.contains(named), "{}", failure.what);
    }
}

#[test]
fn an_index_is_incomplete_if_its_job_has_succeeded_after_the_snapshot() {
    let tables = [table(7, "t", &[(1, "old"), (2, "new")])];
    for times in [(110, 120), (90, 120)] {
        let found = incomplete(&tables, index_build(times));
        assert_eq!(found, ["`new` of `shop`.`t`"]);
    }
    assert!(incomplete(&tables, index_build((90, SNAPSHOT))).is_empty());

    for state in [ROLLED_BACK, CANCELED] {
        let mut job = index_build((110, 120));
        job["state"] = json!(state);
        assert!(incomplete(&tables, job).is_empty());
    }
}

#[test]
fn an_ingested_index_is_followed_by_its_id() {
    let found = |table| incomplete(&[table], index_build((110, 120)));
    assert_eq!(found(table(7, "u", &[(2, "i")])), ["`i` of `shop`.`u`"]);

    // The index was dropped and added with transactions, or the table was truncated.
    assert!(found(table(7, "t", &[(3, "new")])).is_empty());
    assert!(found(table(8, "t", &[(2, "new")])).is_empty());

    let mut exchanged = table(20, "parts", &[(2, "new")]);
    exchanged["partition"] = json!({"enable": true, "definitions": [{"id": 21}, {"id": 7}]});
    assert_eq!(found(exchanged), ["`new` of `shop`.`parts`"]);
}

#[test]
fn a_part_of_a_job_that_does_not_name_its_indexes_makes_all_incomplete() {
    let tables = [table(7, "t", &[(1, "old"), (2, "new")])];
    let mut several = job(61, (110, 120));
    several["binlog"]["TableInfo"] = tables[0].clone();
    several["multi_schema_info"] = json!({"sub_jobs": [
        {"type": 7, "state": 4, "reorg_tp": 2, "raw_args": {"index_args": [{"index_id": 2}]}},
        {"type": 12, "state": 4, "reorg_tp": 2, "raw_args": {"index_ids": [3]}},
    ]});
    assert_eq!(incomplete(&tables, several).len(), 2);
}

#[test]
fn the_method_of_an_index_build_means_nothing_in_the_other_parts_of_its_job() {
    let tables = [table(7, "t", &[(1, "old"), (2, "new")])];
    let mut several = job(61, (110, 120));
    several["binlog"]["TableInfo"] = tables[0].clone();
    several["multi_schema_info"] = json!({"sub_jobs": [
        {"type": 5, "state": 4, "reorg_tp": 2},
        {"type": 7, "state": 4, "reorg_tp": 2, "raw_args": {"index_args": [{"index_id": 2}]}},
    ]});

    let report = State::new(&tables, &[several]).report();
    assert_eq!(report.doubts, [""; 0]);
    assert_eq!(report.incomplete_indexes, ["`new` of `shop`.`t`"]);
    let mut zones = report
        .repair_sql
        .iter()
        .filter(|it| it.to_lowercase().contains("time_zone"));
    assert!(zones.next_back().unwrap().contains("@@GLOBAL.time_zone"));
}

#[test]
fn an_index_is_dropped_only_after_its_substitute_exists() {
    let changes = |index| {
        let tables = [table(7, "t", &[(1, "pitr_rebuilt_2"), (2, index)])];
        let report = State::new(&tables, &[index_build((110, 120))]).report();
        let changes = report.repair_sql.iter().filter_map(|statement| {
            let change = statement.strip_prefix("ALTER TABLE `shop`.`t` ")?;
            change.split(" (").next().map(str::to_owned)
        });
        changes.collect::<Vec<_>>()
    };
    assert_eq!(
        changes("a`b"),
        [
            "ADD KEY `pitr_rebuilt_2_`",
            "DROP INDEX `a``b`;",
            "RENAME INDEX `pitr_rebuilt_2_` TO `a``b`;"
        ]
    );
    assert_eq!(
        changes("PRIMARY"),
        [
            "ADD UNIQUE KEY `pitr_rebuilt_2_`",
            "DROP PRIMARY KEY;",
            "ADD PRIMARY KEY",
            "DROP INDEX `pitr_rebuilt_2_`;"
        ]
    );
}

#[test]
fn the_time_before_a_running_job_is_within_no_other_job() {
    let finished = [job(3, (50, 60)), job(3, (90, 130)), job(3, (120, 180))];
    let running = json!({"id": 77, "type": 4, "query": "DROP TABLE t", "start_ts": 170});
    let state = State::new(&[], &finished).with_running(77, &running.to_string());
    let failure = state.report().failure().unwrap();
    assert!(failure.what.contains("job 77 (\"DROP TABLE t\")"));
    assert!(failure.action.contains("`89`"), "{}", failure.action);

    let report = state.with_running(78, "?").report();
    assert_eq!(report.running_jobs[1].id, 78);
    assert_eq!(report.before_running_jobs, None);
}

#[test]
fn a_counted_ingest_is_attributed_only_to_a_job_of_that_time_that_is_reported() {
    let ingest = |from, to| {
        let (kind, from, to) = (UnloggedKind::Ingest, Ts::new(from), Ts::new(to));
        Gap::of_change(UnloggedChange { kind, from, to })
    };
    let jobs = [index_build((110, 120))];
    let report = State::new(&[table(7, "t", &[(2, "new")])], &jobs).report();
    assert!(report.explains(&ingest(115, 130)));
    assert!(!report.explains(&ingest(130, 145)));
    assert!(!State::new(&[], &jobs).report().explains(&ingest(115, 130)));
}
