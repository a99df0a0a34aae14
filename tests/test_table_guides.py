"""Runs the commands of the guides to `tables` on the recorded archives of a real TiDB, and compares what they print with the pages.

There is no server, so `mysql` only saves its input. `interop/tidb` loads such files into TiDB.
"""

import pathlib
import re
import shlex
import subprocess
import tarfile
import tempfile
import textwrap
import unittest

from harness.workplace import ROOT, TARGET
from interop.tidb import answers
from interop.tidb.dump import Dump
from test_manual import BLOCK, DROPPED_TABLE, WRONG_UPDATE

ARCHIVE = "-s s3://BUCKET/prod"
# These differ in each recording. So does the size of the dropped table, which is written to until it is gone.
VARYING = re.compile(r"\d{18}|\d{4}-\d\d-\d\d[ \d:.+]+\d|\d+ rows(?:, \d+ B| as of)")


def examples(page: pathlib.Path) -> list[tuple[str, str]]:
    """Each command of a page, with the output below it."""
    blocks = (textwrap.dedent(text) for _, text in BLOCK.findall(page.read_text()))
    return [example for block in blocks for example in re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block, re.M)]


class Sidecar(unittest.TestCase):
    kind = "sidecar"
    maxDiff = None

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-table-guides-")
        self.addCleanup(folder.cleanup)
        with tarfile.open(ROOT / f"tests/golden/tidb/{self.kind}.tar.xz") as packed:
            packed.extractall(folder.name)
        self.folder = pathlib.Path(folder.name) / self.kind
        self.answers = answers.load(self.folder)
        client = self.folder / "mysql"
        client.write_text(f"#!/bin/sh\ncat > {shlex.quote(str(self.folder))}/loaded.sql\n")
        client.chmod(0o755)

    def source(self) -> str:
        return "-s s3://BUCKET/log --accept-doubts"

    def run_command(self, command: str) -> str:
        """The recording has ended and builds an index. The guides announce the warnings, and the flag that accepts them."""
        command = command.replace(ARCHIVE, self.source()).replace("s3://BUCKET", shlex.quote(f"local://{self.folder}"))
        prelude = f'export PATH={shlex.quote(str(TARGET))}:"$PWD":"$PATH" TZ=UTC XDG_CACHE_HOME="$PWD/cache"; exec 2>&1'
        done = subprocess.run(["bash", "-eo", "pipefail", "-c", f"{prelude}; {command}"], cwd=self.folder, capture_output=True, text=True, timeout=600)
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}")
        return re.sub(r"(?m)^WARNING: (?:the archive ends at|files ingested between .* probably belong to an index) .*\n", "", done.stdout)

    def check_example(self, command: str, shown: str) -> None:
        self.assertEqual(VARYING.sub("…", self.run_command(command)), VARYING.sub("…", shown), command)

    def test_three_commands_bring_a_dropped_table_back(self) -> None:
        steps = examples(DROPPED_TABLE)
        self.assertLessEqual(len(steps), 3)
        for command, shown in steps:
            self.check_example(command, shown)

        (state,) = (state for state in self.answers.states if state.name == "ddl_drop_table" and state.at is None)
        assert state.database
        dump = Dump(self.folder / "recovered")
        self.assertCountEqual(dump.rows(state.name, "t", "sql").rows, state.database.tables["t"].rows)
        files = [dump.schema("-schema.sql", state.name, "t") or b"", *(file.read_bytes() for _, file in dump.data)]
        self.assertIn(b"".join(files), (self.folder / "loaded.sql").read_bytes())

    def test_a_wrong_update_is_found_and_undone(self) -> None:
        (wrong,) = (transaction for transaction in self.answers.transactions if transaction.label == "wrong update")
        for command, shown in examples(WRONG_UPDATE):
            self.check_example(re.sub(r"(?<=--transaction )\d+", str(wrong.committed), command), shown)
        for table in "heap", "orders", "uniques", "words":
            self.assertRegex((self.folder / "loaded.sql").read_text(), f"UPDATE .*`shop`.`{table}`")

    def test_a_period_from_two_lines_of_the_history_omits_no_transaction_in_silence(self) -> None:
        lines = sorted(self.run_command(f"tikv-pitr tables history shop.orders {ARCHIVE}").splitlines())
        first, last = (line.split() for line in lines[1:3])

        def undo(since: str, until: str) -> str:
            return self.run_command(f"tikv-pitr tables undo shop.orders --since '{since}' --until '{until}' --to undo.sql {ARCHIVE}")

        self.assertIn(f"To include it, specify `--since {first[-3]}`", undo(first[0], last[0]))
        self.assertIn(f"To include it, specify `--until {last[-1]}`", undo(" ".join(first[1:3]), " ".join(last[1:3])))
        whole = undo(first[-3], last[-1])
        self.assertNotIn("is not undone", whole)
        self.assertRegex(whole, r"with [1-9] inserts?, [1-9] updates")

    def test_the_export_of_the_readme_has_the_rows_of_the_table(self) -> None:
        (command,) = (command for command, _ in examples(ROOT / "README.md") if command.startswith("tikv-pitr tables "))
        self.run_command(command)
        self.assertCountEqual(Dump(self.folder / "orders").rows("shop", "orders", "sql").rows, self.answers.transactions[-1].after.tables["orders"].rows)


class StockBr(Sidecar):
    kind = "stock-br"

    def source(self) -> str:
        (flags,) = re.findall(r"^-s .* --snapshot .*", DROPPED_TABLE.read_text(), re.M)
        return str(flags)

    def run_command(self, command: str) -> str:
        """Omits the warning and the note that the guide announces."""
        return re.sub(r"(?m)^(?:WARNING: completeness is unknown|note: the list of tables comes from the backup) .*\n", "", super().run_command(command))


if __name__ == "__main__":
    unittest.main()
