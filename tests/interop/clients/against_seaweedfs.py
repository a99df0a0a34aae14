"""SeaweedFS's filer on a real tikv-server: a filer on a restored cluster shows the files of that time."""

import hashlib
import http.client
import itertools
import json
import posixpath
import random
import re
import signal
import time
import unittest
from collections.abc import Iterator

from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, end, say, wait_until
from interop.launchers import fleet
from interop.launchers.programs import program
from interop.launchers.seaweedfs_filer import PEER, ChunkServer, Filer
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_tikv import WithTikv

# It only ends a test that hangs.
LIMIT = 600
TOP = "/files"
# Go's `os.ModeDir`.
FOLDER_MODE = 1 << 31
# The digest of each file by its path, and None for a folder.
Tree = dict[str, str | None]


def folder_with_keys_at(first_byte: int, parent: str = TOP) -> str:
    """The key of an entry begins with the SHA-1 of its folder's path."""
    paths = (f"{parent}/{number}" for number in itertools.count())
    return next(path for path in paths if hashlib.sha1(path.encode()).digest()[0] == first_byte)


# Sidecars poll keys that begin with `r`; `m`, `t` and `x` have a meaning for TiDB and for keyspaces, and 0xfd for JuiceFS.
FOLDERS = [folder_with_keys_at(byte) for byte in b"\x00mqrstx\xfd\xff"]
POLLED = folder_with_keys_at(ord("r"))
DELETED = folder_with_keys_at(ord("r"), f"{TOP}/deleted")
MOVED = folder_with_keys_at(ord("r"), f"{TOP}/moved")
# It has several chunks.
LARGE = f"{DELETED}/large"


def digest(contents: bytes) -> str:
    return hashlib.sha256(contents).hexdigest()


def walk(filer: Filer, folder: str = TOP) -> Iterator[tuple[str, bool]]:
    """Each path, and whether it is a folder."""
    yield folder, True
    for entry in filer.entries(folder):
        if entry["Mode"] & FOLDER_MODE:
            yield from walk(filer, entry["FullPath"])
        else:
            yield entry["FullPath"], False


def read_tree(filer: Filer) -> Tree:
    return {path: None if is_folder else digest(filer.send("GET", path)) for path, is_folder in walk(filer)}


class User:
    """Changes files through a filer, and keeps a model of the result without reading them."""

    def __init__(self, filer: Filer) -> None:
        self.filer, self.random = filer, random.Random(1)
        self.tree: Tree = {}

    def write(self, path: str, size: int = 500) -> None:
        contents = self.random.randbytes(size)
        self.filer.send("PUT", path, body=contents)
        self.tree[path] = digest(contents)
        while (path := posixpath.dirname(path)) != "/":
            self.tree[path] = None

    def take(self, top: str) -> Tree:
        return {path: self.tree.pop(path) for path in list(self.tree) if path == top or path.startswith(f"{top}/")}

    def rename(self, old: str, new: str) -> None:
        self.filer.send("POST", new, {"mv.from": old})
        self.tree |= {new + path.removeprefix(old): value for path, value in self.take(old).items()}

    def delete(self, path: str) -> None:
        self.filer.send("DELETE", path, {"recursive": "true"})
        self.take(path)

    def fill(self, prefix: str) -> None:
        for folder in *FOLDERS, DELETED, MOVED:
            for name in "overwritten", "renamed", "deleted", "kept 文件":
                self.write(f"{folder}/{prefix}-{name}")

    def damage(self, prefix: str) -> None:
        # Each file moves to another first byte of its key.
        for folder, other in zip(FOLDERS, FOLDERS[1:] + FOLDERS[:1], strict=True):
            self.write(f"{folder}/{prefix}-overwritten")
            self.rename(f"{folder}/{prefix}-renamed", f"{other}/{prefix}-arrived")
            self.delete(f"{folder}/{prefix}-deleted")


class FilerOnTikv(WithTikv):
    peer = PEER

    def test_with_the_log_of_tikv(self) -> None:
        self.protect_and_restore(has_sidecar=False)

    def test_with_a_sidecar(self) -> None:
        self.protect_and_restore(has_sidecar=True)

    def protect_and_restore(self, has_sidecar: bool) -> None:
        program(PEER)
        self.source, self.url = TikvCluster(self.place, "source", own_log_backup=not has_sidecar).start(), self.archive("archive")
        self.client, self.chunks = TxnClient(self.source.pd), ChunkServer(self.place)
        user = User(Filer(self.place, "filer", self.source.pd, self.chunks))
        user.fill("snapshot")
        serve = self.place.spawn(
            "serve", TARGET / "tikv-pitr", "serve", "-u", self.source.pd, "-s", self.url, "--retention", "7d", "--status-addr", f"127.0.0.1:{free_port()}",
            "--set=log-backup.max-flush-interval=10s", *(["--store-address", self.source.store] if has_sidecar else []),
        )
        self.wait_restorable()
        say("the cluster is protected")

        user.fill("log")
        user.write(LARGE, 2_500_000)
        user.write(f"{POLLED}/empty", 0)
        before, noted, large_chunks = dict(user.tree), self.client.now(), user.filer.chunks(LARGE)
        user.damage("snapshot")
        user.damage("log")
        user.rename(f"{TOP}/moved", f"{TOP}/elsewhere")
        user.delete(f"{TOP}/deleted")
        self.assertEqual(read_tree(user.filer), user.tree)
        wait_until("the filer has deleted the chunks", LIMIT, lambda: not any(map(self.chunks.has, large_chunks)))
        self.wait_restorable()
        self.assert_no_range_delete_or_gc()
        for process in serve, user.filer.process:
            end(process, signal.SIGKILL)
        self.source.destroy()
        say("the source is gone")

        self.assertEqual(read_tree(self.restore("latest")), user.tree)
        earlier = self.restore("earlier", "--at", noted)
        self.assertEqual(read_tree(earlier), before)
        self.assert_vacuum_removes_contents(earlier, before, large_chunks)

    def wait_restorable(self) -> None:
        """Waits until the cluster is protected, and the present can be restored."""
        now = self.client.now()

        def is_restorable() -> bool:
            time.sleep(1)
            tasks = json.loads(self.place.tikv_pitr("log", "status", "-u", self.source.pd, "--json", ends=(0, 21)))["tasks"]
            is_offered = any(period["to"]["tso"] >= now for task in tasks for period in task.get("restorable", []))
            return is_offered and "protected: yes" in self.place.tikv_pitr("status", "-u", self.source.pd, ends=(0, 21))

        wait_until(f"{now} is restorable", LIMIT, is_restorable)

    def assert_no_range_delete_or_gc(self) -> None:
        metrics = fleet.http(f"http://{self.source.tikv.status}/metrics")
        calls = set(re.findall(r'^tikv_grpc_msg_duration_seconds_count\{.*type="(\w+)".* [1-9]\d*$', metrics, re.MULTILINE))
        self.assertEqual(calls & {"kv_prewrite", "kv_delete_range", "unsafe_destroy_range"}, {"kv_prewrite"})
        self.assertEqual(json.loads(fleet.http(f"http://{self.source.pd}/pd/api/v1/gc/safepoint"))["gc_safe_point"], 0)

    def restore(self, name: str, *flags: object) -> Filer:
        target = TikvCluster(self.place, name).start()
        self.assertRegex(self.place.tikv_pitr("restore", "point", "-u", target.pd, "-s", self.url, *flags), "verified: +yes")
        say(f"{name} is restored")
        return Filer(self.place, f"{name}-filer", target.pd, self.chunks)

    def assert_vacuum_removes_contents(self, filer: Filer, tree: Tree, large_chunks: list[str]) -> None:
        """The reason why the manual says to disable it."""
        self.chunks.vacuum()
        wait_until("the vacuum", LIMIT, lambda: not any(self.chunks.has(chunk, even_deleted=True) for chunk in large_chunks))
        self.assertEqual({path for path, _ in walk(filer)}, set(tree))
        with self.assertRaises((OSError, http.client.HTTPException)):
            filer.send("GET", LARGE)


if __name__ == "__main__":
    unittest.main()
