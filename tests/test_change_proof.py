"""The default proof of a restore, which reads back only what the log has changed, with faults in the target and in the archive."""

import functools
import json
import signal
import subprocess
import threading
import unittest
from collections.abc import Callable
from typing import Any

from harness.job_tests import WithCluster
from harness.protected_cluster import JOB_SECONDS, SUMMARIZED
from harness.txn_client import TxnClient
from harness.workplace import end, wait_until

ROWS, ROW_BYTES = 3000, 250
TARGET_DIFFERS = "PITR1507"
# The polynomial of CRC-32C. Adding it to a block of a file leaves the checksum of that block unchanged.
UNNOTICED_CHANGE = bytes.fromhex("f176ec0501")
Changes = dict[bytes, bytes | None]


def key(row: int) -> bytes:
    return b"row/%05d" % row


def altered(value: bytes) -> bytes:
    """The same change in two values of equal length leaves TiKV's checksum unchanged."""
    return bytes(a ^ b for a, b in zip(value, UNNOTICED_CHANGE.ljust(len(value), b"\0"), strict=True))


def write(client: TxnClient, changes: Changes) -> None:
    txn, keys = client.begin(), list(changes)
    for changed, value in changes.items():
        txn.prewrite(changed, value, keys[0])
    txn.commit(keys)


class ChangeProof(WithCluster):
    def setUp(self) -> None:
        super().setUp()
        it = self.it
        self.rows = {key(row): it.random.randbytes(ROW_BYTES) for row in range(ROWS)}
        it.client.begin().put_together(list(self.rows), list(self.rows.values()))
        it.protect()
        self.wait_for_job("the summary", lambda: it.logged(SUMMARIZED))
        write(it.client, {key(row): altered(self.rows[key(row)]) for row in (10, 11)} | {key(20): b"20", key(21): b"21", key(30): None, key(40): 1000 * b"a"})
        self.at = it.wait_archived()
        end(it.serve, signal.SIGTERM)
        self.archive = dict(it.bucket.objects)
        self.file = max((path for path in it.bucket.contents("bases/") if path.endswith(".sst")), key=lambda path: len(self.archive[f"archive/{path}"].data))

    def restore_into(self, target: Any, *flags: str) -> subprocess.CompletedProcess[str]:
        return self.command(*self.restore_command(target), *flags)

    def restore_command(self, target: Any) -> tuple[object, ...]:
        return "restore", "point", "-u", target.pd, "-s", self.it.bucket.url, "--at", self.at, "--json"

    def after_lookups(self, count: int, action: Callable[[], None]) -> None:
        """A restore looks up the version of a file before it is downloaded, and again before the target is read."""
        lookups = 0

        def before_listing(prefix: str) -> None:
            nonlocal lookups
            if prefix.endswith(self.file):
                lookups += 1
                if lookups == count:
                    action()

        self.it.bucket.before_listing = before_listing

    def test_the_result_is_that_of_a_read_back(self) -> None:
        results = {}
        for flags in (), ("--verify", "read-back"):
            target = self.it.start_target()
            restored = self.restore_into(target, *flags)
            self.assertEqual(restored.returncode, 0, restored.stderr)
            self.assertEqual(TxnClient(target.pd).checksum(self.at), self.it.client.checksum(self.at))
            result = json.loads(restored.stdout)
            results[result["verified_by"]] = result["verified"], result["keys"], result["scan_digest"]
            target.destroy()

        source = self.it.json("verify", "scan", "-u", self.it.cluster.pd, "--at", self.at)
        self.assertEqual(results, dict.fromkeys(("changes", "read-back"), (True, ROWS - 1, source["digest"])))

    def test_a_wrong_target_fails_the_restore_and_its_repetition(self) -> None:
        faults: dict[str, Changes] = {
            "missing keys": {key(100): None, key(101): None},
            "lost changes that cancel": {key(row): self.rows[key(row)] for row in (10, 11)},
            "swapped values": {key(20): b"21", key(21): b"20"},
            "a lost deletion": {key(30): self.rows[key(30)]},
            "a wrong long value": {key(40): 1000 * b"b"},
            "an extra key": {key(ROWS): b""},
        }
        for name, changes in faults.items():
            with self.subTest(name):
                self.it.bucket.objects = dict(self.archive)
                target = self.it.start_target()
                self.after_lookups(2, functools.partial(write, TxnClient(target.pd), changes))
                failed = self.restore_into(target)
                self.assertIn("restored again and read back in full", failed.stderr)
                self.assertIn(TARGET_DIFFERS, failed.stdout + failed.stderr)
                self.assertNotEqual(self.restore_into(target).returncode, 0)
                target.destroy()

    def test_a_resumed_restore_detects_changes_that_no_checksum_reveals(self) -> None:
        target, arrived, killed = self.it.start_target(), threading.Event(), threading.Event()
        self.addCleanup(killed.set)

        def hold() -> None:
            arrived.set()
            killed.wait()

        self.after_lookups(2, hold)
        first = self.it.place.spawn("restore", self.it.programs.program, *self.restore_command(target))
        wait_until("the partition is written", JOB_SECONDS, arrived.is_set)
        end(first, signal.SIGTERM)
        killed.set()

        write(TxnClient(target.pd), {key(row): altered(self.rows[key(row)]) for row in (100, 101)})
        failed = self.restore_into(target)
        self.assertIn(TARGET_DIFFERS, failed.stdout + failed.stderr)

    def test_a_stale_file_that_no_checksum_reveals_is_detected(self) -> None:
        stale = self.archive[f"archive/{self.file}"].data
        for row in 100, 101:
            self.assertIn(self.rows[key(row)], stale)
            stale = stale.replace(self.rows[key(row)], altered(self.rows[key(row)]))

        self.it.bucket.replace(self.file, stale)
        target = self.it.start_target()
        self.assertEqual(self.restore_into(target, "--verify", "checksum").returncode, 0)
        target.destroy()

        target = self.it.start_target()
        failed = self.restore_into(target)
        self.assertIn(TARGET_DIFFERS, failed.stdout + failed.stderr)
        target.destroy()

    def test_a_file_that_is_replaced_during_the_restore_is_read_back(self) -> None:
        self.after_lookups(2, lambda: self.it.bucket.replace(self.file, self.archive[f"archive/{self.file}"].data))
        restored = self.restore_into(self.it.start_target())
        self.assertEqual(restored.returncode, 0, restored.stderr)
        self.assertIn("was replaced", restored.stderr)
        self.assertEqual(json.loads(restored.stdout)["verified_by"], "read-back")


if __name__ == "__main__":
    unittest.main()
