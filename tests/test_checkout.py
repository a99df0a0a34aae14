"""scripts/checkout saves cargo the work for unchanged sources, and never lets it reuse a build of other sources."""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from harness.workplace import ROOT

BUILD_SCRIPT = """fn main() {
    println!("cargo:rerun-if-changed=data");
    println!("cargo:rustc-env=FILES={}", std::fs::read_dir("data").unwrap().count());
}
"""


class Checkouts(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name).resolve()
        self.target = self.folder / "target"

    def run_in(self, checkout: pathlib.Path, *command: str | pathlib.Path) -> str:
        environment = os.environ | {"CARGO_TARGET_DIR": str(self.target)}
        return subprocess.run(command, cwd=checkout, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout

    def clone(self, name: str, expression: str, data: str = "ab") -> pathlib.Path:
        """Creates or replaces a checkout. Its program prints the expression, and the number of files in a folder."""
        checkout = self.folder / name
        shutil.rmtree(checkout, ignore_errors=True)
        files = {
            "Cargo.toml": '[workspace]\nmembers = ["example"]\nresolver = "3"\n',
            ".cargo/config.toml": 'build.rustc-wrapper = "scripts/rustc-wrapper"\n',
            "name": name,
            "example/Cargo.toml": '[package]\nname = "pitr-example"\nversion = "0.0.0"\nedition = "2024"\n',
            "example/build.rs": BUILD_SCRIPT,
            "example/src/main.rs": f'fn main() {{ print!("{{}} {{}}", {expression}, env!("FILES")); }}',
        }
        for path, text in (files | {f"example/data/{letter}": "" for letter in data}).items():
            (checkout / path).parent.mkdir(parents=True, exist_ok=True)
            (checkout / path).write_text(text)
        (checkout / "scripts").mkdir()
        for script in "checkout", "rustc-wrapper":
            shutil.copy(ROOT / "scripts" / script, checkout / "scripts")
        shutil.copy(ROOT / "rust-toolchain.toml", checkout)
        self.run_in(checkout, "git", "init", "--quiet")
        return checkout

    def cargo(self, checkout: pathlib.Path) -> tuple[str, bool]:
        """What the program prints, and whether cargo has compiled anything."""
        messages = map(json.loads, self.run_in(checkout, "cargo", "build", "--quiet", "--offline", "--message-format", "json").splitlines())
        has_compiled = any(message.get("fresh") is False for message in messages)
        return self.run_in(checkout, self.target / "debug" / "pitr-example"), has_compiled

    def make(self, checkout: pathlib.Path) -> tuple[str, bool]:
        """A build, and the setup of the next step."""
        self.run_in(checkout, "scripts/checkout", "--reuse")
        result = self.cargo(checkout)
        self.run_in(checkout, "scripts/checkout")
        return result

    def test_only_a_changed_file_or_folder_is_compiled_again(self) -> None:
        self.assertEqual(self.make(self.clone("first", "1")), ("1 2", True))
        self.assertEqual(self.make(self.clone("first", "1")), ("1 2", False))
        self.assertEqual(self.make(self.clone("second", "1")), ("1 2", False))
        self.assertEqual(self.make(self.clone("second", "7")), ("7 2", True))
        self.assertEqual(self.make(self.clone("first", "7", data="a")), ("7 1", True))

    def test_an_older_checkout_does_not_get_the_build_of_a_newer_one(self) -> None:
        for has_git in True, False:
            older, newer = self.clone("older", "1"), self.clone("newer", "7", data="a")
            if not has_git:
                shutil.rmtree(older / ".git")
            self.assertEqual(self.make(newer), ("7 1", True))
            self.assertEqual(self.make(older), ("1 2", True))
            self.assertEqual(self.make(older), ("1 2", False))

    def test_a_build_of_unrecorded_sources_is_not_reused(self) -> None:
        self.make(self.clone("first", "1"))
        self.assertEqual(self.cargo(self.clone("first", "7", data="a")), ("7 1", True))
        self.assertEqual(self.make(self.clone("second", "1")), ("1 2", True))

    def test_plain_cargo_in_another_checkout_is_noticed(self) -> None:
        first = self.clone("first", "1")
        self.make(first)
        self.assertEqual(self.cargo(self.clone("second", "7")), ("7 2", True))
        self.assertEqual(self.make(first), ("1 2", True))

    def test_by_default_builds_are_discarded_and_times_remain(self) -> None:
        self.make(self.clone("first", "1"))
        of_fuzzer = self.target / "fuzz/x86_64-unknown-linux-gnu/release/build/pitr-example/1/fingerprint"
        of_fuzzer.mkdir(parents=True)
        second = self.clone("second", "1")
        source = second / "example/src/main.rs"
        modified_ns = source.stat().st_mtime_ns
        self.run_in(second, "scripts/checkout")
        self.assertEqual(source.stat().st_mtime_ns, modified_ns)
        self.assertEqual(self.cargo(second), ("1 2", True))
        self.assertFalse(of_fuzzer.exists())

    def test_a_build_that_contains_its_path_is_not_reused_elsewhere(self) -> None:
        for name in "first", "second":
            checkout = self.clone(name, 'env!("CARGO_MANIFEST_DIR")')
            self.assertEqual(self.make(checkout), (f"{checkout}/example 2", True))

    def test_a_file_outside_of_the_crate_is_that_of_this_checkout(self) -> None:
        for name in "first", "second":
            self.assertEqual(self.make(self.clone(name, 'include_str!("../../name")')), (f"{name} 2", True))

    def test_a_damaged_record_costs_only_a_build_of_our_crates(self) -> None:
        older = self.clone("older", "1")
        self.make(self.clone("newer", "7"))
        dependency = self.target / "debug/build/bytes/1/fingerprint"
        dependency.mkdir(parents=True)
        (self.target / "checkout").write_text("")
        self.assertEqual(self.make(older), ("1 2", True))
        self.assertTrue(dependency.exists())
