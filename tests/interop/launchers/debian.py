"""A fresh Debian in a folder of its own, for tests that need one, and what runs in it. It takes root, and the right to mount.

The system is made once and kept in the cache as an archive."""

import hashlib
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
import unittest

CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "tikv-pitr"
SUITE = "bookworm"
# What the README asks for, what lets apt speak to its servers, and what a server has beside the bare system.
PACKAGES = "ca-certificates,g++,git,make,python3,dbus,sudo,systemd-sysv"


def run(*command: object, **options: object) -> subprocess.CompletedProcess:
    return subprocess.run([str(part) for part in command], check=True, **options)


def mirror() -> str:
    """Where this machine gets its packages."""
    asked = run("apt-get", "indextargets", "--format", "$(SITE) $(RELEASE)", stdout=subprocess.PIPE, text=True).stdout
    return next((line.split()[0] for line in asked.splitlines() if line.endswith(f" {SUITE}")), "")


def why_not() -> str:
    """What this machine lacks; nothing if it can run such a system."""
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        return "needs root on a Debian"
    if not mirror():
        return f"apt knows no {SUITE} here"
    mounts = subprocess.run(["unshare", "--mount", "true"], stderr=subprocess.DEVNULL).returncode == 0
    return "" if mounts else "needs the right to mount"


def need(program: str, package: str) -> None:
    """Installs what a test runs, if it is missing."""
    if not shutil.which(program):
        print(f"installing {package}, for a fresh Debian", flush=True)
        run("apt-get", "update", "-qq")
        run("apt-get", "install", "-y", "-qq", "--no-install-recommends", package, stdout=subprocess.DEVNULL)


def system() -> pathlib.Path:
    """An archive of the bare system, made once."""
    archive = CACHE / f"{SUITE}-{hashlib.sha256(PACKAGES.encode()).hexdigest()[:8]}.tar"
    if not archive.exists():
        need("debootstrap", "debootstrap")
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as folder:
            made = pathlib.Path(folder, "system")
            run("debootstrap", "--variant=minbase", f"--include={PACKAGES}", SUITE, made, mirror(), stdout=subprocess.DEVNULL)
            run("tar", "-cf", f"{folder}/made", "-C", made, ".")
            pathlib.Path(folder, "made").rename(archive)
    return archive


class FreshDebian(unittest.TestCase):
    """Tests in such a system, at `root`. Where a machine cannot run it they are left out; with CI set that is a failure."""

    def setUp(self) -> None:
        if lacks := why_not():
            self.assertNotIn("CI", os.environ, lacks)
            self.skipTest(lacks)
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-fresh-")
        self.addCleanup(folder.cleanup)
        self.root = pathlib.Path(folder.name, "system")
        self.root.mkdir()
        run("tar", "-xf", system(), "-C", self.root)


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
    need("systemd-nspawn", "systemd-container")
    # Also where this machine itself has no systemd.
    alone = ["--register=no", "--keep-unit", "--link-journal=no", "--private-network"]
    return ["systemd-nspawn", "--quiet", "--directory", str(root), "--machine=tikv-pitr-test", *alone, *options]
