"""One `restore point` into three real stores with workers."""

import json
import random
import signal
import subprocess
import tempfile
import unittest

from chaos.small_tikv import SmallTikv
from harness.parts import Cluster, Sidecar
from harness.restore_worker import RestoreWorker
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace, end, wait_until
from interop.launchers.fleet import http
from interop.launchers.pd import RealPd
from interop.launchers.programs import program
from interop.launchers.tikv_stores import server

REGIONS, VALUE_BYTES, STORES = 12, 1 << 20, 3
# More partitions than the workers take at once, so that some are left after each kill.
VALUES_PER_REGION = 6
WAIT_SECONDS = 420


class SpreadRestores(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 1800

    def setUp(self) -> None:
        server()
        program("pd")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-spread-"))
        self.addCleanup(self.place.stop_all)
        self.archive = f"local://{self.place.path('archive')}"

    def write_archive(self) -> tuple[int, str]:
        """A snapshot and a log of several regions. Returns a point in time, and the digest of the source then."""
        source, chance = Cluster(self.place, "source").start(), random.Random(5)
        source.log_start_flags = ("--with-snapshot",)
        client, sidecar = TxnClient(source.pd), Sidecar(self.place, source, self.archive)

        def write(key: bytes, value: bytes | None) -> None:
            txn = client.begin()
            txn.prewrite(key, value, key)
            txn.commit([key])

        keys = [b"blob-%02d" % number for number in range(REGIONS)]
        for key in keys:
            write(key, b"in the snapshot")
            client.call("SplitRegion", key, split_keys=[key])
        sidecar.log_start()
        sidecar.start()
        for key in keys:
            for number in range(VALUES_PER_REGION):
                write(key + b"/%d" % number, chance.randbytes(VALUE_BYTES))
        write(keys[3], None)
        ts = sidecar.now()
        sidecar.wait_checkpoint(ts)
        sidecar.stop()
        digest = self.digest(source.pd, ts)
        source.destroy()
        return ts, digest

    def digest(self, pd: str, ts: int) -> str:
        return str(json.loads(self.place.tikv_pitr("verify", "scan", "-u", pd, "--at", ts, "--json"))["digest"])

    def test_a_store_that_is_down_is_named_and_a_killed_command_and_worker_are_replaced(self) -> None:
        ts, expected = self.write_archive()
        pd = RealPd(self.place, "target").start().addr
        stores = [SmallTikv(self.place, f"tikv-{number}", pd).start() for number in range(STORES)]

        def is_replicated() -> bool:
            regions = json.loads(http(f"http://{pd}/pd/api/v1/regions"))["regions"] or []
            return {sum(not peer.get("role") for peer in region["peers"]) for region in regions} == {STORES}

        wait_until("every store has a replica", WAIT_SECONDS, is_replicated)
        # The rate limit makes small partitions, and leaves time to kill a worker.
        command = [str(TARGET / "tikv-pitr"), "restore", "point", "-u", pd, "-s", self.archive, "--at", str(ts), "--ratelimit", "1", "--json"]
        end(stores[-1].process, signal.SIGKILL)
        refused = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS)
        self.assertEqual(refused.returncode, 75, refused.stderr)
        self.assertIn(stores[-1].store, refused.stderr)
        stores[-1].start()

        workers = [RestoreWorker(self.place, pd, store.store, self.archive) for store in stores]

        def partitions_done() -> int:
            status = self.place.tikv_pitr("restore", "status", "-u", pd, "--json", ends=(0, 10))
            return int(json.loads(status)["partitions_done"]) if status else 0

        def start_and_await_progress() -> subprocess.Popen[bytes]:
            before = partitions_done()
            process = subprocess.Popen(command, stdout=subprocess.PIPE)
            self.place.processes.append(process)

            def has_progressed() -> bool:
                self.assertIsNone(process.poll())
                return partitions_done() > before

            wait_until("a partition is restored", WAIT_SECONDS, has_progressed)
            return process

        killed = start_and_await_progress()
        killed.kill()
        killed.communicate()
        restore = start_and_await_progress()
        workers[0].kill()
        status = json.loads(self.place.tikv_pitr("restore", "status", "-u", pd, "--json"))
        report = json.loads(restore.communicate(timeout=WAIT_SECONDS)[0])
        self.assertEqual((restore.returncode, report["verified"]), (0, True), report)
        remaining = status["partitions"] - status["partitions_done"]
        self.assertGreater(remaining, 0)
        self.assertGreaterEqual(sum(worker["partitions"] for worker in report["workers"]), remaining, report)
        self.assertEqual([worker["address"] for worker in report["workers"] if worker["failed"]], [workers[0].address])
        self.assertEqual(self.digest(pd, ts), expected)
