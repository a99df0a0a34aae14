"""scripts/file-times saves cargo the work for unchanged sources, and never lets it reuse a build of other sources."""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from harness.workplace import ROOT

MANIFEST = '[package]\nname = "pitr-example"\nversion = "0.0.0"\nedition = "2024"\n'
BUILD_SCRIPT = """fn main() {
    println!("cargo:rerun-if-changed=data");
    println!("cargo:rustc-env=FILES={}", std::fs::read_dir("data").unwrap().count());
}
"""


class FileTimes(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.checkout, self.target = pathlib.Path(folder.name) / "checkout", pathlib.Path(folder.name) / "target"

    def run_command(self, *command: str | pathlib.Path) -> str:
        environment = os.environ | {"CARGO_TARGET_DIR": str(self.target)}
        return subprocess.run(command, cwd=self.checkout, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout

    def clone(self, word: str, data: str = "ab") -> None:
        """Replaces the checkout. Its program prints the word, and the number of files in a folder."""
        shutil.rmtree(self.checkout, ignore_errors=True)
        files = {"Cargo.toml": MANIFEST, "build.rs": BUILD_SCRIPT, "src/main.rs": f'fn main() {{ print!("{word} {{}}", env!("FILES")); }}'}
        for name, text in (files | {f"data/{letter}": "" for letter in data}).items():
            (self.checkout / name).parent.mkdir(parents=True, exist_ok=True)
            (self.checkout / name).write_text(text)
        (self.checkout / "scripts").mkdir()
        shutil.copy(ROOT / "scripts" / "file-times", self.checkout / "scripts")
        self.run_command("git", "init", "--quiet")
        self.run_command("git", "add", ".")

    def build(self) -> tuple[str, bool]:
        """What the program prints, and whether cargo has compiled anything."""
        messages = map(json.loads, self.run_command("cargo", "build", "--quiet", "--offline", "--message-format", "json").splitlines())
        has_compiled = any(message.get("fresh") is False for message in messages)
        return self.run_command(self.target / "debug" / "pitr-example"), has_compiled

    def ci_run(self, word: str, data: str = "ab") -> tuple[str, bool]:
        self.clone(word, data)
        self.run_command("scripts/file-times", "restore")
        result = self.build()
        self.run_command("scripts/file-times", "save")
        return result

    def test_only_a_changed_file_or_folder_is_compiled_again(self) -> None:
        self.assertEqual(self.ci_run("one"), ("one 2", True))
        self.assertEqual(self.ci_run("one"), ("one 2", False))
        self.assertEqual(self.ci_run("two"), ("two 2", True))
        self.assertEqual(self.ci_run("one"), ("one 2", True))
        self.assertEqual(self.ci_run("one", data="a"), ("one 1", True))

    def test_a_build_of_other_sources_between_two_runs_is_not_reused(self) -> None:
        self.ci_run("one")
        self.clone("two", data="a")
        self.assertEqual(self.build(), ("two 1", True))
        self.assertEqual(self.ci_run("one"), ("one 2", True))

    def test_a_damaged_record_only_costs_a_build(self) -> None:
        self.ci_run("one")
        (self.target / "file-times.json").write_text("")
        self.assertEqual(self.ci_run("one"), ("one 2", True))
        self.assertEqual(self.ci_run("one"), ("one 2", False))
