//! The keys of the catalog, counters and DDL jobs.

use pitr_format::tidb_keys;
use pitr_rows::catalog::{Counters, Table};
use pitr_rows::job::Job;
use pitr_rows::keys::{self, Counter, MetaKey};
use pitr_rows::{Error, Result};
use serde_json::{Value as Json, json};

use crate::support::*;

#[test]
fn meta_keys_are_parsed_and_lie_in_their_ranges() {
    let [entry, tables] = tidb_keys::database(2);
    let table = MetaKey::Table {
        database: 2,
        id: 110,
    };
    assert_eq!(
        table.encode(),
        b"mDB:2\0\0\0\0\xfb\0\0\0\0\0\0\0hTable:11\xff0\0\0\0\0\0\0\0\xf8"
    );
    let counters = Counter::ALL.map(|counter| {
        (
            MetaKey::Counter {
                database: 2,
                table: 9,
                counter,
            },
            tables.clone(),
        )
    });
    let others = [
        (table, tables),
        (MetaKey::Database { id: 2 }, entry),
        (MetaKey::Job { id: 300 }, keys::job_history()),
    ];
    for (key, (start, end)) in others.into_iter().chain(counters) {
        let encoded = key.encode();
        assert_eq!(MetaKey::parse(&encoded), Some(key));
        assert!(start <= encoded && end > encoded, "{key:?}");
        assert_eq!(MetaKey::parse(&encoded[..encoded.len() - 1]), None);
    }
    assert_eq!(MetaKey::parse(&tidb_keys::schema_version()), None);
    assert_eq!(
        keys::split_row_key(b"t\x80\0\0\0\0\0\0\x07_i12345678"),
        None
    );
}

#[test]
fn counters_follow_the_cache_and_stay_in_their_first_database() {
    let moved = table(
        &[],
        json!({"old_schema_id": 3, "auto_id_cache": 1, "auto_inc_id": 11, "auto_inc_id_extra": 21}),
    );
    let counter = moved.auto_increment_counter();
    assert_eq!(
        moved.counter_key(4, counter),
        MetaKey::Counter {
            database: 3,
            table: TABLE_ID,
            counter: Counter::AutoIncrement
        }
    );
    let stored =
        |table: &Table| Counter::ALL.map(|counter| Counters::of_backup(table).get(counter));
    assert_eq!(stored(&moved), [Some(20), Some(10), None, None]);
    assert_eq!(
        stored(&table(&[], json!({"auto_inc_id": 11}))),
        [Some(10), None, None, None]
    );
    assert!(Table::parse(b"{}").is_err() && Counter::parse_value(b"1x").is_err());
}

fn ingested(more: Json) -> Result<Vec<i64>> {
    let job = json!({"id": 1, "type": 7, "state": 6, "version": 2, "reorg_meta": {"reorg_tp": 2}, "binlog": null, "multi_schema_info": null});
    Job::parse(with(job, more).to_string().as_bytes())?.ingested_indexes()
}

#[test]
fn ingested_indexes_are_found_in_each_version_of_the_arguments() {
    let added = json!({"index_args": [{"index_id": 4}, {"index_id": 5}]});
    let parts =
        json!([{"type": 5, "state": 4}, {"type": 7, "state": 4, "reorg_tp": 2, "raw_args": added}]);
    for (job, expected) in [
        (json!({"raw_args": added}), &[4, 5][..]),
        (
            json!({"version": 1, "raw_args": [3, false, [], false]}),
            &[3],
        ),
        (
            json!({"version": 1, "type": 32, "raw_args": [[3], [false], []]}),
            &[3],
        ),
        (
            json!({"type": 12, "raw_args": {"index_ids": [1], "new_index_ids": [2]}}),
            &[2],
        ),
        (
            json!({"type": 12, "version": 1, "raw_args": [[1], [], [2]]}),
            &[2],
        ),
        (
            json!({"type": 61, "reorg_meta": null, "multi_schema_info": {"sub_jobs": parts}}),
            &[4, 5],
        ),
        (json!({"raw_args": added, "state": 3}), &[]),
        (
            json!({"raw_args": added, "reorg_meta": {"reorg_tp": 3}}),
            &[],
        ),
    ] {
        assert_eq!(ingested(job).unwrap(), expected);
    }
    assert!(matches!(ingested(json!({})), Err(Error::Malformed(_))));
    assert!(matches!(
        ingested(json!({"version": 3})),
        Err(Error::Unsupported(_))
    ));
    assert!(matches!(
        ingested(json!({"type": 64})),
        Err(Error::Unsupported(_))
    ));
}

#[test]
fn a_column_change_that_records_no_indexes_has_rebuilt_those_of_the_column() {
    let indexes = [
        index(5, "a", &[(0, -1)]),
        index(6, "b", &[(0, -1), (1, -1)]),
    ];
    let job = json!({"type": 12, "binlog": {"TableInfo": {"index_info": indexes}}});
    assert_eq!(
        ingested(with(
            job.clone(),
            json!({"raw_args": {"column": {"name": name("C2")}}})
        ))
        .unwrap(),
        [6]
    );
    assert_eq!(
        ingested(with(
            job,
            json!({"version": 1, "raw_args": [[1], [], null]})
        ))
        .unwrap(),
        [5, 6]
    );
}
