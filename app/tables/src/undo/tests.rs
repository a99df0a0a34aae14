//! From the versions of rows to the file. What TiDB makes of such files is tested in `tests/interop/tidb/against_undo.py`.

use std::fs;
use std::sync::Arc;

use pitr_rows::catalog;

use super::*;
use crate::TableVersion;
use crate::changes::fixture::{Key, Log, table};

const ACCIDENT: Selection = Selection::Period([Ts::new(10), Ts::new(29)]);

#[derive(Debug)]
struct Undone {
    /// The lines that change rows, without backticks and the database.
    statements: Vec<String>,
    /// The first shown column, and the time.
    conflicts: Vec<(String, u64)>,
    warnings: Vec<String>,
    text: String,
}

impl Undone {
    /// Each statement up to its guard.
    fn actions(&self) -> Vec<&str> {
        let statements = self.statements.iter();
        let actions = statements.map(|it| it.split(" AND u ").next().unwrap());
        actions.collect()
    }
}

fn undo(log: &Log, key: Key, selection: Selection) -> Result<Undone, Failure> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("undo.sql");
    let mut journal = Journal::new(&[table(key)], selection, Spill::create(dir.path())?)?;
    log.replay(selection.period(), &mut journal)?;
    journal.finish()?;
    let mut script = Script::create(&path, false)?;
    script.begin([Ts::compose(7_005, 0); 3], &journal.edited_tables()?, true)?;
    let (counts, warnings) = order::write(&journal, &mut script)?;
    script.publish(&counts)?;

    let mut conflicts = Vec::new();
    order::report_conflicts(&journal, |it| {
        conflicts.push((it.row[0].1.clone().unwrap(), it.changed.get()));
        Ok(())
    })?;
    assert_eq!(counts.conflicts, conflicts.len() as u64);
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().filter(|line| line.contains("`shop`."));
    let short = |line: &str| line.replace("`shop`.", "").replace('`', "");
    Ok(Undone {
        statements: lines.map(short).collect(),
        conflicts,
        warnings,
        text,
    })
}

/// The rows 1 to 4, whose `u` is ten times their id.
fn filled() -> Log {
    let mut log = Log::default();
    for id in 1..=4 {
        log.put(5, id, [id, id * 10, 0]);
    }
    log
}

fn conflicts(expected: &[(u8, u64)]) -> Vec<(String, u64)> {
    let pairs = expected.iter();
    pairs.map(|(id, at)| (id.to_string(), *at)).collect()
}

#[test]
fn the_net_change_of_each_row_is_undone_with_a_guard() {
    let mut log = filled();
    log.delete(20, 1).put(20, 5, [5, 50, 0]);
    log.put(20, 2, [2, 20, 1]).put(29, 2, [2, 20, 2]);
    log.put(20, 3, [3, 30, 1]).put(21, 3, [3, 30, 0]);
    log.put(20, 6, [6, 60, 0]).delete(21, 6);
    log.put(10, 4, [4, 40, 9]).rewrite(40, 2, [2, 20, 2]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(
        undone.statements,
        [
            "DELETE FROM t WHERE id <=> 5 AND u <=> 50 AND n <=> 0;",
            "UPDATE IGNORE t SET n = 0 WHERE id <=> 2 AND u <=> 20 AND n <=> 2;",
            "INSERT IGNORE INTO t (id, u, n) VALUES (1, 10, 0);",
        ]
    );
    assert!(undone.conflicts.is_empty() && undone.warnings.is_empty());
    assert!(undone.text.ends_with(", 3 - @restored AS skipped;\n"));
}

#[test]
fn a_row_that_changed_again_is_a_conflict_even_if_it_was_changed_back() {
    let mut log = filled();
    log.put(20, 1, [1, 10, 1]).put(30, 1, [1, 10, 2]);
    log.put(40, 1, [1, 10, 1]);
    log.delete(20, 2).put(50, 2, [2, 21, 0]).delete(60, 2);
    log.put(20, 5, [5, 50, 0]).put(70, 5, [5, 50, 1]);
    log.put(80, 3, [3, 30, 1]).delete(20, 4);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(undone.conflicts, conflicts(&[(1, 30), (2, 50), (5, 70)]));
    assert_eq!(undone.statements.len(), 1);
    assert!(undone.warnings[0].contains("old version beside it"));
}

#[test]
fn a_unique_value_that_a_later_row_has_is_a_conflict_of_all_rows_that_wait() {
    let mut log = filled();
    log.put(20, 2, [2, 21, 0]).put(20, 1, [1, 20, 0]);
    log.put(30, 7, [7, 10, 0]);
    log.delete(20, 3).put(30, 8, [8, 30, 0]).delete(40, 8);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(undone.conflicts, conflicts(&[(1, 30), (2, 30)]));
    assert_eq!(
        undone.statements,
        ["INSERT IGNORE INTO t (id, u, n) VALUES (3, 30, 0);"]
    );
}

#[test]
fn shifted_unique_values_are_released_before_they_are_restored() {
    let mut log = filled();
    for id in 1..=3 {
        log.put(20, id, [id, id * 10 - 10, 0]);
    }
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    let expected = [3, 2, 1].map(|id| format!("UPDATE IGNORE t SET u = {id}0 WHERE id <=> {id}"));
    assert_eq!(undone.actions(), expected);
}

#[test]
fn exchanged_unique_values_are_restored_together_or_not_at_all() {
    let mut log = filled();
    log.put(20, 1, [1, 20, 0]).put(20, 2, [2, 30, 0]);
    log.put(20, 3, [3, 10, 0]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    let verbs: Vec<_> = undone.statements.iter().map(|it| &it[..6]).collect();
    assert_eq!(verbs, [["DELETE"; 3], ["INSERT"; 3]].concat());
    assert!(undone.text.contains("IF(@steps = 6, 'COMMIT', 'ROLLBACK')"));

    log.put(30, 2, [2, 30, 1]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(undone.conflicts, conflicts(&[(1, 30), (2, 30), (3, 30)]));
    assert!(undone.statements.is_empty());
}

#[test]
fn a_primary_key_that_is_not_clustered_identifies_a_row_across_row_ids() {
    let mut log = filled();
    log.delete(20, 1).put(30, 11, [1, 11, 0]).delete(40, 11);
    log.delete(20, 2).put(20, 12, [2, 20, 1]);
    log.delete(20, 3).put(20, 13, [3, 30, 0]);
    let undone = undo(&log, Key::Nonclustered, ACCIDENT).unwrap();
    assert_eq!(undone.conflicts, conflicts(&[(1, 40)]));
    assert_eq!(
        undone.actions(),
        ["UPDATE IGNORE t SET n = 0 WHERE _tidb_rowid = 12 AND id <=> 2"]
    );
}

#[test]
fn a_row_without_a_key_is_inserted_under_its_row_id_unless_that_exists() {
    let mut log = filled();
    log.delete(20, 2);
    assert_eq!(
        undo(&log, Key::None, ACCIDENT).unwrap().statements,
        [
            "SET @statement = IF(EXISTS (SELECT 1 FROM t WHERE _tidb_rowid = 2), 'DO 0', \
             'INSERT IGNORE INTO t (id, u, n, _tidb_rowid) VALUES (2, 20, 0, 2)'); \
             PREPARE conditional FROM @statement; EXECUTE conditional;"
        ]
    );
}

#[test]
fn two_transactions_with_one_commit_are_told_apart_by_their_starts() {
    let mut log = filled();
    log.delete(20, 1).delete(20, 2).set_start(20, 2, 15);
    let committed = Ts::new(20);
    let of = |started| Selection::Transaction { committed, started };
    let failure = undo(&log, Key::Clustered, of(None)).unwrap_err();
    assert!(failure.action.contains("--transaction 20/15"));
    let undone = undo(&log, Key::Clustered, of(Some(Ts::new(15)))).unwrap();
    assert_eq!(
        undone.statements,
        ["INSERT IGNORE INTO t (id, u, n) VALUES (2, 20, 0);"]
    );
}

#[test]
fn the_file_has_bounded_transactions_and_replaces_only_an_earlier_undo() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("undo.sql");
    for _ in 0..2 {
        let mut script = Script::create(&path, false).unwrap();
        script.begin([Ts::new(1); 3], &[], false).unwrap();
        (0..2_001).for_each(|_| script.add("DO 0").unwrap());
        script.publish(&Counts::default()).unwrap();
    }
    drop(Script::create(&path, false).unwrap());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    let text = fs::read_to_string(&path).unwrap();
    let count = |word: &str| text.matches(word).count();
    assert_eq!(["BEGIN ", "COMMIT;", "NOT VERIFIED"].map(count), [3, 3, 1]);

    fs::write(&path, "-- a dump").unwrap();
    let failure = Script::create(&path, false).err().unwrap();
    assert_eq!(failure.code, Code::CannotWriteFile);
}

#[test]
fn nothing_is_committed_if_a_table_was_altered_after_the_archive() {
    let mut log = filled();
    log.put(20, 1, [1, 20, 0])
        .put(20, 2, [2, 10, 0])
        .delete(20, 3);
    let text = undo(&log, Key::Clustered, ACCIDENT).unwrap().text;
    let count = |part: &str| text.matches(part).count();
    assert_eq!(count("SET @altered = 1;"), 1);
    assert_eq!(count("create_time <= FROM_UNIXTIME(7.005)"), 1);
    assert_eq!(
        ["BEGIN ", "EXECUTE rollback_if_altered;"].map(count),
        [2, 2]
    );
}

#[test]
fn the_file_requires_every_partition_that_the_archive_knows() {
    let plain = table(Key::Clustered);
    let mut partitioned = table(Key::Clustered);
    let partitioning = r#"{"enable": true, "definitions": [{"id": 101}, {"id": 102}]}"#;
    Arc::make_mut(&mut partitioned.info).partition = serde_json::from_str(partitioning).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("undo.sql");
    let mut script = Script::create(&path, false).unwrap();
    let tables = [&plain, &partitioned];
    script.begin([Ts::new(1); 3], &tables, true).unwrap();
    script.publish(&Counts::default()).unwrap();

    let text = fs::read_to_string(&path).unwrap();
    let (checks, _) = text.split_once("PREPARE rollback_if_altered").unwrap();
    assert_eq!(checks.matches("information_schema.partitions").count(), 1);
    let expected = "@altered + 2 - (SELECT COUNT(IF(tidb_partition_id IN (101, 102), 1, NULL))";
    assert!(checks.contains(expected), "{checks}");
}

#[test]
fn a_period_must_lie_within_the_archive() {
    let is_valid =
        |period: [u64; 2]| check_period(period.map(Ts::new), [10, 20].map(Ts::new)).is_ok();
    let periods = [[10, 20], [9, 20], [10, 21], [15, 15]];
    assert_eq!(periods.map(is_valid), [true, false, false, false]);
}

#[test]
fn only_additions_to_the_definition_allow_an_undo() {
    let allows = |change: fn(&mut catalog::Table), end: u64| {
        let (old, mut new) = (table(Key::Clustered), table(Key::Clustered));
        change(Arc::make_mut(&mut new.info));
        let version = |from: u64, table| TableVersion {
            from: Ts::new(from),
            to: Ts::new(from + 9),
            table,
        };
        let versions = [version(0, old.clone()), version(10, new)];
        scope::newest_definition(&old, &versions, Ts::new(end)).is_ok()
    };
    let add_column = |table: &mut catalog::Table| {
        let mut added = table.columns[2].clone();
        (added.id, added.offset) = (4, 3);
        table.columns.push(added);
    };
    assert!(allows(add_column, 19));
    assert!(allows(|it| it.name = catalog::Name::new("renamed"), 19));
    assert!(!allows(|_| {}, 25));
    assert!(!allows(|it| it.columns[2].id = 4, 19));
    assert!(!allows(|it| it.columns[2].field_type.code = 1, 19));
    assert!(!allows(|it| it.id += 1, 19));
}
