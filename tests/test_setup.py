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
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.programs = pathlib.Path(folder.name)
        for name in ("bash", "dirname", "sort", "cut", "head", "tr"):
            (self.programs / name).symlink_to(shutil.which(name))
        self.put("uname", "Linux")

    def setup(self, stdin: int = subprocess.DEVNULL) -> str:
        """What set-up says on a machine with these programs, on which it must end."""
        environment = {"PATH": str(self.programs), "HOME": str(self.programs)}
        done = subprocess.run([SCRIPTS / "setup"], env=environment, stdin=stdin, capture_output=True, text=True)
        self.assertEqual(done.returncode, 1, done.stderr)
        return done.stdout

    def put(self, name: str, says: str = "", status: int = 0) -> None:
        program = self.programs / name
        program.write_text(f"#!/usr/bin/env bash\necho '{says}'\necho $* >$0.arguments\nexit {status}\n")
        program.chmod(0o755)

    def test_all_that_is_missing_is_named_at_once(self):
        self.put("cc")
        self.assertRegex(self.setup(), r"not found: cargo .*, c\+\+ .*, python3 .*; install that first")

    def test_an_old_python_is_refused(self) -> None:
        for name in ("cargo", "cc", "c++"):
            self.put(name)
        self.put("rustc", "rustc 1.100.1")
        self.put("python3", "Python 3.9.2")
        self.assertIn("python3 is Python 3.9.2, but 3.15 or newer is needed", self.setup())

    def test_an_old_rust_is_refused(self):
        for name in ("cargo", "cc", "c++", "python3"):
            self.put(name)
        self.put("rustc", "rustc 1.95.0 (59807616e 2026-04-14)")
        self.assertIn("1.100 or newer is needed", self.setup())

    def test_a_toolchain_that_is_not_installed_is_not_reported_as_too_old(self) -> None:
        for name in ("cargo", "cc", "c++", "python3"):
            self.put(name)
        self.put("rustc", status=1)
        self.assertIn("rustup toolchain install", self.setup())

    def test_another_system_is_refused_with_one_line(self) -> None:
        self.put("uname", "Darwin")
        one_line = r"\A.*only on Linux, and this is Darwin.*\n\Z"
        self.assertRegex(self.setup(), one_line)
        for target in ("demo", "release", "interop-build"):
            done = subprocess.run([shutil.which("make"), target], cwd=SCRIPTS.parent, env={"PATH": str(self.programs)}, capture_output=True, text=True)
            self.assertEqual(done.returncode, 2)
            self.assertRegex(done.stdout + done.stderr, one_line)

    def test_sudo_runs_only_after_a_yes_on_a_terminal(self) -> None:
        for name in ("cargo", "cc", "c++", "apt-get"):
            self.put(name)
        self.put("rustc", "rustc 1.100.1")
        self.put("id", "1000")
        self.put("python3", "Python 3.15.1", status=1)
        self.put("sudo", status=1)

        def calls_sudo(writer: int, reader: int, answer: bytes) -> bool:
            self.addCleanup(os.close, writer)
            self.addCleanup(os.close, reader)
            os.write(writer, answer)
            self.assertIn("apt-get install python3-venv", self.setup(reader))
            return (self.programs / "sudo.arguments").exists()

        self.assertFalse(calls_sudo(*reversed(os.pipe()), b"y\n"))
        for answer in (b"\n", b"n\n", b"why\n", b"\x04"):
            self.assertFalse(calls_sudo(*os.openpty(), answer), answer)
        self.assertTrue(calls_sudo(*os.openpty(), b"Yes\n"))


class RocksDb(unittest.TestCase):
    def test_a_release_build_gets_the_optimized_library(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        root = pathlib.Path(folder.name)
        files = {
            "Cargo.toml": '[package]\nname = "librocksdb-sys"\nedition = "2021"\n[workspace]',
            "build.rs": 'fn main() { println!("cargo:rustc-link-search=native={}\\ncargo:rustc-link-lib=static=rocksdb", env!("ROCKSDB_LIB_DIR")) }',
            "src/lib.rs": 'extern "C" { pub fn level() -> i32; }',
            "src/bin/level.rs": 'fn main() { print!("{}", unsafe { librocksdb_sys::level() }) }',
            "rocksdb-development-1/level.c": "int level(void) { return 0; }",
            "rocksdb-release-1/level.c": "int level(void) { return 2; }",
            "rocksdb": f"#!/bin/sh\necho '{root}/rocksdb-release-1'",
        }
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        (root / "rocksdb").chmod(0o755)
        for library in root.glob("rocksdb-*"):
            subprocess.run("cc -c level.c && ar crs librocksdb.a level.o", shell=True, cwd=library, check=True)
        environment = os.environ | {
            "CARGO_TARGET_DIR": str(root / "target"),
            "ROCKSDB_LIB_DIR": str(root / "rocksdb-development-1"),
            "RUSTC_WRAPPER": shutil.copy(SCRIPTS / "rustc-wrapper", root),
        }
        for profile, level in ("dev", b"0"), ("release", b"2"):
            self.assertEqual(subprocess.check_output(["cargo", "run", "--quiet", "--offline", "--profile", profile], cwd=root, env=environment), level)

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
