"""Restores into several real tikv-servers: all of them share the work, and the result is the same whatever is killed.

`make interop PEER=tikv TIKV_SERVER=/path/to/tikv-server`; PITR_RESTORE_MB is the amount of data (200)."""

import collections
import json
import os
import random
import signal
import subprocess
import tempfile
import time
import urllib.request

from harness.txn_client import Refused, TxnClient
from harness.workplace import ANSWER_SECONDS, TARGET, Workplace, end, wait_until
from interop.launchers.fleet import http
from interop.launchers.tikv_stores import TikvFleet, version
from interop.tikv.against_tikv import WithTikv

MEGABYTES = int(os.environ.get("PITR_RESTORE_MB") or 200)
VALUE = 10_000
KEYS_AT_ONCE = 200
SPLIT_MIB = 32
MIB = 1 << 20


SMALL_REGIONS = f'[coprocessor]\nregion-split-size = "{SPLIT_MIB}MiB"\nregion-max-size = "{SPLIT_MIB * 3 // 2}MiB"\n'


class Target(TikvFleet):
    """Stores without a sidecar."""

    def start_sidecar(self, at):
        pass

    def regions(self):
        return json.loads(http(f"http://{self.pd}/pd/api/v1/regions"))["regions"]

    def settle(self, replicas):
        """Waits until each region has this many replicas."""
        wait_until("PD has placed the replicas", 120, lambda: all(len(region["peers"]) == replicas for region in self.regions()))

    def wait_sizes(self, mebibytes_of_all):
        """Waits until the stores have reported the sizes of their regions, which they do every minute."""
        wait_until("PD knows the sizes", 90, lambda: sum(map(mebibytes, self.regions())) > mebibytes_of_all)

    def by_store(self, size_of):
        """What `size_of` says of the regions that each store leads, added up."""
        sums = collections.Counter()
        for region in self.regions():
            sums[region["leader"]["store_id"]] += size_of(region)
        return sums


def mebibytes(region):
    """PD counts an empty region as 1 MiB."""
    size = region.get("approximate_size", 0)
    return size if size > 1 else 0


class ParallelRestores(WithTikv):
    def write(self, keys, random_bytes):
        """Writes a value of its own to each key; the keys are neighbours."""
        for first in range(0, len(keys), KEYS_AT_ONCE):
            batch = keys[first : first + KEYS_AT_ONCE]
            txn = self.client.begin()
            try:
                txn.put_together(batch, [random_bytes(VALUE) for _ in batch])
            except Refused:
                # A region has ended among them.
                for key in batch:
                    txn = self.client.begin()
                    txn.prewrite(key, random_bytes(VALUE), key)
                    txn.commit([key])

    def source(self):
        """A log with a snapshot, and changes after it: values that are replaced, removed and new."""
        self.start(1, lines_of_store=SMALL_REGIONS)
        numbers = random.Random(7)
        keys = [b"data/%08d" % n for n in range(MEGABYTES * 1_000_000 // VALUE)]
        self.write(keys, numbers.randbytes)
        # The store splits some time after the writes. Before that, the snapshot would be one file, and the restore one partition.
        fewest, data = MEGABYTES // (SPLIT_MIB * 3 // 2), b"data/".hex()
        wait_until("the source has split its data", 180, lambda: sum(r["start_key"].startswith(data) for r in self.fleet.regions()) >= fewest)
        self.log_start("archive", "--with-snapshot")
        self.write(keys[: len(keys) // 20], numbers.randbytes)
        for key in keys[-50:]:
            txn = self.client.begin()
            txn.prewrite(key, None, key)
            txn.commit([key])
        self.write([b"new/%04d" % n for n in range(100)], numbers.randbytes)
        ts = self.wait_logged()
        return ts, self.client.checksum(ts)

    def target(self, name, replicas):
        place = Workplace(tempfile.mkdtemp(prefix=f"tikv-pitr-{name}-"))
        self.addCleanup(place.stop_all)
        fleet = Target(place, 3, lines_of_store=SMALL_REGIONS)
        fleet.pd_server.start()
        fleet.start_stores()
        # PD knows how many replicas there are when the first store has come.
        limit = json.dumps({"max-replicas": replicas}).encode()
        urllib.request.urlopen(f"http://{fleet.pd}/pd/api/v1/config/replicate", limit, timeout=ANSWER_SECONDS).close()
        self.addCleanup(fleet.stop)
        fleet.settle(replicas)
        return fleet

    def restore_command(self, fleet, ts):
        archive = self.archive("archive")
        return [TARGET / "tikv-pitr", "restore", "point", "-u", fleet.pd, "-s", archive, "--restored-ts", str(ts), "--json"]

    def test_three_stores_share_a_restore_evenly(self):
        print(f"  {version()}", flush=True)
        ts, expected = self.source()
        for replicas in 1, 3:
            fleet = self.target(f"replicas-{replicas}", replicas)
            began = time.monotonic()
            report = json.loads(fleet.place.run(*self.restore_command(fleet, ts)))
            seconds = time.monotonic() - began
            self.assertTrue(report["verified"])
            self.assertEqual(TxnClient(fleet.pd).checksum(ts), expected)
            fleet.wait_sizes(MEGABYTES * 0.9)
            # PD counts leaders of empty regions too. With one replica they cannot move, and stay where the cluster began.
            leaders = fleet.by_store((lambda region: 1) if replicas > 1 else (lambda region: min(mebibytes(region), 1)))
            data = fleet.by_store(mebibytes)
            speed, after_writing = report["mb_per_second"], report["seconds_after_writing"]
            print(
                f"  {replicas} replicas: {seconds:.0f} s, {speed:.0f} MB/s, verified {after_writing:.1f} s after the last write;"
                f" leaders {dict(leaders)}, MiB {dict(data)}", flush=True,
            )
            self.assertLess(after_writing, 10)
            self.assertLessEqual(max(map(mebibytes, fleet.regions())), SPLIT_MIB * 3 / 2)
            for shares, one_region in [(leaders, 1), *([(data, SPLIT_MIB)] if replicas == 1 else [])]:
                mean = sum(shares.values()) / 3
                self.assertEqual(len(shares), 3)
                self.assertLessEqual(max(abs(share - mean) for share in shares.values()), max(mean / 5, one_region), shares)
            fleet.stop()

    def test_one_wrong_byte_in_a_cluster_is_found(self):
        self.source()
        key, value = b"data/%08d/x" % (MEGABYTES * 50), b"every byte counts"
        txn = self.client.begin()
        txn.prewrite(key, value, key)
        commit_ts = txn.commit([key])
        self.wait_logged()
        verify = "verify", "live", "-u", self.fleet.pd, "-s", self.archive("archive"), "--json"
        verified = json.loads(self.place.tikv_pitr(*verify))
        mb, seconds = verified["bytes"] / 1e6, verified["seconds"]
        print(f"  {version()}: {verified['keys']} keys, {mb:.0f} MB verified in {seconds:.1f} s", flush=True)
        # TiKV 7.5 aborts if a change stream sees a commit before its resolved time.
        for sidecar in self.fleet.sidecars:
            end(sidecar, signal.SIGTERM)
        self.apply_past_log(key, value.replace(b"byte", b"bite"), txn.start_ts, commit_ts)
        done = subprocess.run([TARGET / "tikv-pitr", *verify], capture_output=True, text=True)
        self.assertEqual(done.returncode, 20, done.stderr)
        error = json.loads(done.stderr.splitlines()[-1])["error"]
        print(f"  {error['message']}", flush=True)
        self.assertIn("1 of the keys in ", error["message"])
        self.assertIn(key.hex().upper(), error["message"])

    def test_a_restore_survives_its_driver_a_store_and_the_leader_of_pd(self):
        ts, expected = self.source()
        fleet, numbers = self.target("killed", 3), random.Random(3)
        for _ in range(int(os.environ.get("PITR_ROUNDS") or 3)):
            driver = fleet.place.spawn("driver", *self.restore_command(fleet, ts), "--ratelimit", 20)
            time.sleep(1 + 3 * numbers.random())
            end(driver, signal.SIGKILL)
            store = numbers.choice(fleet.servers)
            end(store.process, signal.SIGKILL)
            store.start()
            end(fleet.pd_server.process, signal.SIGKILL)
            fleet.pd_server.start()
        report = json.loads(fleet.place.run(*self.restore_command(fleet, ts)))
        self.assertTrue(report["verified"])
        self.assertEqual(TxnClient(fleet.pd).checksum(ts), expected)
