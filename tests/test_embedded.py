"""The host that `make embedded` builds must show what the libraries require of an engine fork."""

import pathlib
import re
import tomllib
import unittest

ROOT = pathlib.Path(__file__).resolve().parent.parent
WORKSPACE = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["dependencies"]
LOCKED = {(package["name"], package["version"]) for package in tomllib.loads((ROOT / "tests/embedded/Cargo.lock").read_text())["package"]}


def lower_bounds(crate: str) -> set[tuple[str, str]]:
    """Of the dependencies that a library has without features."""
    manifest = tomllib.loads((ROOT / WORKSPACE[crate]["path"] / "Cargo.toml").read_text())
    bounds = set()
    for name, own in (manifest["dependencies"] | manifest.get("build-dependencies", {})).items():
        if not own.get("optional"):
            declared = WORKSPACE[name] if own.get("workspace") else own
            requirement = declared if isinstance(declared, str) else declared["version"]
            bounds.add((name, re.findall(r"[\d.]+", requirement)[0]))
    return bounds


class Embedded(unittest.TestCase):
    def test_it_builds_the_lower_bound_of_each_dependency(self) -> None:
        libraries = [name for name, _ in LOCKED if name.startswith("pitr-") and name in WORKSPACE]
        self.assertIn("pitr-observer", libraries)
        for library in libraries:
            self.assertEqual(lower_bounds(library) - LOCKED, set(), library)

    def test_it_has_no_rocksdb_or_allocator(self) -> None:
        self.assertEqual([name for name, _ in LOCKED if re.search("rocksdb|jemalloc", name)], [])


if __name__ == "__main__":
    unittest.main()
