"""A mounted JuiceFS volume in a cluster with a log, and what a client sees in a folder."""

import hashlib
import json
import os
import pathlib
import re
import shutil
import stat
import subprocess
import tempfile
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from harness.manual_clock import PAUSE_SECONDS, ManualClockCluster
from harness.parts import Cluster, Sidecar, View, Volume
from harness.txn_client import TxnClient
from harness.workplace import JUICEFS, TARGET, Workplace, wait_until
from interop.storages.bucket_volumes import Mount

TYPES = {stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}


class Entry(NamedTuple):
    type: str
    size: int
    mode: int
    uid: int
    # The digest of a file, or the target of a link; None if it cannot be read.
    contents: bytes | None
    inode: int
    modified: int


Tree = dict[bytes, Entry]


def read_tree(root: os.PathLike[str], known: Tree | None = None) -> Tree:
    """Everything below a folder. Files of `known` that were not modified are not read again."""
    top, tree = os.fsencode(root), {}
    unchanged = {(entry.inode, entry.size, entry.modified): entry.contents for entry in (known or {}).values()}
    folders = [b""]
    while folders:
        folder = folders.pop()
        for found in os.scandir(top + folder):
            if not folder and found.name in (b".accesslog", b".config", b".control", b".stats", b".trash"):
                continue
            path, status = folder + b"/" + found.name, found.stat(follow_symlinks=False)
            kind = TYPES.get(stat.S_IFMT(status.st_mode), "special")
            size = 0 if kind == "folder" else status.st_size
            contents = unchanged.get((status.st_ino, size, status.st_mtime_ns)) or contents_of(found.path, kind)
            tree[path] = Entry(kind, size, stat.S_IMODE(status.st_mode), status.st_uid, contents, status.st_ino, status.st_mtime_ns)
            if kind == "folder":
                folders.append(path)
    return tree


def contents_of(path: bytes, kind: str) -> bytes | None:
    if kind != "file":
        return os.readlink(path) if kind == "link" else b""
    try:
        with open(path, "rb") as file:
            return hashlib.sha256(file.read()).digest()
    except OSError:
        return None


def comparable(tree: Tree) -> dict[bytes, Any]:
    """A tree in which the first name of each inode stands for its number, which differs in a copy."""
    first: dict[int, bytes] = {}
    return {path: (*tree[path][:5], tree[path].modified, first.setdefault(tree[path].inode, path)) for path in sorted(tree)}


def path_of(text: str) -> bytes:
    """Reads a printed path."""
    return re.sub(rb"\\x([0-9A-F]{2})", lambda escape: bytes.fromhex(escape[1].decode()), text.encode())


def wait_sorted(archive: pathlib.Path, at: int) -> None:
    """Waits until `serve` has sorted the log up to a point in time."""
    folder = archive / "tikv-pitr/sorted"
    wait_until("the log is sorted", 600, lambda: any(int(part.name.split("-")[1], 16) >= at for part in folder.glob("*/*.log")))


class LoggedVolume:
    """The volume `vol`. `cleanup` gets what has to be called at the end, in reverse order.

    Bursts and saves are recognized by the times of their commits. Without `real_time`, which is for benchmarks, only `pause` and
    `logged` let time pass between those, however slow the machine is."""

    def __init__(self, cleanup: Callable[..., Any], *, runs_jobs: bool = False, real_time: bool = False) -> None:
        folder = tempfile.mkdtemp(prefix="tikv-pitr-volume-")
        self.place, self.cleanup = Workplace(folder), cleanup
        cleanup(shutil.rmtree, folder)
        cleanup(self.place.stop_all)
        self.cluster = (Cluster if real_time else ManualClockCluster)(self.place, "source").start()
        self.archive = f"local://{self.place.path('archive')}"
        self.sidecar = Sidecar(self.place, self.cluster, self.archive, flush_interval="2s" if real_time else "1s")
        self.sidecar.log_start()
        if runs_jobs:
            self.sidecar.config.write_text(f'storage.url = "{self.archive}"\n{self.sidecar.config.read_text()}')
        self.sidecar.start()
        self.volume = Volume(self.place, self.cluster, "vol")
        self.objects = self.place.path("objects")
        self.now: Callable[[], int] = TxnClient(self.cluster.pd).now

    def format(self, *flags: object, trash_days: int = 0) -> pathlib.Path:
        """Formats and mounts it. Without flags, its bucket is a directory."""
        flags = flags or ("--storage", "file", "--bucket", f"{self.objects}/")
        self.volume.juicefs("format", "--trash-days", trash_days, "--block-size", "64K", "--enable-acl", *flags, self.volume.url, "vol")
        self.live = self.mount(self.volume.url, "live", "--backup-meta", 0)
        return self.live.path

    def mount(self, url: str, name: str, *flags: object) -> Mount:
        mount = Mount(self.place, url, name, "--enable-xattr", *flags)
        self.cleanup(mount.end)
        return mount

    def mount_view(self, at: int, name: str, *flags: str) -> pathlib.Path:
        self.view = View(self.place, self.archive, at, *flags)
        return self.mount(f"tikv://{self.view.pd}/vol", name, "--read-only", "--io-retries", 1).path

    def pause(self, seconds: int = PAUSE_SECONDS) -> None:
        """Separates two things that a person does."""
        if isinstance(self.cluster, ManualClockCluster):
            self.cluster.advance(seconds)
        else:
            time.sleep(seconds)

    def logged(self) -> int:
        """The present time, once the archive has it. Waiting for that is a pause."""
        if isinstance(self.cluster, ManualClockCluster):
            self.pause()
        now = self.now()
        self.sidecar.wait_checkpoint(now)
        return now

    def wait_sorted(self, at: int) -> None:
        wait_sorted(self.place.path("archive"), at)

    def command(self, *args: object) -> list[str | bytes]:
        """Only the cluster knows the present, because its clock is ahead of that of the machine."""
        client = ("--juicefs", JUICEFS) if "recover" in args else ()
        words = "env", f"TIKV_PITR_PD={self.cluster.pd}", TARGET / "tikv-pitr", *args, "-s", self.archive, *client
        return [word if isinstance(word, bytes) else str(word) for word in words]

    def run(self, *args: object, ends: tuple[int, ...] = (0,)) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(self.command(*args), capture_output=True, text=True, timeout=600)
        if done.returncode not in ends:
            raise AssertionError(f"{args} ended with {done.returncode}:\n{done.stdout[-2000:]}\n{done.stderr[-2000:]}")
        return done

    def lines(self, *args: object, ends: tuple[int, ...] = (0,)) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.run(*args, "--json", ends=ends).stdout.splitlines()]

    def states(self, at: int, *args: object) -> dict[str, int]:
        """How many files have each state in `volumes check`."""
        total = self.lines("volumes", "check", "--volume", "vol", "--at", at, *args, ends=(0, 20))[-1]
        return {state: amount["count"] for state, amount in total["files"].items()}

    def blocks(self) -> list[pathlib.Path]:
        return sorted(path for path in self.objects.glob("vol/chunks/**/*") if path.is_file())
