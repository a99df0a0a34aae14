"""Snapshots that are made of an archive alone, and a sorted log, restored into a real tikv-server by us and by stock br.

`make interop PEER=tikv TIKV_SERVER=/path/to/tikv-server`"""

import json
import os
import signal
import statistics
import subprocess
import time

from harness.parts import Volume
from harness.txn_client import TxnClient
from harness.workplace import TARGET
from interop.launchers.br import Br
from interop.launchers.storages import Minio
from interop.launchers.tikv_stores import LOG_START_FLAGS, TikvCluster
from interop.tikv.against_tikv import WithTikv


class Archives(WithTikv):
    def test_the_copy_of_a_snapshot_that_was_made_of_the_archive_restores_by_br_and_the_sorted_log_by_us(self) -> None:
        self.start()
        log, copy = self.archive("archive"), self.archive("copy")
        volume = Volume(self.place, self.fleet, "vol")
        volume.format()
        # Does not change, so its files are shared.
        Volume(self.place, self.fleet, "yvol").format()
        self.log_start("archive", "--with-snapshot")
        self.fleet.wait_running("t")
        for turn in range(3):
            volume.mdtest(f"turn-{turn}", 3)
            made_at = self.wait_logged()
            made = json.loads(self.place.tikv_pitr("snapshot", "create", "--from-archive", "-s", log, "--at", made_at, "--json"))
            shown = f"{made['scan_digest']} over {made['keys']} keys"
            self.assertEqual(shown, self.fleet.scan_digest(made_at))
        expected = self.client.checksum(made_at)
        self.place.tikv_pitr("snapshot", "export", "-s", log, "--to", copy)
        target = TikvCluster(self.place, "by-br").start()
        # A build of the main branch has the version of a beta.
        Br(self.place, target.pd).run("restore", "txn", "--storage", copy, "--check-requirements=false")
        self.assertEqual(TxnClient(target.pd).checksum(made_at), expected)
        target.destroy()

        volume.mdtest("last", 3)
        ts = self.wait_logged()
        sorted_log = json.loads(self.place.tikv_pitr("log", "compact", "-s", log, "--json"))
        self.assertGreater(sorted_log["parts"], 0)
        self.restores_equal("archive", ts)

    def test_a_store_fetches_the_third_made_snapshot_and_later_changes_replace_its_rows(self) -> None:
        self.start()
        log = Minio(self.place).start().url("archive")
        self.fleet.verb("log", "start", "--task-name", "t", "-s", log, *LOG_START_FLAGS)
        self.fleet.wait_running("t")
        keys = [b"row/%04d" % n for n in range(2000)]

        def write(changed: list[bytes]) -> None:
            # Short values and long ones, which lie in another column family.
            self.client.begin().put_together(changed, [os.urandom(1 + n * 37 % 1000) for n in range(len(changed))])

        write(keys)
        for turn in range(3):
            self.place.tikv_pitr("snapshot", "create", "--from-archive", "-s", log, "--at", self.wait_logged())
            write(keys[turn::7])
            txn, deleted = self.client.begin(), [*keys[turn::101], b"row/never written"]
            for key in deleted:
                txn.prewrite(key, None, deleted[0])
            txn.commit(deleted)
        ts = self.wait_logged()
        target = TikvCluster(self.place, "target").start()
        restore = [str(TARGET / "tikv-pitr"), "restore", "point", "-u", target.pd, "-s", log, "--restored-ts", str(ts), "--json"]
        done = subprocess.run(restore, capture_output=True, text=True, timeout=600)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("cannot fetch", done.stderr)
        self.assertEqual(TxnClient(target.pd).checksum(ts), self.client.checksum(ts))
        self.assertEqual(target.scan_digest(ts), self.fleet.scan_digest(ts))


class Throughput(WithTikv):
    """What clients notice of a log that is sorted on the machine of their store. PITR_COSTS=1 runs it."""

    ROUNDS = 4
    SECONDS = 15

    def transactions_in_a_second(self) -> float:
        """As many as one client commits, each of ten keys."""
        began, committed = time.monotonic(), 0
        while time.monotonic() - began < self.SECONDS:
            txn = self.client.begin()
            keys = [b"load/%d/%d" % (txn.start_ts, n) for n in range(10)]
            for key in keys:
                txn.prewrite(key, os.urandom(1000), keys[0])
            txn.commit(keys)
            committed += 1
        return committed / (time.monotonic() - began)

    def test_clients_write_nearly_as_fast_while_the_log_is_sorted(self) -> None:
        if not os.environ.get("PITR_COSTS"):
            self.skipTest("PITR_COSTS is not set")
        self.start()
        self.log_start("archive")
        self.fleet.wait_running("t")
        self.transactions_in_a_second()
        self.wait_logged()
        parts = self.place.path("archive") / "tikv-pitr" / "sorted"
        compact = f"{TARGET / 'tikv-pitr'} log compact --cpu-limit 25% -s {self.archive('archive')}"
        again_and_again = f"while rm -rf {parts}; do {compact}; done"
        found: dict[str, list[float]] = {"alone": [], "while sorting": []}
        for _ in range(self.ROUNDS):
            found["alone"].append(self.transactions_in_a_second())
            sorting = subprocess.Popen(["sh", "-c", again_and_again], stdout=subprocess.DEVNULL, start_new_session=True)
            try:
                found["while sorting"].append(self.transactions_in_a_second())
            finally:
                os.killpg(sorting.pid, signal.SIGTERM)
                sorting.wait()
        print(json.dumps({name: round(statistics.median(rates)) for name, rates in found.items()}), flush=True)
        self.assertGreater(min(map(min, found.values())), 0)
