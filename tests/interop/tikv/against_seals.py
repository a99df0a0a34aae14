"""The proof of a log that a real tikv-server writes, and the changes that bypass it."""

import json
import os
import pathlib
import re
import signal
import threading
import time
import unittest
from typing import Any

from harness.import_client import new
from harness.parts import Volume
from harness.txn_client import must
from harness.workplace import end, wait_until
from interop.launchers.fleet import http
from interop.launchers.tikv_stores import require_release, version
from interop.tikv.against_tikv import WithOwnLog

# A flush interval, which is 10 s here, and a minute.
LIMIT = 70


class Sealed(WithOwnLog):
    def begin(self, stores: int = 1) -> None:
        print(f"  {version()}", flush=True)
        self.start_builtin(stores)
        self.log_start("archive", "--source", "builtin")
        self.url, self.metas = self.archive("archive"), self.place.path("archive/v1/backupmeta")

    def write(self, prefix: bytes) -> None:
        keys = [b"%s/%03d" % (prefix, n) for n in range(30)]
        self.client.begin().put_together(keys, [os.urandom(1 + n * 20) for n in range(30)])

    def gaps(self) -> dict[str, Any]:
        report: dict[str, Any] = json.loads(self.place.tikv_pitr("gaps", "-s", self.url, "--json", "--accept-doubts", ends=(0, 20, 23)))
        return report

    def meta_files(self) -> set[pathlib.Path]:
        return set(self.metas.glob("*.meta"))

    def counter(self, series: str) -> float:
        page = http(f"http://{self.fleet.servers[0].status}/metrics")
        return sum(float(value) for value in re.findall(rf"^{series}\S* (\S+)$", page, re.MULTILINE))


class Losses(Sealed):
    def test_each_meta_is_missed_before_and_after_its_seal(self) -> None:
        require_release((8, 5), "times in the names of metas")
        self.begin()
        aside = self.place.path("aside.meta")
        self.write(b"first")
        self.wait_logged()
        for turn in range(2):
            known = self.meta_files()
            self.coordinator.send_signal(signal.SIGSTOP)
            # Sizes differ, or the meta that came back would make this loss only a doubt.
            self.write(b"turn" * (1 + 4 * turn))
            meta = wait_until("TiKV flushes", LIMIT, lambda known=known: self.meta_files() - known).pop()
            meta.rename(aside)
            self.coordinator.send_signal(signal.SIGCONT)
            self.wait_logged()
            # Not the latest time: a snapshot follows the loss.
            self.assertIn("that no meta names", " ".join(self.gaps()["damaged"]))
            self.place.tikv_pitr("verify", "restore", "-s", self.url, "--at", meta_end(meta), ends=(20,))
            aside.rename(meta)
            self.assertEqual(self.gaps()["damaged"], [])
        self.write(b"last")
        ts = self.wait_logged()
        for meta in sorted(self.meta_files()):
            meta.rename(aside)
            self.assertIn(meta.name, " ".join(self.gaps()["damaged"]))
            self.place.tikv_pitr("verify", "restore", "-s", self.url, "--at", meta_end(meta), ends=(20,))
            aside.rename(meta)
        self.assertEqual(self.gaps()["completeness"], "proven")
        self.restores_equal("archive", ts)

    def test_nothing_is_lost_when_a_store_is_killed_after_it_has_retried_a_flush(self) -> None:
        self.begin()
        self.write(b"first")
        self.wait_logged()
        aside = self.metas.with_name("aside")
        self.metas.rename(aside)
        self.metas.touch()
        self.write(b"refused")
        wait_until("a flush fails", LIMIT, lambda: self.counter("tikv_log_backup_errors"))
        self.write(b"between")
        # The retry comes some seconds later, and reports the progress of then.
        succeeded = 'tikv_log_backup_flush_duration_sec_count{stage="save_files"}'
        flushes = self.counter(succeeded)
        self.metas.unlink()
        aside.rename(self.metas)
        wait_until("the retry succeeds", LIMIT, lambda: self.counter(succeeded) > flushes)
        time.sleep(3)
        end(self.fleet.servers[0].process, signal.SIGKILL)
        self.fleet.servers[0].start()
        self.write(b"after")
        self.restores_equal("archive", self.wait_logged())
        self.assertEqual(self.gaps()["completeness"], "proven")

    def test_a_pipelined_transaction_is_restored_completely_although_its_client_left_locks(self) -> None:
        require_release((8, 0), "pipelined transactions")
        self.begin()
        keys, start = [b"pipelined/primary", b"pipelined/secondary"], self.client.now()
        mutations = [new("kvrpcpb.Mutation", key=key, value=b"value") for key in keys]
        must(self.client.call("KvFlush", keys[0], mutations=mutations, primary_key=keys[0], start_ts=start, generation=1, lock_ttl=600_000))
        must(self.client.call("KvCommit", keys[0], keys=keys[:1], start_version=start, commit_version=self.client.now()))
        ts = self.wait_logged()
        self.assertIn("value", self.place.tikv_pitr("get", "pipelined/secondary", "-s", self.url, "--at", ts))
        self.restores_equal("archive", ts)


def meta_end(meta: pathlib.Path) -> int:
    """The newest record of a meta, by its name."""
    return int(re.findall(r"u([0-9A-F]{16})", meta.name)[0], 16)


class Snapshots(Sealed):
    def test_three_generations_of_made_snapshots_equal_the_cluster(self) -> None:
        self.begin()
        for turn in range(3):
            self.write(b"generation%d" % (turn % 2))
            ts = self.wait_logged()
            made = json.loads(self.place.tikv_pitr("snapshot", "create", "--from-archive", "-s", self.url, "--at", ts, "--json"))
            self.assertEqual(f"{made['scan_digest']} over {made['keys']} keys", self.fleet.scan_digest(ts))
            self.place.tikv_pitr("log", "truncate", "-s", self.url, "--keep-daily", 1, "--yes")
        self.write(b"last")
        self.restores_equal("archive", self.wait_logged())
        self.assertEqual(self.gaps()["completeness"], "proven")

    def test_range_deletes_are_reported_and_a_snapshot_ends_them(self) -> None:
        self.begin()
        for prefix in (b"a", b"b", b"c"):
            self.write(prefix)
        self.wait_logged()
        destroy = new("kvrpcpb.UnsafeDestroyRangeRequest", start_key=b"b", end_key=b"c")
        store = self.client.store(self.fleet.stores[0]["id"])
        deletes = [
            lambda: self.client.call("KvDeleteRange", b"a", start_key=b"a", end_key=b"b"),
            lambda: self.client.unary(store, "/tikvpb.Tikv/UnsafeDestroyRange", destroy),
        ]
        for number, delete in enumerate(deletes, 1):
            delete()
            began = time.monotonic()
            wait_until("status reports it", LIMIT, self.is_delete_reported)
            print(f"  reported after {time.monotonic() - began:.0f} s", flush=True)
            across = self.client.now()
            if number == 2:
                # The coordinator would wait for an hour.
                self.fleet.verb("snapshot", "create", "--task-name", "t")
            wait_until("a snapshot follows", 2 * LIMIT, lambda: not self.is_delete_reported())
            ts = self.wait_logged()
            self.assertEqual(len(self.gaps()["warnings"]), number)
            to = f"rocksdb:{self.place.path(f'across-{number}')}"
            self.place.tikv_pitr("restore", "point", "-s", self.url, "--to", to, "--restored-ts", across, ends=(23,))
        self.restores_equal("archive", ts)

    def is_delete_reported(self) -> bool:
        return "a range of keys was deleted" in json.dumps(self.fleet.log_status().get("because"))


class Volumes(Sealed):
    def test_a_volume_is_restored_next_to_a_live_one_that_is_being_written_to(self) -> None:
        self.begin()
        volume = Volume(self.place, self.fleet, "live")
        volume.format()
        volume.mdtest("before", 20)
        volume.webdav_round("kept")
        tree, ts = volume.tree("then"), self.wait_logged()
        stop, rounds = threading.Event(), []

        def load() -> None:
            while not stop.is_set():
                volume.mdtest(f"load-{len(rounds)}", 2)
                rounds.append(time.monotonic())

        writer = threading.Thread(target=load)
        writer.start()
        self.addCleanup(stop.set)
        wait_until("the load runs", LIMIT, lambda: rounds)
        restore = "restore", "point", "-u", self.fleet.pd, "-s", self.url, "--volume", "live", "--as", "copy", "--json"
        report = json.loads(self.place.tikv_pitr(*restore, "--restored-ts", ts))
        ended = time.monotonic()
        wait_until("the load has continued", LIMIT, lambda: rounds[-1] > ended)
        stop.set()
        writer.join()
        self.assertTrue(report["verified"])
        self.assertEqual(Volume(self.place, self.fleet, "copy").tree("copy"), tree)
        if re.search(r"\b(7\.5\.7|8\.5\.[3-7])\b", version()):
            self.assertEqual(self.counter("tikv_import_ingest_count_count"), 0)
        self.assertIsNone(json.loads(self.place.tikv_pitr(*restore, "--remove-volume"))["written_since"])
        print(f"  {report['keys']} keys", flush=True)
        wait_until("a snapshot follows", 2 * LIMIT, lambda: list(self.place.path("archive/bases").glob("*/backupmeta")))
        self.restores_equal("archive", self.wait_logged())
        # The past of the log has not changed.
        self.restores_equal("archive", ts, "past")


if __name__ == "__main__":
    unittest.main()
