"""The daemon as `cargo install --git` builds it, outside of a checkout: it runs the main job, knows its commit, and its
allocator has the settings that keep its memory small."""

import json
import os
import pathlib
import subprocess
import tempfile
import unittest

from harness.workplace import ROOT
from test_demo import demo

BUILT = pathlib.Path(os.environ["CARGO_TARGET_DIR"])


class Install(unittest.TestCase):
    limit_seconds = 3600

    def setUp(self):
        if not os.environ.get("PITR_INSTALL"):
            self.skipTest("PITR_INSTALL is not set; the test compiles every crate again, and `make soak` runs it")
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-install-")
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def install(self, head):
        # In a shared folder cargo takes what another checkout or commit left for its own, because it expects no changes below its
        # home. Another number of code units per commit, which changes nothing else, keeps them apart.
        units = 1000 + int(head[:7], 16)
        patterns = "*", "core/*", "observer/*", "ops/*", "sidecar/*"
        crates = sorted(path.parent.name for pattern in patterns for path in ROOT.glob(f"{pattern}/Cargo.toml"))
        quick = f"codegen-units = {units}", "opt-level = 0", "debug = false"
        settings = [f'profile.dev.package."pitr-{crate}".{setting}' for crate in crates for setting in quick]
        # Only what is compiled on the way is shared. The program would replace the one that other tests are running.
        settings.append(f"build.build-dir = {json.dumps(str(BUILT))}")
        done = subprocess.run(
            [
                # What set-up found is shared as well: RocksDB is not compiled once more.
                "cargo", "install", "--config", ROOT / ".cargo" / "setup.toml",
                *(part for setting in settings for part in ("--config", setting)),
                "--git", ROOT.as_uri(), "--locked", "--debug", "--message-format", "json-render-diagnostics",
                "--target-dir", self.folder / "target", "--root", self.folder, "--no-track", "pitr-sidecar",
            ],
            cwd=self.folder, check=True, stdout=subprocess.PIPE, text=True,
        )
        # No other commit can use them.
        for artifact in map(json.loads, done.stdout.splitlines()):
            if "git+file:" in artifact.get("package_id", ""):
                for name in artifact.get("filenames", []):
                    pathlib.Path(name).unlink(missing_ok=True)
        return self.folder / "bin" / "tikv-pitr"

    def test_what_cargo_installs_from_git_runs_the_main_job(self):
        head = subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, check=True, capture_output=True, text=True).stdout
        shared = (BUILT / "debug" / "tikv-pitr").stat().st_ino
        program = self.install(head)
        self.assertEqual((BUILT / "debug" / "tikv-pitr").stat().st_ino, shared)
        asked = subprocess.run([program, "version"], check=True, capture_output=True, text=True,
                               env=os.environ | {"_RJEM_MALLOC_CONF": "stats_print:true"})
        self.assertIn(f"commit: {head[:12]}\n", asked.stdout)
        self.assertIn("opt.narenas: 2", asked.stderr)
        programs = self.folder / "debug"
        programs.mkdir()
        (programs / "tikv-pitr").symlink_to(program)
        (programs / "tikv-pitr-playground").symlink_to(BUILT / "debug" / "tikv-pitr-playground")
        done = demo("--dir", str(self.folder / "demo"), "--files", "3", "--rounds", "1", CARGO_TARGET_DIR=str(self.folder))
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(done.stdout.splitlines()[-1], "equal: yes")


if __name__ == "__main__":
    unittest.main()
