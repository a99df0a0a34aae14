"""The `tables` commands on archives of a real TiDB, compared with its recorded answers. `interop/tidb/record.py` renews them."""

import pathlib
import tarfile
import tempfile
import unittest

from harness.workplace import ROOT
from interop.tidb.judge import Judge


class Sidecar(unittest.TestCase):
    kind = "sidecar"

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-tables-")
        self.addCleanup(folder.cleanup)
        with tarfile.open(ROOT / f"tests/golden/tidb/{self.kind}.tar.xz") as packed:
            packed.extractall(folder.name)
        self.judge = Judge(pathlib.Path(folder.name) / self.kind)
        self.assertGreater(len(self.judge.states), 50)

    def assert_no_difference(self) -> None:
        self.assertEqual(len(self.judge.problems), 0, "\n".join(["", *sorted(self.judge.problems)]))

    def test_an_export_equals_select(self) -> None:
        self.judge.check_exports()
        self.assert_no_difference()

    def test_the_listings_equal_those_of_tidb(self) -> None:
        self.judge.check_listings()
        self.assert_no_difference()

    def test_history_and_undo_find_the_rows_of_each_transaction(self) -> None:
        self.judge.check_history()
        self.judge.check_undo()
        self.assert_no_difference()


class StockBr(Sidecar):
    kind = "stock-br"


if __name__ == "__main__":
    unittest.main()
