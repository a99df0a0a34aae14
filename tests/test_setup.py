"""What scripts/setup takes for the library that the build will load, and what RocksDB is compiled with."""

import importlib.machinery
import importlib.util
import os
import pathlib
import shutil
import subprocess
import tempfile
import types
import unittest

SCRIPTS = pathlib.Path(__file__).resolve().parent.parent / "scripts"
LIBCLANG = SCRIPTS / "libclang"
LIBRARY = b"\x7fELF\x02\x01\x01\x00"


def find(root: str, **environment: str) -> str | None:
    """The library that is found below `root`, relative to it."""
    places = ("LIBCLANG_PATH", "LD_LIBRARY_PATH", "LIBRARY_PATH")
    clean = {name: value for name, value in os.environ.items() if name not in places}
    done = subprocess.run([LIBCLANG, root], env=clean | environment, capture_output=True, text=True)
    return os.path.relpath(done.stdout.strip(), root) if done.returncode == 0 else None


class Libclang(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.root = folder.name

    def put(self, name: str, content: bytes = LIBRARY) -> str:
        path = pathlib.Path(self.root, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        return name

    def test_the_cpp_library_alone_is_no_libclang(self):
        self.put("usr/lib/x86_64-linux-gnu/libclang-cpp.so.14")
        self.put("usr/lib/llvm-14/lib/libclang-cpp.so")
        self.assertIsNone(find(self.root))

    def test_every_name_that_distributions_give_it_is_found(self):
        for name in ("libclang.so", "libclang-14.so", "libclang.so.1", "libclang-14.so.13"):
            with self.subTest(name):
                path = self.put(f"usr/lib/llvm-14/lib/{name}")
                self.assertEqual(find(self.root), path)
                os.remove(pathlib.Path(self.root, path))

    def test_a_link_to_nothing_and_a_text_are_no_library(self):
        self.put("usr/lib/libclang.so", b"GROUP ( libclang-14.so )")
        os.symlink("/nowhere/libclang.so", pathlib.Path(self.root, "usr/lib/libclang-14.so"))
        self.assertIsNone(find(self.root))

    def test_libclang_path_replaces_all_other_places(self):
        self.put("usr/lib/libclang.so")
        there = self.put("elsewhere/libclang.so.1")
        folder = pathlib.Path(self.root, "elsewhere")
        self.assertEqual(find(self.root, LIBCLANG_PATH=str(folder)), there)
        self.assertEqual(find(self.root, LIBCLANG_PATH=str(folder / "libclang.so.1")), there)
        self.assertIsNone(find(self.root, LIBCLANG_PATH=str(folder / "no")))


def load(script: str) -> types.ModuleType:
    """A script without the ending of a module."""
    loader = importlib.machinery.SourceFileLoader(script, str(SCRIPTS / script))
    module = importlib.util.module_from_spec(importlib.util.spec_from_loader(script, loader))
    loader.exec_module(module)
    return module


class Missing(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.programs = pathlib.Path(folder.name)
        for name in ("bash", "dirname", "sort", "cut"):
            (self.programs / name).symlink_to(shutil.which(name))

    def setup(self) -> str:
        """What set-up says on a machine with these programs, on which it must end."""
        done = subprocess.run([SCRIPTS / "setup"], env={"PATH": str(self.programs)}, capture_output=True, text=True)
        self.assertEqual(done.returncode, 1, done.stderr)
        return done.stdout

    def put(self, name: str, says: str = "") -> None:
        program = self.programs / name
        program.write_text(f"#!/usr/bin/env bash\necho '{says}'\n")
        program.chmod(0o755)

    def test_all_that_is_missing_is_named_at_once(self):
        self.put("cc")
        self.assertRegex(self.setup(), r"not found: cargo .*, c\+\+ .*, python3 .*; install that first")

    def test_a_rust_that_passes_over_the_settings_is_refused(self):
        for name in ("cargo", "cc", "c++", "python3"):
            self.put(name)
        self.put("rustc", "rustc 1.93.0 (254b59607 2026-01-19)")
        self.assertIn("1.94 or newer is needed", self.setup())


class RocksDb(unittest.TestCase):
    def test_headers_of_compression_libraries_are_never_those_of_the_machine(self):
        rocksdb = load("rocksdb")
        crates = rocksdb.sources_of("librocksdb-sys", "zstd-sys", "lz4-sys")
        source = crates[0] / "rocksdb" / "util" / "compression.cc"
        command = ["c++", *rocksdb.FLAGS, *rocksdb.includes(*crates), "-M", source]
        read = subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()
        for name, crate in (("zstd.h", crates[1]), ("lz4.h", crates[2])):
            found = [path for path in read if path.endswith(f"/{name}")]
            self.assertTrue(found and all(path.startswith(f"{crate}/") for path in found), found)


if __name__ == "__main__":
    unittest.main()
