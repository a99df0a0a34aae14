"""MySQL, at +08:00 and without autocommit, loads the exports of a recorded TiDB and runs its undo files."""

import csv
import json
import pathlib
import tarfile
import tempfile
import unittest

from harness.workplace import ROOT, Failure, Workplace
from interop.launchers.mysql import Mysql, run_client, run_undo
from interop.launchers.programs import program
from interop.tidb.judge import Judge, same_rows
from interop.tidb.session import Session


class Recorded(unittest.TestCase):
    shares_servers = True

    @classmethod
    def setUpClass(cls) -> None:
        program("mysql")
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-mysql-")
        cls.addClassCleanup(folder.cleanup)
        cls.place = Workplace(folder.name)
        cls.addClassCleanup(cls.place.stop_all)
        with tarfile.open(ROOT / "tests/golden/tidb/sidecar.tar.xz") as packed:
            packed.extractall(folder.name)
        cls.judge, cls.port = Judge(cls.place.path("sidecar")), Mysql(cls.place).port

    place: Workplace
    judge: Judge
    port: int

    def setUp(self) -> None:
        self.session = self.enterContext(Session(self.port))
        self.session.run("DROP DATABASE IF EXISTS shop")
        self.orders = self.judge.answers.transactions[-1].after.tables["orders"]

    def export(self, name: str, *flags: object) -> pathlib.Path:
        to = pathlib.Path(tempfile.mkdtemp(dir=self.place.folder))
        self.judge.tables("export", name, "--to", to, *flags)
        return to

    def load(self, folder: pathlib.Path) -> None:
        run_client("sh", folder / "load.sh", port=self.port)

    def test_the_script_loads_a_database_in_both_formats(self) -> None:
        for format in "sql", "csv":
            self.load(self.export("shop", "--format", format, "--as", f"in {format}"))
            for name, table in self.judge.answers.transactions[-1].after.tables.items():
                same_rows(table.columns, table.rows, self.session.table(f"in {format}", name).rows)

    def test_the_script_stops_at_a_table_that_exists_and_notices_missing_rows(self) -> None:
        folder = self.export("shop.orders", "--format", "csv")
        (data,) = folder.glob("*.csv")
        data.write_bytes(data.read_bytes().rsplit(b"\r\n", 2)[0] + b"\r\n")
        with self.assertRaisesRegex(Failure, "The load is incomplete"):
            self.load(folder)
        with self.assertRaisesRegex(Failure, "already exists"):
            self.load(folder)
        self.assertEqual(len(self.session.table("shop", "orders").rows), len(self.orders.rows) - 1)

    def test_a_data_file_fits_a_table_whose_columns_were_reordered(self) -> None:
        folder = self.export("shop.orders")
        self.load(folder)
        self.session.run("TRUNCATE shop.orders", "ALTER TABLE shop.orders MODIFY n INT FIRST")
        run_client("mysql", port=self.port, stdin=b"USE shop;\n" + (folder / "shop.orders.000000000.sql").read_bytes())
        self.session.run("ALTER TABLE shop.orders MODIFY n INT AFTER id")
        same_rows(self.orders.columns, self.orders.rows, self.session.table("shop", "orders").rows)

    def test_one_partition_is_loaded_under_another_name(self) -> None:
        self.load(self.export("shop.words", "--partition", "P1", "--as", "shop.odd"))
        words = self.judge.answers.transactions[-1].after.tables["words"]
        same_rows(words.columns, [row for row in words.rows if int(row[0] or b"") % 2], self.session.table("shop", "odd").rows)

    def test_python_reads_the_text_of_rfc_4180(self) -> None:
        folder = self.export("shop.orders", "--format", "rfc4180")
        self.assertFalse((folder / "load.sh").exists())
        with (folder / "shop.orders.000000000.csv").open(newline="") as file:
            found = [tuple(value.encode() for value in row) for row in csv.reader(file)]
        self.assertCountEqual(found[1:], [tuple(value or b"" for value in row) for row in self.orders.rows])

    def test_an_undo_restores_its_rows_once_and_counts_its_conflicts(self) -> None:
        self.load(self.export("shop"))
        before, wrong, *_, last = self.judge.answers.transactions
        file = self.place.path("undo.sql")
        self.judge.tables("undo", "shop.orders", "shop.words", "--transaction", wrong.committed, "--to", file)

        self.assertEqual([run_undo(file, self.port) for _ in range(2)], [(14, 4), (0, 18)])
        for name in "orders", "words":
            old = {row[0]: row for row in before.after.tables[name].rows}
            expected = [old[row[0]] if row[0] in (b"1", b"4", b"5", b"6", b"7", b"8", b"9") else row for row in last.after.tables[name].rows]
            same_rows(last.after.tables[name].columns, expected, self.session.table("shop", name).rows)
        conflict = json.loads(self.place.path("undo.sql.conflicts.jsonl").read_text().splitlines()[0])
        self.assertEqual([conflict[version]["n"] for version in ("old", "wrong", "present")], ["2", "0", "1000"])
