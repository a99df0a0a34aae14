//! From the versions of rows to the file. What TiDB makes of such files is tested in `tests/interop/tidb/against_undo.py`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use pitr_rows::catalog;
use pitr_rows::keys::{int_handle, row_key};
use pitr_rows::value::Value;

use super::statements::Statement;
use super::target::Target;
use super::*;
use crate::TableVersion;
use crate::changes::fixture::{Key, Log, table};

const ACCIDENT: Selection = Selection::Period([Ts::new(10), Ts::new(29)]);

#[derive(Debug)]
struct Undone {
    /// The statements that change rows, each on one line, without backticks and the database.
    statements: Vec<String>,
    /// The first shown column, and the time.
    conflicts: Vec<(String, u64)>,
    written: Written,
    text: String,
    conflicts_text: Option<String>,
}

impl Undone {
    /// Each statement up to its guard.
    fn actions(&self) -> Vec<&str> {
        let statements = self.statements.iter();
        let actions = statements.map(|it| it.split(" AND ").next().unwrap());
        actions.collect()
    }
}

fn undo(log: &Log, key: Key, selection: Selection) -> Result<Undone, Failure> {
    undo_part(log, key, selection, Scope::Rows)
}

fn undo_part(log: &Log, key: Key, selection: Selection, scope: Scope) -> Result<Undone, Failure> {
    undo_table(log, &table(key), selection, scope)
}

fn undo_table(
    log: &Log,
    table: &crate::Table,
    selection: Selection,
    scope: Scope,
) -> Result<Undone, Failure> {
    let dir = tempfile::tempdir().unwrap();
    let request = Request {
        names: Vec::new(),
        selection,
        scope,
        zone: None,
        to: dir.path().join("undo.sql"),
    };
    let mut journal = Journal::new(
        std::slice::from_ref(table),
        &request,
        Spill::create(dir.path())?,
    )?;
    log.replay(request.selection.period(), &mut journal)?;
    request.selection.require_found(&journal.transactions)?;
    let (script, file) = (
        Script::create(&request.to, false)?,
        conflicts::create(&request.to, false)?,
    );
    let written = write_files(&mut journal, script, file, [Ts::compose(7_005, 0); 3], true)?;

    let mut conflicts = Vec::new();
    conflicts::report(&journal, |it| {
        conflicts.push((it.row[0].1.clone().unwrap(), it.changed.get()));
        Ok(())
    })?;
    assert_eq!(written.counts.conflicts, conflicts.len() as u64);
    let text = fs::read_to_string(&request.to).unwrap();
    let statements = text.split(";\n").filter(|it| it.contains("`shop`."));
    let short = |statement: &str| {
        let words: Vec<_> = statement.split_whitespace().collect();
        words.join(" ").replace("`shop`.", "").replace('`', "")
    };
    Ok(Undone {
        statements: statements.map(short).collect(),
        conflicts,
        written,
        text,
        conflicts_text: fs::read_to_string(conflicts_path(&request.to)).ok(),
    })
}

fn transactions(commits: &[u64]) -> Selection {
    let commit = |at: &u64| Commit {
        committed: Ts::new(*at),
        started: None,
    };
    Selection::Transactions(commits.iter().map(commit).collect())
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
    log.delete(20, 1)
        .put(20, 5, [5, 50, 7])
        .put(20, 7, [7, 70, 8]);
    log.put(20, 2, [2, 20, 1]).put(29, 2, [2, 20, 2]);
    log.put(20, 3, [3, 30, 1]).put(21, 3, [3, 30, 0]);
    log.put(20, 6, [6, 60, 0]).delete(21, 6);
    log.put(10, 4, [4, 40, 9]).rewrite(40, 2, [2, 20, 2]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(
        undone.statements,
        [
            "DELETE FROM t WHERE id IN (5, 7) AND CASE WHEN id = 5 THEN u = 50 AND n = 7 WHEN id = 7 THEN u = 70 AND n = 8 END",
            "UPDATE IGNORE t SET n = 0 WHERE id = 2 AND u = 20 AND n = 2",
            "INSERT IGNORE INTO t (id, u, n) VALUES (1, 10, 0)",
        ]
    );
    assert!(undone.conflicts_text.is_none() && undone.conflicts.is_empty());
    assert!(undone.text.ends_with(", 4 - @restored AS skipped;\n"));
}

#[test]
fn only_the_present_values_decide_about_a_conflict_unless_the_row_was_deleted_again() {
    let mut log = filled();
    log.put(20, 1, [1, 10, 1])
        .put(30, 1, [1, 10, 2])
        .put(40, 1, [1, 10, 1]);
    log.delete(20, 2).put(50, 2, [2, 21, 0]).delete(60, 2);
    log.put(20, 3, [3, 30, 1]).put(70, 3, [3, 30, 2]);
    log.put(20, 4, [4, 40, 1]).put(80, 4, [4, 40, 0]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(undone.actions(), ["UPDATE IGNORE t SET n = 0 WHERE id = 1"]);
    assert_eq!(undone.conflicts, conflicts(&[(2, 50), (3, 70)]));
    assert_eq!(undone.written.counts.already_restored, 1);
    assert!(undone.text.ends_with(", 3 - @restored AS skipped;\n"));
    let versions = r#""old":{"id":"3","u":"30","n":"0"},"wrong":{"id":"3","u":"30","n":"1"},"present":{"id":"3","u":"30","n":"2"}}"#;
    let lines = undone.conflicts_text.unwrap();
    assert_eq!(lines.lines().count(), 2);
    assert!(lines.trim_end().ends_with(versions), "{lines}");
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
        ["INSERT IGNORE INTO t (id, u, n) VALUES (3, 30, 0)"]
    );
}

#[test]
fn shifted_unique_values_are_released_before_they_are_restored() {
    let mut log = filled();
    for id in 1..=3 {
        log.put(20, id, [id, id * 10 - 10, 0]);
    }
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    let expected = [3, 2, 1].map(|id| format!("UPDATE IGNORE t SET u = {id}0 WHERE id = {id}"));
    assert_eq!(undone.actions(), expected);
}

#[test]
fn exchanged_unique_values_are_restored_together_or_not_at_all() {
    let mut log = filled();
    log.put(20, 1, [1, 20, 0]).put(20, 2, [2, 30, 0]);
    log.put(20, 3, [3, 10, 0]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    let verbs: Vec<_> = undone.statements.iter().map(|it| &it[..6]).collect();
    assert_eq!(verbs, ["DELETE", "INSERT"]);
    assert!(
        undone
            .text
            .contains("IF(@rows = 6 AND @altered = 0, 'COMMIT', 'ROLLBACK')")
    );

    log.put(30, 2, [2, 30, 1]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(undone.conflicts, conflicts(&[(1, 30), (2, 30), (3, 30)]));
    assert!(undone.statements.is_empty());
}

/// Adds 100 to each key, and changes the other columns as `change` does.
fn moved(change: fn(u8) -> [u8; 2]) -> Log {
    let mut log = filled();
    for id in 1..=4 {
        let [u, n] = change(id);
        log.delete(20, id).put(20, id + 100, [id + 100, u, n]);
    }
    log
}

#[test]
fn a_moved_row_is_restored_entirely_or_stays_whatever_else_the_statement_changed() {
    let changes: [fn(u8) -> [u8; 2]; 2] = [|id| [id * 10, 0], |id| [id * 10, 1]];
    for change in changes {
        let mut log = moved(change);
        log.put(30, 2, [2, 99, 5]).delete(40, 103);
        let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
        assert_eq!(
            undone.conflicts,
            conflicts(&[(2, 30), (3, 40), (102, 30), (103, 40)])
        );
        let keys = undone.actions().join(" ");
        assert!(keys.contains("id = 101") && keys.contains("id = 104") && !keys.contains("102"));
        assert_eq!(
            undone
                .text
                .matches("IF(@rows = 2 AND @altered = 0, 'COMMIT'")
                .count(),
            2
        );
    }
}

#[test]
fn moved_rows_that_cannot_be_told_apart_are_restored_together_or_are_all_conflicts() {
    let mut log = moved(|id| [id, 1]);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!(undone.written.counts.expected(), 8);

    log.delete(40, 103);
    let undone = undo(&log, Key::Clustered, ACCIDENT).unwrap();
    assert_eq!((undone.conflicts.len(), undone.statements.len()), (8, 0));

    // A later change would be carried back to an arbitrary row.
    let mut log = Log::default();
    for id in 1..=2 {
        log.put(5, id, [id, 0, 0]).delete(20, id);
        log.put(20, id + 100, [id + 100, 0, 0]);
    }
    log.put(30, 101, [101, 0, 9]);
    let undone = undo_part(&log, Key::ClusteredOnly, ACCIDENT, Scope::Columns).unwrap();
    assert_eq!((undone.conflicts.len(), undone.statements.len()), (4, 0));
}

/// Undoes the accident in a table whose `n` refers to the `id` of another row.
fn undo_in_tree(log: &Log) -> Undone {
    let mut tree = table(Key::Clustered);
    let name = |name: &str| serde_json::json!({"O": name, "L": name});
    let key = serde_json::json!({
        "fk_name": name("parent"), "state": 5, "version": 1, "on_delete": 0, "on_update": 0,
        "cols": [name("n")], "ref_schema": name("shop"), "ref_table": name("t"), "ref_cols": [name("id")],
    });
    Arc::make_mut(&mut tree.info).foreign_keys = vec![serde_json::from_value(key).unwrap()];
    undo_table(log, &tree, ACCIDENT, Scope::Rows).unwrap()
}

#[test]
fn an_inserted_parent_that_has_since_got_a_child_is_a_conflict() {
    let mut log = filled();
    // 5 is the parent of 6, and 7 that of 8.
    log.put(20, 5, [5, 50, 1]).put(20, 6, [6, 60, 5]);
    log.put(20, 7, [7, 70, 1]).put(20, 8, [8, 80, 7]);
    assert_eq!(undo_in_tree(&log).written.counts.deletes, 4);

    log.put(30, 9, [9, 90, 6]);
    let undone = undo_in_tree(&log);
    assert_eq!(undone.conflicts, conflicts(&[(5, 30), (6, 30)]));
    assert_eq!(undone.written.counts.deletes, 2);

    log.delete(40, 9);
    assert_eq!(undo_in_tree(&log).written.counts.deletes, 4);
}

#[test]
fn a_deleted_child_whose_parent_was_deleted_later_is_a_conflict() {
    let mut log = filled();
    log.put(5, 5, [5, 50, 1]).delete(20, 5).delete(30, 1);
    assert_eq!(undo_in_tree(&log).conflicts, conflicts(&[(5, 30)]));

    log.put(40, 1, [1, 11, 0]);
    assert_eq!(undo_in_tree(&log).written.counts.inserts, 1);
}

#[test]
fn a_chain_and_a_cycle_of_moved_rows_stay_together() {
    let (mut chain, mut cycle) = (Log::default(), Log::default());
    for id in 1..=3 {
        chain
            .put(5, id, [id, id, id])
            .put(20, id + 1, [id + 1, id, id]);
        cycle
            .put(5, id, [id, id, id])
            .put(20, id % 3 + 1, [id % 3 + 1, id, id]);
    }
    chain.delete(20, 1);
    for (mut log, keys) in [(chain, 4), (cycle, 3)] {
        let undone = undo(&log, Key::ClusteredOnly, ACCIDENT).unwrap();
        assert!(undone.text.contains("IF(@rows = 6 AND"), "{}", undone.text);
        log.put(30, 2, [2, 1, 9]);
        let undone = undo(&log, Key::ClusteredOnly, ACCIDENT).unwrap();
        assert_eq!((undone.conflicts.len(), undone.statements.len()), (keys, 0));
    }
}

#[test]
fn a_move_is_recognized_if_a_changed_column_has_values_of_other_rows() {
    for shift in [1, 100] {
        let mut log = Log::default();
        for id in 1..=4 {
            log.put(5, id, [id, id * 10, id]);
            log.put(20, id + shift, [id + shift, id * 10, id + 1]);
        }
        for id in 1..=shift.min(4) {
            log.delete(20, id);
        }
        log.put(30, 1, [1, 99, 0]);
        let undone = undo(&log, Key::ClusteredOnly, ACCIDENT).unwrap();
        let stay: &[u8] = if shift == 1 {
            &[1, 2, 3, 4, 5]
        } else {
            &[1, 101]
        };
        let expected: Vec<_> = stay.iter().map(|id| (*id, 30)).collect();
        assert_eq!(undone.conflicts, conflicts(&expected), "{shift}");
    }
}

#[test]
fn updates_that_only_look_like_moves_are_independent() {
    let changes: [fn(u8) -> [u8; 2]; 2] = [|id| [id, id + 1], |id| [id % 2, 1 - id % 2]];
    for change in changes {
        let mut log = Log::default();
        for id in 1..=4 {
            let [old, wrong] = change(id);
            log.put(5, id, [id, 0, old]).put(20, id, [id, 0, wrong]);
        }
        log.put(30, 2, [2, 9, 9]);
        let undone = undo(&log, Key::ClusteredOnly, ACCIDENT).unwrap();
        assert_eq!(undone.conflicts, conflicts(&[(2, 30)]));
    }
}

#[test]
fn by_column_a_later_change_of_another_column_remains_also_in_a_moved_row() {
    let mut log = filled();
    log.put(20, 1, [1, 10, 7]).put(30, 1, [1, 11, 7]);
    log.put(20, 2, [2, 20, 7]).put(30, 2, [2, 20, 8]);
    log.put(20, 3, [3, 30, 7])
        .delete(30, 3)
        .put(40, 3, [3, 33, 7]);
    log.put(20, 4, [4, 40, 7]);
    let undone = undo_part(&log, Key::Clustered, ACCIDENT, Scope::Columns).unwrap();
    assert_eq!(
        undone.statements,
        ["UPDATE IGNORE t SET n = 0 WHERE id IN (1, 4) AND n = 7"]
    );
    assert_eq!(undone.conflicts, conflicts(&[(2, 30), (3, 30)]));

    let mut log = moved(|id| [id * 10, 0]);
    log.put(30, 102, [102, 20, 5]);
    let undone = undo_part(&log, Key::Clustered, ACCIDENT, Scope::Columns).unwrap();
    assert_eq!(undone.conflicts, []);
    assert!(
        undone
            .statements
            .contains(&"INSERT IGNORE INTO t (id, u, n) VALUES (2, 20, 5)".to_owned())
    );
}

#[test]
fn only_deletions_brings_rows_back_as_they_were_deleted_but_no_moved_one() {
    let mut log = filled();
    log.put(15, 1, [1, 10, 5]).delete(20, 1);
    log.put(20, 2, [2, 20, 1]).put(21, 5, [5, 50, 0]);
    log.delete(22, 3).put(22, 103, [103, 30, 0]);
    let undone = undo_part(&log, Key::Clustered, ACCIDENT, Scope::Deletions).unwrap();
    assert_eq!(
        undone.statements,
        ["INSERT IGNORE INTO t (id, u, n) VALUES (1, 10, 5)"]
    );
    assert!(undone.written.warnings[0].contains("leaves out 1 deleted row"));
}

#[test]
fn several_transactions_are_undone_without_those_between_them() {
    let mut log = filled();
    log.put(20, 1, [1, 10, 1]).put(22, 1, [1, 10, 2]);
    log.put(21, 2, [2, 20, 5]);
    log.put(20, 3, [3, 30, 1])
        .put(21, 3, [3, 31, 1])
        .put(22, 3, [3, 31, 2]);
    let undone = undo(&log, Key::Clustered, transactions(&[22, 20])).unwrap();
    assert_eq!(undone.actions(), ["UPDATE IGNORE t SET n = 0 WHERE id = 1"]);
    assert_eq!(undone.conflicts.len(), 1);

    let undone = undo_part(
        &log,
        Key::Clustered,
        transactions(&[20, 22]),
        Scope::Columns,
    )
    .unwrap();
    assert_eq!(
        undone.statements,
        ["UPDATE IGNORE t SET n = 0 WHERE id IN (1, 3) AND n = 2"]
    );
    let failure = undo(&log, Key::Clustered, transactions(&[20, 23])).unwrap_err();
    assert!(failure.what.contains("committed at 23"), "{failure}");
}

#[test]
fn a_primary_key_that_is_not_clustered_identifies_a_row_across_row_ids() {
    let mut log = filled();
    log.delete(20, 1).put(30, 11, [1, 11, 0]).delete(40, 11);
    log.delete(20, 2).put(20, 12, [2, 20, 1]);
    log.delete(20, 3).put(20, 13, [3, 30, 0]);
    log.delete(20, 4).put(30, 14, [4, 40, 0]);
    let undone = undo(&log, Key::Nonclustered, ACCIDENT).unwrap();
    assert_eq!(undone.conflicts, conflicts(&[(1, 40)]));
    assert_eq!(undone.written.counts.already_restored, 1);
    assert_eq!(
        undone.actions(),
        ["UPDATE IGNORE t SET n = 0 WHERE _tidb_rowid = 12"]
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
             PREPARE conditional FROM @statement; EXECUTE conditional"
        ]
    );
}

#[test]
fn two_transactions_with_one_commit_are_told_apart_by_their_starts() {
    let mut log = filled();
    log.delete(20, 1).delete(20, 2).set_start(20, 2, 15);
    let committed = Ts::new(20);
    let of = |started| Selection::Transactions(vec![Commit { committed, started }]);
    let failure = undo(&log, Key::Clustered, of(None)).unwrap_err();
    assert!(failure.action.contains("--transaction 20/15"));
    let undone = undo(&log, Key::Clustered, of(Some(Ts::new(15)))).unwrap();
    assert_eq!(
        undone.statements,
        ["INSERT IGNORE INTO t (id, u, n) VALUES (2, 20, 0)"]
    );
}

#[test]
fn the_file_has_bounded_transactions_and_replaces_only_an_earlier_undo() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("undo.sql");
    let targets = Target::of_tables(&[table(Key::Clustered)], None).unwrap();
    for _ in 0..2 {
        let mut script = Script::create(&path, false).unwrap();
        script.begin([Ts::new(1); 3], &[], false).unwrap();
        for id in 0..10_001 {
            let (key, row) = (row_key(100, &int_handle(id)), vec![Value::Int(id); 3]);
            let statement = Statement::delete(&targets[0], &key, &row).unwrap();
            script.add(statement, 0).unwrap();
        }
        script.publish(&Counts::default()).unwrap();
    }
    drop(Script::create(&path, false).unwrap());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    let text = fs::read_to_string(&path).unwrap();
    let count = |word: &str| text.matches(word).count();
    assert_eq!(
        ["BEGIN ", "COMMIT;", "DELETE", "NOT VERIFIED"].map(count),
        [3, 3, 21, 1]
    );

    fs::write(&path, "-- a dump").unwrap();
    let failure = Script::create(&path, false).err().unwrap();
    assert_eq!(failure.code, Code::CannotWriteFile);
}

#[test]
fn large_rows_end_a_transaction_although_their_sql_is_short() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("undo.sql");
    let targets = Target::of_tables(&[table(Key::Clustered)], None).unwrap();
    let mut script = Script::create(&path, false).unwrap();
    for id in 0..24 {
        let (key, row) = (row_key(100, &int_handle(id)), vec![Value::Int(id); 3]);
        let statement = Statement::delete(&targets[0], &key, &row).unwrap();
        script.add(statement, 1 << 20).unwrap();
    }
    script.publish(&Counts::default()).unwrap();
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(text.matches("COMMIT;").count(), 3);
}

#[test]
fn confidential_files_are_private() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("undo.sql");
    Script::create(&path, true)
        .unwrap()
        .publish(&Counts::default())
        .unwrap();
    conflicts::create(&path, true).unwrap().publish().unwrap();
    for file in [conflicts_path(&path), path] {
        assert_eq!(fs::metadata(file).unwrap().mode() & 0o077, 0);
    }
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
        [
            "BEGIN ",
            "EXECUTE rollback_if_altered;\nCOMMIT",
            "@altered = 0, 'COMMIT'"
        ]
        .map(count),
        [2, 1, 1]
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
    let expected =
        "@altered + 2 - (SELECT COUNT(IF(/*!99999 tidb_partition_id IN (101, 102) AND */";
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
