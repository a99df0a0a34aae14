"""Three stores at a real PD, with a sidecar each and JuiceFS as the client: interrupted snapshots, live volumes, and outages of PD."""

import json
import os
import random
import signal
import tempfile
import threading
import time
import unittest

from harness.parts import Cluster, Volume
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Failure, Workplace, end, wait_until
from interop.launchers.fleet import Fleet
from interop.launchers.programs import program
from interop.tikv.living_volume import LivingVolumes

ROUNDS = int(os.environ.get("PITR_ROUNDS") or 3)
FLUSH_SECONDS = 2
# What the lag must be below again, and within which time.
LAG_BACK, WITHIN = FLUSH_SECONDS + 10, 60
# How long PD is away: two minutes in the long rounds.
PD_AWAY = 120 if ROUNDS > 3 else 15


def encode(key):
    """Memcomparable: groups of eight bytes, each with a byte that says how many of them are padding."""
    out = b""
    for start in range(0, len(key) + 1, 8):
        group = key[start:start + 8]
        out += group.ljust(8, b"\0") + bytes([0xFF - (8 - len(group))])
    return out


class Load(threading.Thread):
    """A client that never rests: whole rounds of mdtest in folders of their own."""

    def __init__(self, volume):
        super().__init__(daemon=True)
        self.volume, self.over, self.rounds, self.failures = volume, threading.Event(), 0, 0

    def run(self):
        while not self.over.is_set():
            try:
                self.volume.mdtest(f"load-{self.rounds}-{self.failures}", 3)
                self.rounds += 1
            except Failure as failure:
                # A client gives up when its store moves under it for too long; the next one begins.
                self.failures += 1
                self.last_failure = failure
                time.sleep(0.2)


class WithFleet(unittest.TestCase):
    peer = "pd"
    flush = f"{FLUSH_SECONDS}s"

    def setUp(self):
        program("pd")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-fleet-"))
        self.addCleanup(self.place.stop_all)
        self.fleet = Fleet(self.place, 3, flush=self.flush, fronts=False).start()
        self.addCleanup(self.fleet.stop)
        self.archive = f"local://{self.place.path('archive')}"
        self.fleet.verb("log", "start", "--task-name", "day", "-s", self.archive)
        self.fleet.wait_running("day")
        self.volume = Volume(self.place, self.fleet, "vol")
        self.volume.format()

    def lag_is_back(self):
        def small():
            lag = self.fleet.task("day")["lag_seconds"]
            return lag is not None and lag < LAG_BACK

        wait_until(f"lag below {LAG_BACK} s", WITHIN, small)

    def restores_equal(self, name, why=""):
        """Restores to the largest ts that the archive allows, and compares with the stores."""
        metadata = json.loads(self.place.tikv_pitr("log", "metadata", "-s", self.archive, "--json"))
        ts = metadata["max"]["tso"]
        expected = self.fleet.scan_digest(ts)
        target = Cluster(self.place, f"target-{name}").start()
        target.restore(self.archive, ts)
        found = target.scan_digest(ts)
        target.destroy()
        self.assertEqual(found, expected, f"{name}, at {ts}: {why}")
        self.assertGreater(int(found.split(" ")[2]), 100, found)


class Snapshots(WithFleet):
    def test_a_snapshot_outlives_whoever_dies_while_it_is_taken(self):
        """Its driver, a store and PD are killed in turn, and what they had done is not done again, nor left out."""
        chance, moves = random.Random(19), random.Random(19)
        client = TxnClient(self.fleet.pd)
        for number in range(64):
            key, txn = b"blob-%02d" % number, client.begin()
            txn.prewrite(key, chance.randbytes(512 << 10), key)
            txn.commit([key])
            at = encode(key)
            region = next(r for r in self.fleet.regions() if bytes.fromhex(r["start_key"]) < at < (bytes.fromhex(r["end_key"]) or b"\xff"))
            self.fleet.command(f"/regions/{region['id']}/split?key={at.hex()}")
            moved = moves.choice(self.fleet.regions())
            followers = [store["id"] for store in self.fleet.stores if store["id"] != moved["leader"]]
            self.fleet.command(f"/regions/{moved['id']}/leader/{moves.choice(followers)}")
        load = Load(self.volume)
        load.start()
        snapshot = f"local://{self.place.path('snapshot')}"
        command = "backup", "txn", "-u", self.fleet.pd, "-s", snapshot
        for number, victim in enumerate(chance.sample(["driver", "store", "pd"], 3)):
            # Slow enough that it does not end before somebody dies.
            driver = self.place.spawn(f"driver-{number}", TARGET / "tikv-pitr", *command, "--ratelimit", "1")
            time.sleep(chance.uniform(0.5, 2))
            self.assertIsNone(driver.poll(), "the snapshot is not taken any more")
            if victim == "store":
                store = chance.choice(self.fleet.stores)["id"]
                self.assertTrue(self.fleet.command(f"/stores/{store}/crash"))
                time.sleep(1)
                self.assertTrue(self.fleet.command(f"/stores/{store}/start"))
            elif victim == "pd":
                end(self.fleet.pd_server.process, signal.SIGKILL)
                time.sleep(1)
                self.fleet.pd_server.start()
            end(driver, signal.SIGKILL)
        taken = self.fleet.verb("backup", "txn", "-s", snapshot)
        load.over.set()
        load.join()
        self.assertTrue(taken["resumed"])
        # A range that was answered twice would count its keys twice.
        expected = self.fleet.scan_digest(taken["at"]["tso"])
        self.assertTrue(expected.endswith(f" over {taken['keys']} keys"), (expected, taken))
        target = Cluster(self.place, "target").start()
        restored = json.loads(self.place.tikv_pitr("restore", "txn", "-u", target.pd, "-s", snapshot, "--json"))
        self.assertEqual((restored["verified"], f"{restored['scan_digest']} over {restored['keys']} keys"), (True, expected))


class JuiceFs(LivingVolumes, WithFleet):
    def prepare(self):
        self.log = self.archive

    def now(self):
        return self.fleet.now()

    def protect(self):
        return self.fleet.verb("log", "start", "--task-name", "day", "-s", self.archive, "--with-snapshot")

    def wait_logged(self):
        ts = self.fleet.now()
        self.fleet.wait_checkpoint("day", ts)
        return ts

    def target(self):
        return Cluster(self.place, "target").start()

    def shown(self, cluster, ts):
        return cluster.scan_digest(ts)


class PdTroubles(WithFleet):
    def states(self):
        pages = [self.fleet.page(at) for at in range(self.fleet.count)]
        return {t["state"] for page in pages if page for t in page["tasks"]}

    def test_a_pd_that_is_away_pauses_nothing_and_loses_nothing(self):
        self.volume.mdtest("before", 3)
        pd = self.fleet.pd_server
        end(pd.process, signal.SIGKILL)
        time.sleep(PD_AWAY)
        pd.start()
        self.lag_is_back()
        self.assertEqual(self.states(), {"running"})
        self.volume.mdtest("after", 3)
        self.fleet.wait_checkpoint("day", self.fleet.now())
        self.restores_equal("away")

    def test_a_pause_behind_a_compacted_watch_is_seen_and_so_is_its_end(self):
        self.volume.mdtest("before", 3)
        self.asleep(lambda: self.fleet.verb("log", "pause", "--task-name", "day"))
        wait_until("every sidecar sees the pause", 60, lambda: self.states() == {"paused"})
        self.volume.mdtest("paused", 3)
        self.asleep(lambda: self.fleet.verb("log", "resume", "--task-name", "day"))
        self.fleet.wait_running("day")
        self.fleet.wait_checkpoint("day", self.fleet.now())
        self.restores_equal("compacted")

    def asleep(self, work):
        """While the sidecars sleep, something happens and its history is dropped."""
        sidecars = self.fleet.sidecars
        for sidecar in sidecars:
            sidecar.send_signal(signal.SIGSTOP)
        work()
        self.fleet.forget_history()
        for sidecar in sidecars:
            sidecar.send_signal(signal.SIGCONT)


if __name__ == "__main__":
    unittest.main()
