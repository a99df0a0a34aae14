"""A fresh Debian in a folder of its own, for tests that need one, and what runs in it. It takes root, and the right to mount.

scripts/interop makes the system once, as an archive in the cache."""

import os
import pathlib
import subprocess
import tempfile
import time
import unittest

from interop.launchers.programs import program

CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "tikv-pitr"


def run(*command: object, **options: object) -> subprocess.CompletedProcess:
    return subprocess.run([str(part) for part in command], check=True, **options)


class FreshDebian(unittest.TestCase):
    """Tests in such a system, at `root`."""

    def setUp(self) -> None:
        system = program("debian")
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-fresh-")
        self.addCleanup(folder.cleanup)
        self.root = pathlib.Path(folder.name, "system")
        self.root.mkdir()
        run("tar", "-xf", system, "-C", self.root)


class Machine:
    """The system, up: with systemd and a network of its own, which leads nowhere."""

    def __init__(self, root: pathlib.Path, *mounts: pathlib.Path) -> None:
        self.console = tempfile.TemporaryFile()
        command = contained(root, "--boot", *(f"--bind-ro={path}" for path in mounts))
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=self.console, stderr=subprocess.STDOUT)
        try:
            self.wait("systemctl is-system-running | grep -E 'running|degraded'")
        except AssertionError as error:
            if self.first():
                raise
            raise unittest.SkipTest(f"no system can be booted here: {self.log()}") from error

    def first(self) -> str:
        """The number of its first process; nothing if it is not up."""
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        return children.read_text().strip() if self.process.poll() is None else ""

    def call(self, command: str) -> subprocess.CompletedProcess:
        """Runs a command line there, as root."""
        inside = ["nsenter", "--target", self.first(), "--mount", "--uts", "--ipc", "--net", "--pid", "--root",
                  "env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root",
                  "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C.UTF-8", "bash", "-c", f"cd; {command}"]
        return subprocess.run(inside, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def run(self, command: str) -> str:
        """What a command line prints that has to end well."""
        done = self.call(command)
        if done.returncode != 0:
            raise AssertionError(f"`{command.strip()}` ended with {done.returncode}:\n{done.stdout}\n{self.log()}")
        return done.stdout

    def log(self) -> str:
        """The end of what it said itself."""
        self.console.seek(0)
        return self.console.read().decode(errors="replace")[-1000:]

    def wait(self, command: str, seconds: int = 60) -> None:
        """Until a command ends well."""
        end = time.monotonic() + seconds
        while self.call(command).returncode != 0:
            if time.monotonic() > end:
                self.run(command)
            time.sleep(0.2)

    def stop(self) -> None:
        """At once, as by a power failure."""
        if first := self.first():
            run("kill", "-KILL", first)
        self.process.wait()
        self.console.close()


def contained(root: pathlib.Path, *options: str) -> list[str]:
    """The command that runs something in a system, apart from this one."""
    # Also where this machine itself has no systemd.
    alone = ["--register=no", "--keep-unit", "--link-journal=no", "--private-network"]
    return ["systemd-nspawn", "--quiet", "--directory", str(root), "--machine=tikv-pitr-test", *alone, *options]
