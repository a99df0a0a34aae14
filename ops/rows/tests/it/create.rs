//! `CREATE` statements.

use pitr_rows::catalog::{Counters, Database};
use pitr_rows::keys::Counter;
use pitr_rows::{Error, create};
use serde_json::json;

use crate::support::*;

fn counters(counter: Counter, value: i64) -> Counters {
    let mut counters = Counters::default();
    counters.set(counter, Some(value));
    counters
}

#[test]
fn a_table_has_its_constraints_its_counter_and_no_running_ttl() {
    let columns = [
        flagged(int(), 1 | 2 | 32 | 512),
        with(
            string(15, "gbk_bin"),
            json!({"default": "CURRENT_TIMESTAMP"}),
        ),
        with(
            flagged(column(7, 23, 3), 8192),
            json!({"default": "CURRENT_TIMESTAMP"}),
        ),
        with(
            column(16, 9, 0),
            json!({"default": "?", "default_bit": "AQU="}),
        ),
        with(
            int(),
            json!({"hidden": true, "generated_expr_string": "`c1` + 1"}),
        ),
    ];
    let more = json!({
        "pk_is_handle": true,
        "index_info": [
            with(index(1, "u", &[(1, 3), (4, -1)]), json!({"is_unique": true, "is_invisible": true})),
            with(index(2, "unfinished", &[(1, -1)]), json!({"state": 3})),
        ],
        "fk_info": [{"fk_name": name("f"), "state": 5, "version": 1, "cols": [name("c1")], "ref_schema": name("other"), "ref_table": name("p"), "ref_cols": [name("id")], "on_delete": 2}],
        "constraint_info": [{"constraint_name": name("k"), "state": 5, "expr_string": "`c1` > 0"}],
        "ttl_info": {"column": name("c3"), "interval_expr": "3", "interval_time_unit": 5, "enable": true, "job_interval": "24h"},
    });
    let expected = "CREATE TABLE `t` (
  `c1` bigint unsigned NOT NULL AUTO_INCREMENT,
  `c2` varchar(20) CHARACTER SET gbk COLLATE gbk_bin DEFAULT 'CURRENT_TIMESTAMP',
  `c3` timestamp(3) DEFAULT CURRENT_TIMESTAMP(3) ON UPDATE CURRENT_TIMESTAMP(3),
  `c4` bit(9) DEFAULT b'100000101',
  PRIMARY KEY (`c1`) /*T![clustered_index] CLUSTERED */,
  UNIQUE KEY `u` (`c2`(3),(`c1` + 1)) /*!80000 INVISIBLE */,
  CONSTRAINT `f` FOREIGN KEY (`c1`) REFERENCES `other`.`p` (`id`) ON DELETE CASCADE,
  CONSTRAINT `k` CHECK ((`c1` > 0)) /*!80016 NOT ENFORCED */
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin AUTO_INCREMENT=30001 \
/*T![ttl] TTL=`c3` + INTERVAL 3 DAY */ /*T![ttl] TTL_ENABLE='OFF' */ /*T![ttl] TTL_JOB_INTERVAL='24h' */";
    let table = table(&columns, more);
    assert_eq!(
        create::table("d", &table, &counters(Counter::RowId, 30000)).unwrap(),
        expected
    );
    assert!(
        create::foreign_key("OTHER", &table.foreign_keys[0])
            .unwrap()
            .contains("REFERENCES `p` ")
    );
}

#[test]
fn text_of_the_user_cannot_end_its_quotes_or_a_comment() {
    let text = "\\'\n";
    let column = with(
        members(247, &[text]),
        json!({"name": name("a`b"), "default": text, "comment": text}),
    );
    let table = table(
        &[column],
        json!({"comment": text, "policy_ref_info": {"name": name("*/")}}),
    );
    let expected = r"CREATE TABLE `t` (
  `a``b` enum('\\''\n') DEFAULT '\\''\n' COMMENT '\\''\n'
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin COMMENT='\\''\n' PLACEMENT POLICY=`*/`";
    assert_eq!(
        create::table("d", &table, &Counters::default()).unwrap(),
        expected
    );
}

#[test]
fn each_kind_of_partitioning_is_written() {
    let part = |called: &str, more| with(json!({"name": name(called)}), more);
    let plain = |called| part(called, json!({}));
    for (partition, expected) in [
        (
            json!({"type": 2, "expr": "`c1`", "definitions": [plain("p0"), plain("p1")]}),
            "\nPARTITION BY HASH (`c1`) PARTITIONS 2",
        ),
        (
            json!({"type": 4, "columns": [name("c1")], "is_empty_columns": true, "definitions": [plain("x")]}),
            "\nPARTITION BY KEY ()\n(PARTITION `x`)",
        ),
        (
            json!({"type": 1, "columns": [name("c1")], "definitions": [part("a", json!({"less_than": ["'\n'"]}))]}),
            "\nPARTITION BY RANGE COLUMNS(`c1`)\n(PARTITION `a` VALUES LESS THAN ('\\n'))",
        ),
        (
            json!({"type": 3, "expr": "`c1`", "definitions": [part("a", json!({"in_values": [["1"], ["NULL"]]})), part("b", json!({"in_values": [["DEFAULT"]]}))]}),
            "\nPARTITION BY LIST (`c1`)\n(PARTITION `a` VALUES IN (1,NULL),\n PARTITION `b` DEFAULT)",
        ),
        (json!({"type": 0, "definitions": [plain("all")]}), ""),
    ] {
        let table = table(
            &[int()],
            json!({"partition": with(partition, json!({"enable": true}))}),
        );
        let sql = create::table("d", &table, &Counters::default()).unwrap();
        assert_eq!(sql.split_once("COLLATE=utf8mb4_bin").unwrap().1, expected);
    }
}

#[test]
fn databases_views_and_sequences_are_written() {
    let record = json!({"id": 2, "db_name": name("d"), "charset": "utf8mb4", "collate": "utf8mb4_general_ci"});
    let database = Database::parse(record.to_string().as_bytes()).unwrap();
    assert_eq!(
        create::database(&database, true).unwrap(),
        "CREATE DATABASE IF NOT EXISTS `d` /*!40100 DEFAULT CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci */"
    );
    let view = table(
        &[column(0, 0, 0)],
        json!({"view": {"view_definer": {"Username": "u", "Hostname": "%"}, "view_security": 1, "view_select": "SELECT 1"}}),
    );
    assert_eq!(
        create::table("d", &view, &Counters::default()).unwrap(),
        "CREATE ALGORITHM=UNDEFINED DEFINER=`u`@`%` SQL SECURITY INVOKER VIEW `t` (`c1`) AS SELECT 1"
    );
    let sequence = table(
        &[],
        json!({"sequence": {"sequence_start": 5, "sequence_min_value": 1, "sequence_max_value": 99, "sequence_increment": 2}}),
    );
    assert_eq!(
        create::table("d", &sequence, &Counters::default()).unwrap(),
        "CREATE SEQUENCE `t` start with 5 minvalue 1 maxvalue 99 increment by 2 nocache nocycle ENGINE=InnoDB"
    );
    let value =
        |reserved| create::sequence_value(&sequence, &counters(Counter::Sequence, reserved));
    assert_eq!(
        (value(4), value(7)),
        (None, Some("SELECT SETVAL(`t`,7)".into()))
    );
}

#[test]
fn a_feature_that_cannot_be_written_is_refused_by_name() {
    let indexed = |more| json!({"index_info": [with(index(1, "i", &[(0, -1)]), more)]});
    for (more, named) in [
        (indexed(json!({"full_text_index": {}})), "full-text index"),
        (indexed(json!({"index_type": 40})), "type 40 of index"),
        (
            json!({"partition": {"enable": true, "type": 5}}),
            "partitioning type 5",
        ),
        (json!({"collate": "a; b"}), "collation"),
    ] {
        let error = create::table("d", &table(&[int()], more), &Counters::default()).unwrap_err();
        assert!(
            matches!(&error, Error::Unsupported(text) if text.contains(named)),
            "{error}"
        );
    }
}
