"""`tables undo` while valid work goes on in the same rows, on a server at +08:00. PITR_ROW_SEEDS selects other cases, such as `0..200`.

Each row has a token, by which the test follows it across keys. What is right is derived from MySQL's rows alone.
"""

import itertools
import json
import os
import random
import re
import tempfile
import unittest
from typing import Any

from harness.parts import Cluster
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, TARGET, Workplace, wait_until
from interop.launchers.mysql import Mysql, run_client, run_undo
from interop.launchers.programs import program
from interop.mysql.mirror import CHILD, PARENT, Mirror, Rows

ROWS = 16
ACCIDENTS = (
    (f"UPDATE {PARENT} SET value = 0 WHERE id > 2",),
    (f"UPDATE {PARENT} SET id = id + 1000 WHERE id > 2",),
    (f"UPDATE {PARENT} SET id = id + 1000, value = 0 WHERE id > 2",),
    (f"UPDATE {PARENT} SET id = id + 4 WHERE id > 2 ORDER BY id DESC",),
    (f"DELETE FROM {PARENT} WHERE id > 4",),
    (f"UPDATE {PARENT} SET paid = paid + INTERVAL 5 HOUR", f"DELETE FROM {CHILD} WHERE id % 2"),
    (f"DELETE FROM {PARENT} WHERE id % 5 = 0", f"UPDATE {PARENT} SET id = id + 1000, value = 0 WHERE id % 2"),
    (f"UPDATE {PARENT} SET id = id + 1000, value = value + 1",),
    (f"UPDATE {PARENT} SET id = id + 1, value = 0 ORDER BY id DESC",),
    (f"DELETE FROM {PARENT} WHERE id % 5 = 0", f"UPDATE {PARENT} SET id = id + 1000, value = value + 1 WHERE id % 2"),
)


def seeds() -> range:
    first, last = os.environ.get("PITR_ROW_SEEDS", f"0..{3 * len(ACCIDENTS)}").split("..")
    return range(int(first), int(last))


class WithRows(unittest.TestCase):
    shares_servers, is_encrypted = True, False

    def setUp(self) -> None:
        program("mysql")
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-busy-rows-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        cluster, self.port = Cluster(self.place, "source").start(), Mysql(self.place).port
        self.mirror, self.tokens = Mirror(self.port, TxnClient(cluster.pd)), itertools.count(1)
        self.pd, self.archive, self.file = cluster.pd, self.place.path("archive"), self.place.path("undo.sql")
        key = self.place.path("master.key")
        key.write_text(os.urandom(32).hex() + "\n")
        self.source = ["-s", self.archive, *(["--master-key", f"local://{key}"] if self.is_encrypted else [])]
        addresses = "-u", cluster.pd, "--store-address", cluster.store, "--status-addr", "127.0.0.1:0"
        self.place.spawn("serve", TARGET / "tikv-pitr", "serve", *addresses, *self.source, "--set=log-backup.max-flush-interval=1s")
        wait_until("the first snapshot", START_SECONDS, lambda: any(self.archive.glob("bases/*/backupmeta")))

    def tables(self, *arguments: object) -> list[Any]:
        return [json.loads(line) for line in self.place.tikv_pitr("tables", *arguments, *self.source, "--accept-doubts", "--json").splitlines()]

    def insertion(self, table: str, id: int, value: int) -> str:
        # In UTC, it is the day before.
        columns, day = ("", "") if table == PARENT else (", day", ", '2026-01-01'")
        return f"INSERT INTO {table} (id, token, views, value, paid{columns}) VALUES ({id}, {next(self.tokens)}, 0, {value}, '2026-03-02 04:00:00'{day})"

    def fill(self) -> None:
        parents = [self.insertion(PARENT, id, id % 3 + 1) for id in range(1, ROWS + 1)]
        children = [self.insertion(CHILD, id, id) for id in range(1, ROWS + 1, 2)]
        self.mirror.run(f"DELETE FROM {CHILD}", f"DELETE FROM {PARENT}", *parents, *children)


class BusyRows(WithRows):
    def work(self, chance: random.Random, steps: int) -> None:
        """Valid transactions, which also take the keys that the accident has freed."""
        for _ in range(steps):
            rows = self.mirror.rows
            (table, token), kind = chance.choice(sorted(rows)), chance.random()
            free = sorted(set(range(1, ROWS + 8)) - {row.id for (other, _), row in rows.items() if other == table})
            parents = sorted(row.id for (other, _), row in rows.items() if other == PARENT)
            if kind < 0.55:
                self.mirror.run(f"UPDATE {table} SET views = views + 1 WHERE token = {token}")
            elif kind < 0.9 and free and parents:
                self.mirror.run(self.insertion(table, chance.choice(free), chance.choice(parents)))
            elif len(rows) > 4:
                self.mirror.run(f"DELETE FROM {table} WHERE token = {token}")

    def undo(self, commit: int, flags: list[str]) -> tuple[Any, set[tuple[str, int]]]:
        """Returns the result, and the rows that its file of conflicts names."""
        total = self.tables("undo", "--transaction", commit, "--to", self.file, *flags)[-1]
        lines = self.place.path("undo.sql.conflicts.jsonl").read_text().splitlines() if total["conflicts_file"] else []
        self.assertEqual(len(lines), total["conflicts"])
        versions = [(line["conflict_in"], line[version]) for line in map(json.loads, lines) for version in ("old", "wrong")]
        return total, {(table, int(row["token"])) for table, row in versions if row}

    def apply(self, old: Rows, wrong: Rows) -> int:
        """Runs the file, checks that it has made nothing worse, and returns the skipped rows."""
        before = self.mirror.rows
        _, skipped = run_undo(self.file, self.port)
        self.mirror.publish()
        after = self.mirror.rows
        for key in before | after:
            if old.get(key) == wrong.get(key) or (key in wrong and key not in before):
                self.assertEqual(after.get(key), before.get(key), f"{key} is valid work")
            else:
                restored = old[key]._replace(views=before.get(key, old[key]).views)
                self.assertIn(after.get(key), [before.get(key), restored], f"{key} is lost, or has lost a valid change")
        return skipped

    def check_seed(self, seed: int) -> None:
        chance, accident = random.Random(seed), ACCIDENTS[seed % len(ACCIDENTS)]
        # The first round is quiet, and every second one of the others is by column.
        round = seed // len(ACCIDENTS)
        steps, flags = 4 * (round > 0), ["--only", "columns"] * (round % 2)
        self.fill()
        self.work(chance, steps)
        old = self.mirror.rows
        commit, wrong = self.mirror.run(*accident), self.mirror.rows
        self.work(chance, steps)
        total, _ = self.undo(commit, flags)
        self.assertEqual(total["tables"], sorted({table for table, token in old if old[table, token] != wrong.get((table, token))}))
        self.work(chance, steps)

        present = self.mirror.rows
        skipped = self.apply(old, wrong)
        rows = self.mirror.rows
        remaining = {
            key for key, row in old.items()
            if row != wrong.get(key) and (key in present or key not in wrong) and rows.get(key) != row._replace(views=present.get(key, row).views)
        }
        self.assertLessEqual(len(remaining), skipped, remaining)
        if round == 0 or (flags and accident == ACCIDENTS[0]):
            self.assertEqual(remaining, set())
        parents = {row.id: token for (table, token), row in rows.items() if table == PARENT}
        for (table, token), row in rows.items():
            if table == CHILD and (table, token) in wrong and old[table, token] != wrong[table, token]:
                (parent,) = (key[1] for key, it in old.items() if key[0] == PARENT and it.id == old[table, token].value)
                self.assertEqual(parents.get(row.value), parent, f"the child {token} has lost its parent")

        # Once the log has the first run, a second one names what it has skipped, or restores it.
        _, reported = self.undo(commit, flags)
        self.apply(old, wrong)
        unchanged = {key for key in remaining if self.mirror.rows.get(key) == rows.get(key)}
        self.assertLessEqual(unchanged, reported)

    def test_no_valid_row_is_lost_and_all_that_stays_wrong_is_reported(self) -> None:
        for seed in seeds():
            with self.subTest(seed=seed):
                self.check_seed(seed)

    def test_only_deletions_duplicates_no_row_that_was_moved_and_changed(self) -> None:
        self.fill()
        old = self.mirror.rows
        commit, wrong = self.mirror.run(*ACCIDENTS[-1]), self.mirror.rows
        self.undo(commit, ["--only", "deletions"])
        run_undo(self.file, self.port)
        self.mirror.publish()
        self.assertEqual(self.mirror.rows, old | wrong)

    def test_a_statement_with_many_rows_skips_those_that_were_changed_after_the_archive(self) -> None:
        self.fill()
        old = self.mirror.read(PARENT)
        self.undo(self.mirror.run(f"UPDATE {PARENT} SET value = value * -7 - id"), [])
        self.assertIn("ELT(", self.file.read_text())
        self.mirror.writer.run(f"UPDATE {PARENT} SET views = views + 10 WHERE id = 2", f"UPDATE {PARENT} SET views = NULL WHERE id = 3")
        self.assertEqual(run_undo(self.file, self.port), (ROWS - 2, 2))
        self.mirror.writer.run(f"UPDATE {PARENT} SET views = -1 WHERE id = 3")
        self.assertEqual({row.id for key, row in self.mirror.read(PARENT).items() if row != old[key]}, {2, 3})

    def test_a_generated_day_survives_an_export_in_each_format_and_zone(self) -> None:
        self.fill()
        expected = self.mirror.read(PARENT)
        self.assertEqual({(row.paid, row.day) for row in expected.values()}, {("2026-03-01 20:00:00", "2026-03-02")})
        for number, (format, zone) in enumerate(itertools.product(["sql", "csv"], [[], ["--time-zone", "+08:00"]])):
            with self.subTest(format=format, zone=zone):
                to, copy = self.place.path(f"export {number}"), f"shop.copy{number}"
                total = self.tables("export", PARENT, "--to", to, "--format", format, "--as", copy, *zone)[-1]
                self.assertRegex(total["load"], f"^sh '{re.escape(str(to))}/load.sh' ")
                run_client("sh", to / "load.sh", port=self.port)
                self.assertEqual(self.mirror.read(PARENT, copy), expected)


class EncryptedRows(WithRows):
    is_encrypted = True

    def test_the_export_of_a_long_term_state_loads_after_its_log_is_deleted(self) -> None:
        self.fill()
        earlier = self.mirror.read(PARENT)
        self.place.tikv_pitr("snapshot", "create", "-u", self.pd, *self.source[2:])
        self.place.tikv_pitr("keep", "audit", "--only", *self.source)
        self.mirror.run(f"UPDATE {PARENT} SET value = 0")
        snapshot = json.loads(self.place.tikv_pitr("snapshot", "create", "-u", self.pd, "--json", *self.source[2:]))
        self.tables("ls")
        self.place.tikv_pitr("log", "truncate", "--until", snapshot["at"]["tso"], "--yes", *self.source)
        for copy, at, expected in ("state", ["--at", "audit"], earlier), ("latest", [], self.mirror.read(PARENT)):
            self.tables("export", PARENT, "--to", self.place.path(copy), "--as", f"shop.{copy}", *at)
            run_client("sh", self.place.path(copy) / "load.sh", port=self.port)
            self.assertEqual(self.mirror.read(PARENT, f"shop.{copy}"), expected)
        self.assertNotEqual(earlier, self.mirror.read(PARENT))
