"""The README's two commands on a machine that has what the README asks for and nothing else, up to the first crate that
is compiled: a Debian in a folder of its own, with this machine's Rust, Python, network settings and compiled RocksDB."""

import os
import pathlib
import subprocess
import sys
import unittest

from harness.workplace import ROOT
from interop.launchers.debian import CACHE, FreshDebian, run

# Stands for rustc where a crate is compiled; cargo's questions are answered by the real one.
STOP = """#!/bin/sh
case " $* " in
*" --crate-name ___ "*) exec "$@" ;;
*" --crate-name "*) echo 'the first crate is compiled' >&2; exit 1 ;;
*) exec "$@" ;;
esac
"""


class FreshMachine(FreshDebian):
    def setUp(self):
        super().setUp()
        # How this machine reaches the registries, and whom it trusts there.
        for path in ("/etc/apt", "/etc/ssl", "/usr/share/ca-certificates", "/usr/local/share/ca-certificates", "/etc/hosts",
                     "/etc/resolv.conf", "/etc/pip.conf", "/root/.config/pip"):
            if os.path.exists(path):
                self.copy(path)
        checkout = self.root / "home" / "tikv-pitr"
        run("git", "clone", "-q", "--no-hardlinks", ROOT, checkout)
        (self.root / "stop").write_text(STOP)
        (self.root / "stop").chmod(0o755)

    def copy(self, path):
        target = self.root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        run("cp", "-rLT", "--remove-destination", path, target)

    def make(self, target):
        """Runs `make` in the system, with folders of this machine that hold Python, Rust and its crates; what it printed."""
        rust = [pathlib.Path(os.environ.get(name) or pathlib.Path.home() / folder)
                for name, folder in (("CARGO_HOME", ".cargo"), ("RUSTUP_HOME", ".rustup"))]
        python = pathlib.Path(sys.base_prefix).resolve()
        rocksdb = next(CACHE.glob("rocksdb-development-*"))
        shared = [*rust, python, rocksdb]
        mounts = "".join(f'mkdir -p "$0{path}"; mount --bind "{path}" "$0{path}"; ' for path in shared)
        system = 'mount -t proc proc "$0/proc"; mount --bind /dev "$0/dev"; '
        path = f"{rust[0]}/bin:{python}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        inside = f"cd /home/tikv-pitr && exec make {target}"
        environment = os.environ | {"HOME": str(pathlib.Path.home()), "PATH": path, "RUSTC_WRAPPER": "/stop", "LC_ALL": "C"}
        # The system may have another C++ compiler, for which the setup would compile RocksDB again.
        environment["ROCKSDB_LIB_DIR"] = str(rocksdb)
        for name in ("CARGO_TARGET_DIR", "PITR_VENV", "LIBCLANG_PATH", "MAKEFLAGS", "MAKELEVEL", "CI", "TMPDIR"):
            environment.pop(name, None)
        # The mounts end with the process.
        command = f'set -e; {mounts}{system}exec chroot "$0" sh -c "{inside}"'
        done = subprocess.run(["unshare", "--mount", "sh", "-c", command, str(self.root)], env=environment, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return done.stdout

    def test_both_commands_of_the_readme_reach_the_compiler(self):
        said = self.make("demo")
        self.assertIn("the first crate is compiled", said)
        self.assertIn("setup: making the Python venv", said)
        self.assertIn("libclang", said)
        said = self.make("test")
        self.assertIn("the first crate is compiled", said)
        self.assertNotRegex(said, "setup: (making|installing|compiling)", "nothing is installed twice")


if __name__ == "__main__":
    unittest.main()
