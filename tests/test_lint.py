"""scripts/lint checks a new file without being asked to, and never passes a check that it could not run."""

import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

from test_setup import SCRIPTS, load

lint = load("lint")


class Lint(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.root = pathlib.Path(folder.name)
        subprocess.run(["git", "init", "-q", self.root], check=True)

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def test_every_source_is_checked_unless_it_is_exempt_or_ignored(self) -> None:
        self.write({"old.py": "", "tracked.py": "", "deleted.py": "", lint.EXEMPT_LIST: "# A comment.\nold.py\n", ".gitignore": "ignored.py"})
        subprocess.run(["git", "add", "."], cwd=self.root, check=True)
        (self.root / "deleted.py").unlink()
        self.write({
            "a folder/new.py": "", "ignored.py": "", "tool": "#!/usr/bin/env python3\n",
            ".hidden/run": "#!/usr/bin/env bash\n", "postinst": "#!/bin/sh -e\n", "library.sh": "",
            "peer/main.go": "", "rules": "#!/usr/bin/make -f\n", "page.md": "Example:\n#!/bin/sh\n",
        })
        sources = lint.Sources(self.root)
        self.assertEqual(sources.checked("python"), ["a folder/new.py", "tool", "tracked.py"])
        self.assertEqual(sources.checked("shell"), [".hidden/run", "library.sh", "postinst"])
        self.assertEqual(sources.checked("go"), ["peer/main.go"])

    def test_an_exemption_without_its_file_is_refused(self) -> None:
        self.write({lint.EXEMPT_LIST: "renamed.py\n"})
        with self.assertRaisesRegex(lint.LintError, "renamed.py"):
            lint.Sources(self.root)

    def test_missing_checkers_are_failures(self) -> None:
        self.write({lint.EXEMPT_LIST: "", "scripts/lint": (SCRIPTS / "lint").read_text()})
        (self.root / "git").symlink_to(str(shutil.which("git")))
        command = [sys.executable, "scripts/lint", "--only", "shellcheck", "cargo-deny"]
        done = subprocess.run(command, cwd=self.root, env={"PATH": str(self.root), "HOME": str(self.root)}, capture_output=True, text=True)
        self.assertEqual(done.returncode, 1)
        self.assertIn("cargo-deny is not in PATH", done.stderr)
        self.assertEqual(done.stderr.splitlines()[-1], "lint: failed: shellcheck, cargo-deny")
