"""The cases in which the scripts of a release must refuse. `make release-check` tests what they write."""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

from harness.workplace import ROOT


class ReleaseScripts(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-release-")
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)
        self.dist = self.folder / "dist"
        self.dist.mkdir()
        (self.dist / "SHA256SUMS").touch()

    def path_with(self, *programs: str) -> str:
        """A PATH that has only these programs and a shell, so that no script can install anything."""
        folder = self.folder / "bin"
        folder.mkdir()
        for name in "bash", "dirname", *programs:
            (folder / name).symlink_to(shutil.which(name) or self.fail(f"{name} is not in PATH"))
        return str(folder)

    def run_script(self, *command: str | pathlib.Path, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)

    def check_without_debian(self, tikv_server: str) -> tuple[int, str]:
        variables = {"PITR_DIST": str(self.dist), "TIKV_SERVER": tikv_server, "PITR_RELEASED": "unused", "PYTHONPATH": str(ROOT / "tests")}
        done = self.run_script(sys.executable, "-m", "shipped", "test_rpm_is_installed", PATH=self.path_with("id", "rm"), **variables)
        self.assertIn("debian is absent", done.stdout, done.stderr)
        return done.returncode, done.stdout.splitlines()[-1]

    def test_a_full_check_fails_if_a_part_cannot_run(self) -> None:
        self.assertEqual(self.check_without_debian(tikv_server="unused"), (1, "release-check incomplete: 1 of 1 checks did not run"))

    def test_a_check_without_tikv_reports_that_it_is_incomplete(self) -> None:
        self.assertEqual(self.check_without_debian(tikv_server=""), (0, "release-check incomplete: 1 of 1 checks did not run"))

    def test_a_local_package_does_not_replace_a_release(self) -> None:
        for name in "tikv-pitr_1.2.3_arm64.deb", "tikv-pitr-1.2.3-aarch64.tar.gz", "tikv-pitr-1.2.3-aarch64.cdx.json":
            (self.dist / name).touch()
        before = sorted(self.dist.iterdir())
        done = self.run_script(ROOT / "scripts/package", sys.executable, self.dist, PATH=self.path_with("id", "mkdir", "realpath", "rm"))
        self.assertIn(f"{self.dist} contains a release", done.stderr)
        self.assertEqual((done.returncode, sorted(self.dist.iterdir())), (1, before))

    def test_missing_debhelper_is_reported_before_the_build(self) -> None:
        path = self.path_with("realpath")
        for name in "apt-get", "umoci":
            pathlib.Path(path, name).touch(0o755)
        done = self.run_script(ROOT / "scripts/release/assemble", self.dist, "amd64", PATH=path, PROGRAM=sys.executable)
        self.assertEqual((done.returncode, done.stderr), (1, "release: dh is not found: install the Debian package debhelper\n"))


if __name__ == "__main__":
    unittest.main()
