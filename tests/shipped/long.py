"""The long checks: existing tests, run with the program of the release or with one that cargo installs."""

import os
import shlex
import subprocess
import sys
import unittest

from harness.workplace import ROOT, TARGET
from shipped.files import TAR, InFolder, released, unpack_tar


def run_tests(case: unittest.TestCase, module: str, **variables: str) -> None:
    command = sys.executable, "-m", "unittest", "--buffer", "--verbose", module
    done = subprocess.run(command, env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    # "OK (skipped=1)" is not enough.
    case.assertEqual((done.returncode, done.stdout.splitlines()[-1]), (0, "OK"), done.stdout)


class FromSource(unittest.TestCase):
    def test_cargo_install_from_git(self) -> None:
        run_tests(self, "interop.cargo.against_install", PITR_INSTALL="1")


class OnTikv(InFolder):
    def setUp(self) -> None:
        if not os.environ.get("TIKV_SERVER"):
            self.skipTest("TIKV_SERVER does not name a tikv-server")
        super().setUp()
        self.program, self.playground = unpack_tar(released(TAR), self.folder / "local"), TARGET / "tikv-pitr-playground"

    def test_upgrade_under_load(self) -> None:
        (self.folder / "debug").mkdir()
        for program in self.program, self.playground:
            (self.folder / "debug" / program.name).symlink_to(program)
        run_tests(self, "interop.released.against_rolling_upgrade", CARGO_TARGET_DIR=str(self.folder))

    def test_chaos_in_each_mode(self) -> None:
        flags = f"--program={self.program}", f"--playground={self.playground}", "--minutes=30", *shlex.split(os.environ.get("PITR_CHAOS_FLAGS", ""))
        self.assertEqual(subprocess.run([sys.executable, "-m", "chaos", *flags], cwd=ROOT).returncode, 0)
