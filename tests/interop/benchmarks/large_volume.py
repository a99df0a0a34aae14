"""Time and memory of `diff` and the `volumes` commands for volumes of several sizes: `make bench-volume`.

The keys are written as JuiceFS writes them, because creating so many files with it would take hours. Files are dealt out to the folders in
turn, so that the order of the tree is unlike that of the inodes and of the objects. Only the rate of an undo is measured on a mount."""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice

from harness.txn_client import TxnClient
from interop.juicefs.logged_volume import LoggedVolume, comparable, read_tree
from interop.juicefs.user import ROOT_USER, User

FILES_PER_FOLDER = 1000
# The log of so many files is large enough for `serve` to sort it.
SORTED_FILES = 100_000
FILE, FOLDER = 1, 2
PARTS = "bursts", "searches", "scans", "undo"
UNDONE_FILES, UNDONE_FILE_BYTES = 1000, 4 << 20


def key(inode: int, rest: bytes) -> bytes:
    return b"vol\xfdA" + struct.pack("<Q", inode) + rest


def attributes(kind: int, mode: int, parent: int, modified: int = 0) -> bytes:
    return struct.pack(">BH8x12xQ4x12xIQIQ", 0, kind << 12 | mode, modified, 1, 1, 0, parent)


def chunk(*slices: int) -> bytes:
    """Each slice overwrites the only byte of the file."""
    return b"".join(struct.pack(">IQIII", 0, number, 1, 0, 1) for number in slices)


def node(inode: int, kind: int, parent: int) -> Iterator[tuple[bytes, bytes]]:
    yield key(inode, b"I"), attributes(kind, 0o755, parent)
    yield key(parent, b"Dname-%d" % inode), struct.pack(">BQ", kind, inode)
    if kind == FILE:
        yield key(inode, b"C\0\0\0\0"), chunk(inode)


def write(client: TxnClient, pairs: Iterable[tuple[bytes, bytes]]) -> None:
    rest = iter(pairs)
    while batch := dict(islice(rest, 5000)):
        client.begin().put_together(list(batch), list(batch.values()))


def measure(volume: LoggedVolume, *args: object) -> tuple[float, float, dict[str, object]]:
    """Seconds of processor time with a cold cache, MiB of memory, and the last line."""
    command = volume.command(*args, "--json", "--volume", "vol")
    with tempfile.TemporaryDirectory() as cache, subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | {"XDG_CACHE_HOME": cache}) as process:
        assert process.stdout
        *_, last = process.stdout
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, args
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024, json.loads(last)


def measure_searches(volume: LoggedVolume, folder: str, file: str, since: int) -> Iterator[tuple[str, float, float]]:
    """`file` has the last name in `folder`. A snapshot follows the creation of the files, and precedes `since`."""
    def median(*args: object, runs: int = 3) -> tuple[float, float]:
        seconds, memory, lines = zip(*(measure(volume, "volumes", *args) for _ in range(runs)), strict=True)
        assert lines[0]["path"] == f"{folder}/{file}", lines
        return statistics.median(seconds), max(memory)

    yield "find", *median("find", file, "--since", since, "--memory", "256MiB", runs=1)
    yield "ls from a snapshot", *median("ls", folder)
    yield "history from a snapshot", *median("history", f"{folder}/{file}", "--since", since)
    for log in "maintained", "unsorted":
        yield f"ls from the {log} log", *median("ls", folder, "--log-only")
        yield f"history from the {log} log", *median("history", f"{folder}/{file}")
        shutil.rmtree(volume.place.path("archive/tikv-pitr/sorted"), ignore_errors=True)


def measure_bursts(volume: LoggedVolume, folder: str, victims: int, since: int) -> Iterator[tuple[str, float, float]]:
    """Elapsed seconds, because a user waits for them. The last burst has overwritten files in `folder`; a snapshot precedes `since`."""
    for name, args in ("the volume", ()), ("the volume, from a snapshot", ("--since", since)), ("its folder", (folder,)):
        began = time.monotonic()
        _, memory, burst = measure(volume, "volumes", "history", "--bursts", "--wait=0s", "--accept-doubts", *args)
        assert (burst["folder"], burst["overwritten"]) == (folder, {"files": victims, "bytes": victims}), burst
        yield f"burst in {name}", time.monotonic() - began, memory


def measure_undo(files: int) -> None:
    """Both put the same files into the same mount. The undo reads the archive, checks the bucket, and takes the files from the trash."""
    with contextlib.ExitStack() as cleanups:
        volume = LoggedVolume(cleanups.callback, real_time=True)
        album, originals = volume.format(trash_days=1) / "album", volume.place.path("originals")
        user = User(volume, ROOT_USER)
        for number in range(files):
            (originals / str(number % 10)).mkdir(parents=True, exist_ok=True)
            (originals / str(number % 10) / str(number)).write_bytes(os.urandom(UNDONE_FILE_BYTES))

        def report(name: str, *command: object) -> None:
            began = time.monotonic()
            volume.place.run("env", f"PATH={user.environment['PATH']}", *command, timeout=3600)
            took = time.monotonic() - began
            assert comparable(read_tree(album)) == comparable(read_tree(originals)), name
            print(f"{name}, {files} files of {UNDONE_FILE_BYTES >> 20} MiB: {took:.1f} s, {files / took:.0f} files/s", flush=True)

        report("cp -a", "cp", "-a", originals, album)
        volume.pause()
        shutil.rmtree(album)
        volume.logged()
        report("undo of rm -rf", "tikv-pitr", "volumes", "undo", "/album", "--yes", "--wait=0s", "--accept-doubts", "-s", volume.archive)


def create_objects(volume: LoggedVolume, inodes: range) -> None:
    for inode in inodes:
        path = f"{volume.objects}/vol/chunks/{inode // 1_000_000}/{inode // 1000}/{inode}_0_1"
        if inode % 1000 == 0 or inode == inodes.start:
            os.makedirs(os.path.dirname(path))
            with open(first := path, "wb") as file:
                file.write(b"x")
        else:
            os.link(first, path)


def run(files: int, parts: Collection[str]) -> dict[str, float]:
    folders = range(2, 2 + max(files // FILES_PER_FOLDER, 1))
    inodes = range(folders.stop, folders.stop + files)

    def wait_logged() -> int:
        now = volume.now()
        while volume.sidecar.checkpoint() < now:
            time.sleep(1)
        return now

    with contextlib.ExitStack() as cleanups:
        volume = LoggedVolume(cleanups.callback, runs_jobs=True, real_time=True)
        client = TxnClient(volume.cluster.pd)
        setting = {"Name": "vol", "UUID": "u", "Storage": "file", "Bucket": f"{volume.objects}/", "BlockSize": 4096}
        write(client, [(b"vol\xfdsetting", json.dumps(setting).encode()), (key(1, b"I"), attributes(FOLDER, 0o755, 1))])
        empty = volume.now()
        if "searches" in parts or "scans" in parts:
            create_objects(volume, inodes)
        write(client, (pair for folder in folders for pair in node(folder, FOLDER, 1)))
        write(client, (pair for inode in inodes for pair in node(inode, FILE, folders[inode % len(folders)])))
        created = volume.now()
        volume.place.tikv_pitr("snapshot", "create", "-u", volume.cluster.pd)
        since, seconds = volume.now(), {}
        volume.pause()
        victims = [inode for inode in inodes if inode % len(folders) == 0][:FILES_PER_FOLDER]
        for inode in victims:
            written = attributes(FILE, 0o755, folders[0], modified=1)
            write(client, [(key(inode, b"C\0\0\0\0"), chunk(inode, inodes.stop + inode)), (key(inode, b"I"), written)])
        wait_logged()
        if files >= SORTED_FILES:
            volume.wait_sorted(created)
        last = max(f"name-{inode}" for inode in inodes if inode % len(folders) == len(folders) - 1)
        # The searches remove the sorted log at their end.
        for name, took, memory in chain(
            measure_bursts(volume, f"/name-{folders[0]}", len(victims), since) if "bursts" in parts else (),
            measure_searches(volume, f"/name-{folders[-1]}", last, since) if "searches" in parts else (),
        ):
            seconds[name] = took
            print(f"{name}, {files} files: {seconds[name]:.2f} s, {memory:.0f} MiB", flush=True)
        if "scans" not in parts:
            return seconds
        write(client, ((key(inode, b"I"), attributes(FILE, 0o600, folders[inode % len(folders)])) for inode in inodes))
        changed = wait_logged()
        volume.place.stop_all()
        for name, args, expected in [
            ("diff, all added", ("diff", "--count", "--since", empty, "--until", created), {"added": files + len(folders)}),
            ("diff, all changed", ("diff", "--count", "--since", created, "--until", changed), {"changed": files}),
            ("volumes check", ("volumes", "check", "--at", created), {"intact": {"count": files, "bytes": files}}),
        ]:
            seconds[name], memory, total = measure(volume, *args)
            assert total["files"] == expected, total
            print(f"{name}, {files} files: {seconds[name]:.1f} s, {memory:.0f} MiB", flush=True)
        return seconds


def main(sizes: list[int], parts: Collection[str] = PARTS) -> None:
    if "undo" in parts:
        measure_undo(min(sizes[0], UNDONE_FILES))
    if set(parts) == {"undo"}:
        return
    first, *others = (run(files, parts) for files in sizes)
    for files, seconds in zip(sizes[1:], others, strict=True):
        for name in first:
            print(f"{name}, {files} to {sizes[0]} files: {seconds[name] / first[name]:.1f} times as long")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes", type=int, nargs="+", metavar="FILES")
    parser.add_argument("--only", dest="parts", nargs="+", choices=PARTS, default=PARTS, help="the parts to measure; `scans` are `diff` and `volumes check`")
    main(**vars(parser.parse_args()))
