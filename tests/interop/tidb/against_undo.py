"""TiDB runs the SQL of `tables undo`. The result must equal a second database, in which the undone changes never happened."""

import json
import pathlib
import re
import shutil
import signal
import unittest
from dataclasses import dataclass
from typing import Any

from harness.ports import free_port
from harness.workplace import TARGET, Failure, end, wait_until
from interop.launchers.br import Br
from interop.launchers.programs import program
from interop.launchers.tidb import TidbCluster
from interop.launchers.tikv_stores import LOG_START_FLAGS
from interop.tidb import schemas
from interop.tidb.session import Rejected, Row, Session, quoted, text
from interop.tikv.against_tikv import WithTikv

SECONDS = 900
# The rows of a statement that has lists instead of a CASE.
MANY = 12
LAX = "sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'"
STATEMENT = re.compile(rb"(?:--[^\n]*\n|`[^`]*`|'[^']*'|[^;`'])++;")
# The file must not depend on the settings of the client.
CLIENTS = (
    ("NAMES latin1", "time_zone = '+05:45'", "sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES,TRADITIONAL'", "autocommit = 0"),
    ("NAMES gbk", "time_zone = '-08:00'", "sql_mode = ''", "tidb_txn_mode = 'optimistic'", "tidb_txn_assertion_level = 'OFF'"),
)


@dataclass
class Case:
    """Each text is a list of statements for one request."""

    name: str
    setup: str
    # One transaction, which is undone.
    wrong: str
    # What turns the tables after `setup` into the expected result.
    remaining: str = "DO 0"
    # Changes that are in the archive,
    later: str = "DO 0"
    # and those after its end.
    unarchived: str = "DO 0"
    conflicts: int = 0
    # The rows that the first run skips, because of `unarchived`.
    skipped: int = 0
    # Whether the file fails, because `unarchived` changes the definition.
    is_outdated: bool = False
    flags: tuple[str, ...] = ()


def of_handle(name: str, definition: str, has_key: bool = True) -> Case:
    """Of the updated, the deleted and the inserted rows, one is undone, one is a conflict, and one is protected by its guard."""
    rows = ", ".join(f"({id}, 'w{id}', 0)" for id in range(1, 9))
    later = "UPDATE t SET n = 20 WHERE id IN (2, 8, 12);"
    unarchived = "UPDATE t SET n = 30 WHERE id IN (3, 13);"
    if has_key:
        later += "INSERT INTO t VALUES (5, 'w5', 20); INSERT INTO t VALUES (7, 'w7', 20); DELETE FROM t WHERE id = 7;"
        unarchived += "INSERT INTO t VALUES (6, 'w6', 30);"
    remaining = "INSERT INTO t VALUES (12, 'w12', 20), (13, 'w13', 30); UPDATE t SET n = 20 WHERE id IN (2, 8); UPDATE t SET n = 30 WHERE id = 3;"
    if has_key:
        remaining += "UPDATE t SET n = 20 WHERE id = 5; UPDATE t SET n = 30 WHERE id = 6; DELETE FROM t WHERE id = 7;"
    wrong = "UPDATE t SET n = 1 WHERE id <= 3; DELETE FROM t WHERE id BETWEEN 4 AND 7; INSERT INTO t VALUES (11, 'w11', 1), (12, 'w12', 1), (13, 'w13', 1)"
    setup = f"CREATE TABLE t {definition}; INSERT INTO t VALUES {rows}"
    return Case(name, setup, wrong, remaining, later, unarchived, conflicts=4 if has_key else 2, skipped=3 if has_key else 2)


def of_guard(name: str, kind: str, value: str, similar: str) -> Case:
    """After the end of the archive, a value is replaced by one that `=` or its text would take for the same. Many rows get another form of guard."""
    setup, wrong, changes, remaining = [], [], [], []
    for table, count in ("few", 2), ("many", MANY):
        rows = ", ".join(f"({id}, 0, {value})" for id in range(1, count + 1))
        setup.append(f"CREATE TABLE {table} (id INT PRIMARY KEY, n INT, v {kind}); INSERT INTO {table} VALUES {rows}")
        wrong.append(f"UPDATE {table} SET n = 1")
        changes.append(f"UPDATE {table} SET v = {similar} WHERE id = 2")
        remaining.append(f"UPDATE {table} SET n = 1, v = {similar} WHERE id = 2")
    return Case(f"guard_{name}", ";".join(setup), ";".join(wrong), ";".join(remaining), unarchived=";".join(changes), skipped=2)


def of_many_keys(name: str, definition: str) -> Case:
    """After the end of the archive, an updated and an inserted row get the values that the guard expects of their neighbors."""

    def insert(ids: range) -> str:
        return "INSERT INTO t VALUES " + ", ".join(f"({id}, 'w{id}', {id})" for id in ids)

    # Each of three partitions has many rows.
    wrong, unarchived = f"UPDATE t SET n = -n; {insert(range(100, 100 + 3 * MANY))}", "UPDATE t SET n = n + 3 WHERE id IN (6, 100)"
    remaining = "UPDATE t SET n = -3 WHERE id = 6; INSERT INTO t VALUES (100, 'w100', 103)"
    return Case(f"many_{name}", f"CREATE TABLE t {definition}; {insert(range(1, 3 * MANY))}", wrong, remaining, unarchived=unarchived, skipped=2)


def of_key_spacing() -> Case:
    """A list of values is indexed by the key if that has few gaps, and is searched otherwise."""
    tables = {
        "negative": ("BIGINT", range(-MANY, MANY, 2)), "lowest": ("BIGINT", range(-(1 << 63), MANY - (1 << 63))),
        "highest": ("BIGINT", range((1 << 63) - MANY, 1 << 63)), "sparse": ("INT", range(0, 100 * MANY, 100)),
        "from_zero": ("TINYINT UNSIGNED", range(MANY)), "above_signed": ("BIGINT UNSIGNED", range((1 << 63) - 3, (1 << 63) + MANY)),
    }
    setup = (
        f"CREATE TABLE {name} (id {kind} PRIMARY KEY, n INT NOT NULL); INSERT INTO {name} VALUES {', '.join(f'({id}, {n})' for n, id in enumerate(ids))}"
        for name, (kind, ids) in tables.items()
    )
    return Case("key_spacing", ";".join(setup), ";".join(f"UPDATE {name} SET n = -1" for name in tables))


def of_outdated(name: str, wrong: str, unarchived: str) -> Case:
    """No guard of a row notices this change after the end of the archive."""
    return Case(f"outdated_{name}", UNIQUE + "; UPDATE t SET n = 1000", wrong, f"{wrong}; {unarchived}", unarchived=unarchived, is_outdated=True)


def of_outdated_partition(name: str, unarchived: str) -> Case:
    """After the end of the archive, the partition of a deleted row is replaced or removed."""
    columns, wrong = "(id INT PRIMARY KEY, n INT)", "DELETE FROM t WHERE id IN (1, 11)"
    setup = (
        f"CREATE TABLE t {columns} PARTITION BY RANGE (id) (PARTITION p0 VALUES LESS THAN (10), PARTITION p1 VALUES LESS THAN (20));"
        f"CREATE TABLE other {columns}; INSERT INTO t VALUES (1, 0), (2, 0), (11, 0), (12, 0)"
    )
    return Case(f"outdated_{name}_partition", setup, wrong, f"{wrong}; {unarchived}", unarchived=unarchived, is_outdated=True)


def of_types() -> Case:
    """Each value is in a guard, in an assignment and in an INSERT, also where TiKV evaluates the guard."""
    setup, wrong = [], []
    for group, kinds in schemas.TYPES.items():
        columns = ", ".join(f"c{number} {kind} NULL" for number, kind in enumerate(kinds))
        count = max(map(len, kinds.values()))
        rows = [f"({step}, {', '.join(values[row % len(values)] for values in kinds.values())})" for row in range(count) for step in range(3)]
        table, cleared = quoted(group), ", ".join(f"c{number} = NULL" for number in range(len(kinds)))
        setup += [f"CREATE TABLE {table} (n INT, {columns}) PARTITION BY HASH (n) PARTITIONS 2", f"INSERT IGNORE INTO {table} VALUES {', '.join(rows)}"]
        wrong += [f"UPDATE {table} SET n = 4 WHERE n = 0", f"UPDATE {table} SET {cleared} WHERE n = 1", f"DELETE FROM {table} WHERE n = 2"]
    return Case("types", ";".join(setup), ";".join(wrong))


def of_many_rows() -> Case:
    """Statements with many rows have another form. Each value is in a guard, an assignment and a DELETE, and later work changes some rows."""
    setup, wrong, later = [], [], []
    for group, kinds in schemas.TYPES.items():
        columns = ", ".join(f"c{number} {kind} NULL" for number, kind in enumerate(kinds))
        count, table = max(20, *map(len, kinds.values())), quoted(group)
        rows = [", ".join(values[row % len(values)] for values in kinds.values()) for row in range(count)] + [", ".join(["NULL"] * len(kinds))]

        def insert(step: int, table: str = table, rows: list[str] = rows) -> str:
            return f"INSERT IGNORE INTO {table} VALUES " + ", ".join(f"({step * 1000 + id}, {step}, {row})" for id, row in enumerate(rows))

        cleared = ", ".join(f"c{number} = NULL" for number in range(len(kinds)))
        setup += [f"CREATE TABLE {table} (id INT PRIMARY KEY, n BIGINT(1), {columns})", insert(0), insert(1)]
        wrong += [f"UPDATE {table} SET n = id + 4 WHERE n = 0", f"UPDATE {table} SET {cleared} WHERE n = 1", insert(2)]
        later += [f"UPDATE {table} SET n = n * 10 WHERE id = 3"]
    remaining = ";".join(later).replace("n * 10", "70")
    return Case("many_rows", ";".join(setup), ";".join(wrong), remaining, unarchived=";".join(later), skipped=len(later))


def of_names() -> Case:
    table, column = quoted("a`b';\n-- \\"), quoted("中 */ ?\"'")
    rows = ", ".join(f"({step}, {value})" for value in schemas.TEXTS for step in range(2))
    setup = f"CREATE TABLE {table} (n INT, {column} TEXT); INSERT INTO {table} VALUES {rows}"
    return Case("odd `name`.", setup, f"DELETE FROM {table} WHERE n = 0; UPDATE {table} SET {column} = CONCAT({column}, {schemas.string(chr(92))})")


COLUMNS = "id INT NOT NULL, w VARCHAR(9) COLLATE utf8mb4_general_ci NOT NULL, n INT"
# TiKV 7.5 is older than global indexes, and aborts if TiDB reads one.
MOVED_TABLES = "abc" if schemas.IS_RECENT_TIKV else "ab"
HASHED = "PARTITION BY HASH (id) PARTITIONS 3"
UNIQUE = "CREATE TABLE t (id INT PRIMARY KEY, u INT UNIQUE, n INT); INSERT INTO t VALUES (1, 1, 0), (2, 2, 0), (3, 3, 0), (4, 4, 0)"
SWAP = "UPDATE t SET u = -u; UPDATE t SET u = ELT(-u, 2, 1, 4, 3)"
FAMILY = (
    "CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE);"
    "CREATE TABLE child (id INT PRIMARY KEY, code INT, FOREIGN KEY (code) REFERENCES parent (code) ON DELETE CASCADE ON UPDATE CASCADE);"
    "INSERT INTO parent VALUES (1, 1), (2, 2); INSERT INTO child VALUES (1, 1), (2, 2)"
)
HANDLES = {
    "integer_key": f"({COLUMNS}, PRIMARY KEY (id))",
    "text_key": f"({COLUMNS}, PRIMARY KEY (w, id) CLUSTERED) {HASHED}",
    "nonclustered": f"({COLUMNS}, PRIMARY KEY (id) NONCLUSTERED) {HASHED}",
    "unique_key": f"({COLUMNS}, UNIQUE KEY (w))",
    "no_key": f"({COLUMNS}) SHARD_ROW_ID_BITS = 4",
    "no_key_partitioned": f"({COLUMNS}) {HASHED}",
}
CASES = [
    *(of_handle(name, definition, has_key="no_key" not in name) for name, definition in HANDLES.items()),
    *(of_many_keys(name, definition) for name, definition in HANDLES.items()),
    of_key_spacing(),
    of_guard("case", "VARCHAR(9) COLLATE utf8mb4_general_ci", "'ä'", "'Ä'"),
    of_guard("padding", "VARCHAR(9)", "'a'", "'a '"),
    of_guard("more_bytes_than_characters", "VARCHAR(6)", "'中文'", "'中文字幕'"),
    of_guard("full_of_long_characters", "CHAR(4)", "'中文字幕'", "'中文字典'"),
    of_guard("set", "SET('中文字幕', '中文字典')", "'中文字幕'", "'中文字典'"),
    of_guard("gbk", "VARCHAR(2) CHARSET gbk", "'中a'", "'中A'"),
    of_guard("null", "VARCHAR(9)", "NULL", "''"),
    of_guard("float", "FLOAT", "1.0000001", "1.0000002"),
    of_guard("json", "JSON", "JSON_ARRAY('a', 1e-7)", "JSON_ARRAY('A', 1e-7)"),
    of_guard("bit", "BIT(64)", "x'ffffffffffffffff'", "x'fffffffffffffffe'"),
    of_guard("timestamp", "TIMESTAMP(6)", "'2024-10-27 01:30:00.000001'", "'2024-10-27 01:30:00.000002'"),
    of_guard("decimal", "DECIMAL(65, 30)", f"1.{1:030}", f"1.{2:030}"),
    of_guard("binary", "VARBINARY(9)", "x'ff00'", "x'ff'"),
    of_types(),
    of_many_rows(),
    of_names(),
    Case(
        "equal_rows", "CREATE TABLE t (a INT); INSERT INTO t VALUES (1), (1), (1), (2), (2), (NULL)",
        "DELETE FROM t WHERE a = 1 LIMIT 2; INSERT INTO t VALUES (2), (NULL); UPDATE t SET a = 1 WHERE a = 2 LIMIT 1",
        remaining="INSERT INTO t VALUES (1), (2)", later="INSERT INTO t VALUES (1)", unarchived="INSERT INTO t VALUES (2)",
    ),
    Case("changed_keys", UNIQUE, "UPDATE t SET id = id + 1 ORDER BY id DESC"),
    # One old key is taken in the archive, and one after its end.
    Case(
        "taken_keys", UNIQUE, "UPDATE t SET id = id + 1000", "UPDATE t SET id = id + 1000 WHERE id IN (2, 3); INSERT INTO t VALUES (2, 20, 0), (3, 30, 0)",
        later="INSERT INTO t VALUES (2, 20, 0)", unarchived="INSERT INTO t VALUES (3, 30, 0)", conflicts=2, skipped=2,
    ),
    Case("repeated", UNIQUE, "UPDATE t SET n = n + 1", later="UPDATE t SET n = n + 1; UPDATE t SET n = n - 1"),
    Case(
        "by_column",
        "CREATE TABLE t (id INT PRIMARY KEY, price INT, views INT, seen TIMESTAMP(6) DEFAULT '2020-01-01' ON UPDATE NOW(6));"
        "INSERT INTO t (id, price, views) VALUES (1, 1, 0), (2, 2, 0), (3, 3, 0), (4, 4, 0)",
        "UPDATE t SET price = 0", "UPDATE t SET views = 1, seen = '2021-01-01' WHERE id IN (2, 3); UPDATE t SET price = 9, seen = '2021-01-01' WHERE id = 4",
        later="UPDATE t SET views = 1, seen = '2021-01-01' WHERE id = 2; UPDATE t SET price = 9, seen = '2021-01-01' WHERE id = 4",
        unarchived="UPDATE t SET views = 1, seen = '2021-01-01' WHERE id = 3", conflicts=1, flags=("--only", "columns"),
    ),
    Case("only_deletions", UNIQUE, "DELETE FROM t WHERE id < 3; UPDATE t SET n = 1", "UPDATE t SET n = 1 WHERE id > 2", flags=("--only", "deletions")),
    # The test sets the global zone to +08:00.
    Case(
        "generated_day",
        "SET time_zone = '+08:00'; CREATE TABLE t (id INT PRIMARY KEY, n INT, paid TIMESTAMP(3), day DATE AS (DATE(paid)) STORED);"
        "INSERT INTO t (id, n, paid) VALUES (1, 0, '2026-03-02 04:00:00.5'), (2, 0, '2026-03-03 04:00:00'), (3, 0, '2026-03-04 04:00:00'), (4, 0, NULL);"
        "SET time_zone = '+00:00'",
        "SET time_zone = '+08:00'; UPDATE t SET n = 1, paid = '2020-01-01' WHERE id < 3; DELETE FROM t WHERE id > 2; SET time_zone = '+00:00'",
    ),
    Case("shifted_values", UNIQUE, "UPDATE t SET u = u - 1 ORDER BY u"),
    Case("swapped_values", UNIQUE, SWAP),
    Case("swapped_nonclustered", UNIQUE.replace("PRIMARY KEY", "PRIMARY KEY NONCLUSTERED"), "UPDATE t SET id = -id; UPDATE t SET id = 5 + id"),
    Case(
        "swapped_and_changed", UNIQUE, SWAP, f"{SWAP}; UPDATE t SET n = 1 WHERE id IN (1, 3)",
        later="UPDATE t SET n = 1 WHERE id = 1", unarchived="UPDATE t SET n = 1 WHERE id = 3", conflicts=2, skipped=2,
    ),
    Case(
        "taken_values", UNIQUE, "UPDATE t SET u = u + 10", "UPDATE t SET u = u + 10 WHERE id < 3; INSERT INTO t VALUES (5, 1, 0), (6, 2, 0)",
        later="INSERT INTO t VALUES (5, 1, 0)", unarchived="INSERT INTO t VALUES (6, 2, 0)", conflicts=1, skipped=1,
    ),
    Case(
        "replaced", UNIQUE.replace("PRIMARY KEY", "PRIMARY KEY NONCLUSTERED"), "REPLACE INTO t VALUES (1, 1, 1), (2, 2, 1)",
        "DELETE FROM t WHERE id = 2", unarchived="DELETE FROM t WHERE id = 2", skipped=1,
    ),
    Case(
        "moved_rows",
        f"CREATE TABLE a (id INT, n INT) {HASHED}; CREATE TABLE b (id INT PRIMARY KEY, n INT) {HASHED};"
        f"CREATE TABLE c (id INT, n INT, PRIMARY KEY (n) NONCLUSTERED GLOBAL) {HASHED};"
        + ";".join(f"INSERT INTO {table} VALUES (1, 1), (2, 2), (3, 3)" for table in MOVED_TABLES),
        ";".join(f"UPDATE {table} SET id = id + 10" for table in MOVED_TABLES),
    ),
    Case(
        "computed",
        "CREATE TABLE t (a INT, n INT, k INT AS (a * 2) STORED, v INT AS (n + 1), seen TIMESTAMP(6) DEFAULT '2020-01-01' ON UPDATE NOW(6), "
        "PRIMARY KEY (k) CLUSTERED, UNIQUE KEY (v)); INSERT INTO t (a, n) VALUES (1, 1), (2, 2), (3, 3), (4, 4)",
        "UPDATE t SET n = 11 WHERE a = 1; UPDATE t SET n = 12, seen = seen WHERE a = 2; DELETE FROM t WHERE a = 3; UPDATE t SET a = 9 WHERE a = 4",
    ),
    # A child in the archive keeps its parent. One after its end keeps its value, although its parent is changed back.
    Case(
        "cascades", FAMILY, "DELETE FROM parent WHERE id = 1; UPDATE parent SET code = 20 WHERE id = 2; INSERT INTO parent VALUES (3, 3)",
        "SET foreign_key_checks = 0; INSERT INTO parent VALUES (3, 3); INSERT INTO child VALUES (3, 3), (4, 20); SET foreign_key_checks = 1",
        later="INSERT INTO child VALUES (3, 3)", unarchived="INSERT INTO child VALUES (4, 20)", conflicts=1,
    ),
    Case(
        "altered", UNIQUE, "UPDATE t SET n = 1; DELETE FROM t WHERE id = 4", "ALTER TABLE t ADD COLUMN added INT DEFAULT 7; RENAME TABLE t TO renamed",
        later="ALTER TABLE t ADD COLUMN added INT DEFAULT 7; RENAME TABLE t TO renamed",
    ),
    of_outdated("narrowed", "UPDATE t SET n = 1; DELETE FROM t WHERE id = 4", "ALTER TABLE t MODIFY COLUMN n TINYINT"),
    of_outdated("added", f"{SWAP}; INSERT INTO t VALUES (5, 5, 0)", "ALTER TABLE t ADD COLUMN added INT; UPDATE t SET added = id"),
    of_outdated("truncated", "DELETE FROM t", "TRUNCATE TABLE t"),
    of_outdated_partition("truncated", "ALTER TABLE t TRUNCATE PARTITION p0"),
    of_outdated_partition("dropped", "ALTER TABLE t DROP PARTITION p0"),
    of_outdated_partition("exchanged", "ALTER TABLE t EXCHANGE PARTITION p0 WITH TABLE other"),
]


def rows_of(session: Session, name: str) -> dict[str, list[Row]]:
    database = session.database(name)
    assert database
    return {name: table.rows for name, table in database.tables.items()}


def execute(port: int, settings: tuple[str, ...], file: pathlib.Path) -> tuple[int, int]:
    """Returns the restored and the skipped rows. Like `mysql`, it sends each statement alone, so that earlier ones affect its parsing."""
    with Session(port, *settings) as session:
        ((restored, skipped),) = session.run(*STATEMENT.findall(file.read_bytes()))
        return int(text(restored)), int(text(skipped))


def execute_despite_errors(port: int, file: pathlib.Path) -> tuple[list[str], list[Row]]:
    """Like `source` in `mysql`. Returns the errors and the last result."""
    errors, rows = [], []
    with Session(port) as session:
        for statement in STATEMENT.findall(file.read_bytes()):
            try:
                rows = session.run(statement)
            except Rejected as error:
                errors.append(str(error.__cause__))
    return errors, rows


class Undo(WithTikv):
    def record(self, kind: str) -> dict[str, int]:
        """Returns the commit of each wrong transaction. The archive is a copy that lacks the last changes."""
        place, log, commits = self.place, self.place.path("log"), {}
        cluster = TidbCluster(place, "origin", own_log_backup=kind != "sidecar").start_storage().start_tidb()
        self.addCleanup(cluster.destroy)
        self.port, self.source, serve = cluster.port, ["-s", self.archive("copy")], None
        session = self.session = self.enterContext(Session(cluster.port, LAX))
        session.run("SET GLOBAL time_zone = '+08:00'")
        for case in CASES:
            for name in case.name, f"{case.name} expected":
                session.run(f"CREATE DATABASE {quoted(name)}", f"USE {quoted(name)}", case.setup)
            session.run(case.remaining)

        if kind == "stock-br":
            br = Br(place, cluster.pd)
            br.run("log", "start", "--task-name", "pitr", "--storage", self.archive("log"), timeout=SECONDS)
            br.run("backup", "full", "--storage", self.archive("full"), timeout=SECONDS)
            self.source += ["--snapshot", self.archive("full")]
        else:
            flags = [f"--status-addr=127.0.0.1:{free_port()}", "--set=log-backup.max-flush-interval=10s", *LOG_START_FLAGS]
            flags += ["--store-address", cluster.tikv.store] if kind == "sidecar" else []
            serve = place.spawn("serve", TARGET / "tikv-pitr", "serve", "-u", cluster.pd, "-s", self.archive("log"), "--temp-dir", place.path("temp"), *flags)
            wait_until("the first snapshot", SECONDS, lambda: any(log.glob("bases/*/backupmeta")))

        for case in CASES:
            session.run(f"USE {quoted(case.name)}", "BEGIN", case.wrong, "COMMIT")
            commits[case.name] = json.loads(session.value("SELECT @@tidb_last_txn_info"))["commit_ts"]
            session.run(case.later)
        last, checkpoints = session.now(), log / "v1/global_checkpoint"
        wait_until("the log is complete", SECONDS, lambda: any(int.from_bytes(file.read_bytes(), "little") > last for file in checkpoints.glob("*.ts")))
        if serve:
            end(serve, signal.SIGTERM)
        # TiKV must not write while the log is copied.
        cluster.tikv.process.send_signal(signal.SIGSTOP)
        try:
            shutil.copytree(log, place.path("copy"))
        finally:
            cluster.tikv.process.send_signal(signal.SIGCONT)
        for case in CASES:
            session.run(f"USE {quoted(case.name)}", case.unarchived)
        return commits

    def tables(self, *arguments: object) -> list[Any]:
        return [json.loads(line) for line in self.place.tikv_pitr("tables", *arguments, *self.source, "--wait=0s", "--accept-doubts", "--json").splitlines()]

    def check(self, kind: str) -> None:
        program("tidb"), program("br")
        commits = self.record(kind)
        file = self.place.path("undo.sql")
        for number, case in enumerate(CASES):
            with self.subTest(case.name):
                commit = commits[case.name]
                selection = ("--transaction", commit) if number % 2 else ("--since", commit - 1, "--until", commit)
                *conflicts, total = self.tables("undo", quoted(case.name), "--to", file, *selection, *case.flags)
                self.assertEqual((len(conflicts), total["conflicts"]), (case.conflicts, case.conflicts))
                if case.name == "text_key":
                    self.assertCountEqual([line["row"] for line in conflicts], [{"w": f"w{id}", "id": str(id)} for id in (2, 5, 7, 12)])

                statements, expected = total["inserts"] + total["updates"] + total["deletes"], rows_of(self.session, f"{case.name} expected")
                if case.is_outdated:
                    errors, counts = execute_despite_errors(self.port, file)
                    self.assertEqual(rows_of(self.session, case.name), expected)
                    self.assertEqual((len(errors), counts), (1, [(b"0", b"%d" % statements)]))
                    self.assertIn("a table was altered after the end of the archive", errors[0])
                    continue
                self.assertEqual(execute(self.port, CLIENTS[number % 2], file), (statements - case.skipped, case.skipped + case.conflicts))
                self.assertEqual(rows_of(self.session, case.name), expected)
                self.assertEqual(execute(self.port, CLIENTS[1 - number % 2], file), (0, statements + case.conflicts))
                self.assertEqual(rows_of(self.session, case.name), expected)
                self.session.run(*(f"ADMIN CHECK TABLE {quoted(case.name, table)}" for table in expected))

        first = self.tables("history", "integer_key.t")[0]
        self.assertEqual([first["committed"]["tso"], first["inserted"], first["updated"], first["deleted"]], [commits["integer_key"], 3, 3, 4])
        for name in "integer_key.t", "nonclustered.t":
            versions = [(line["change"], line["values"]["n"]) for line in self.tables("history", name, "--row", 5)]
            self.assertEqual(versions, [("insert", "20"), ("delete", "0"), ("initial", "0")])
        with self.assertRaisesRegex(Failure, "PITR1570"):
            self.tables("undo", "integer_key.t", "--to", file, "--transaction", commits["text_key"])

    def test_the_log_of_a_sidecar(self) -> None:
        self.check("sidecar")

    def test_the_log_of_tikv(self) -> None:
        self.check("own-log")

    def test_an_archive_that_only_br_wrote(self) -> None:
        self.check("stock-br")


if __name__ == "__main__":
    unittest.main()
