"""The `tables` commands return what SELECT returned, from each kind of archive. PITR_SEED selects other random schemas."""

import os
import unittest

from interop.launchers.programs import program
from interop.tidb import archives
from interop.tidb.judge import Judge
from interop.tidb.session import Session
from interop.tidb.table_workload import everything
from interop.tikv.against_tikv import WithTikv


class Tables(WithTikv):
    def judge(self, kind: str) -> None:
        program("tidb"), program("br")
        seed, folder = int(os.environ.get("PITR_SEED", 0)) + 100 * archives.KINDS.index(kind), self.place.path("saved")
        port = archives.record(self.place, kind, everything(seed), folder).port
        judge = Judge(folder)
        self.assertGreater(len(judge.states), 200)
        judge.check_exports()
        judge.check_listings()
        judge.check_history()
        with Session(port) as session:
            judge.check_undo(session)
        judge.check_undo_of_every_type(port)
        judge.check_imports(port)
        advice = f"to check again without servers: python -m interop.tidb.judge {folder}"
        self.assertEqual(len(judge.problems), 0, "\n".join([advice, *sorted(judge.problems)]))

    def test_the_log_of_a_sidecar(self) -> None:
        self.judge("sidecar")

    def test_the_log_of_tikv(self) -> None:
        self.judge("own-log")

    def test_an_archive_that_only_br_wrote(self) -> None:
        self.judge("stock-br")


if __name__ == "__main__":
    unittest.main()
