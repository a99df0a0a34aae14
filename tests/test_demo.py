"""The demo, small: it must end with the three lines that the README promises, and exit 0."""

import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parent.parent
DEMO = ROOT / "examples" / "demo" / "demo.py"


def demo(*args, script=DEMO, **env):
    return subprocess.run(
        [sys.executable, script, *args],
        capture_output=True, text=True, timeout=300, env={**os.environ, **env},
    )


class Demo(unittest.TestCase):
    def test_a_small_demo_restores_an_equal_store_and_says_so(self):
        with tempfile.TemporaryDirectory() as folder:
            done = demo("--dir", folder, "--files", "5", "--rounds", "1")
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            archive, restored, equal = done.stdout.splitlines()[-3:]
            self.assertEqual(archive, f"archive: {pathlib.Path(folder).resolve() / 'archive'}")
            self.assertRegex(restored, r"^restored to: \d{18}$")
            self.assertEqual(equal, "equal: yes")

    def test_a_small_failover_ends_with_an_equal_volume(self):
        with tempfile.TemporaryDirectory() as folder:
            done = demo("--dir", folder, "--files", "5", script=DEMO.with_name("failover.py"))
        self.assertEqual((done.returncode, done.stdout.splitlines()[-1]), (0, "equal: yes"), done.stdout + done.stderr)

    def test_a_demo_whose_client_is_missing_fails(self):
        with tempfile.TemporaryDirectory() as folder:
            done = demo("--dir", folder, PITR_VENV="/nonexistent")
            self.assertNotEqual(done.returncode, 0)
            self.assertNotIn("equal: yes", done.stdout)


if __name__ == "__main__":
    unittest.main()
