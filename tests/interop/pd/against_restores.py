"""A restore into three stores at three members of a real PD. Whoever takes part is killed at random points: the driver, a second one that
helps, a store and PD's leader. The same command resumes it, and the result is equal."""

import json
import os
import random
import signal
import tempfile
import time
import unittest
import urllib.request

from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, TARGET, Workplace, end
from interop.launchers.fleet import Fleet
from interop.launchers.programs import program

ROUNDS = int(os.environ.get("PITR_ROUNDS") or 3)
# A restore is complete after about so many rounds.
ROUNDS_OF_A_TARGET = 3
BLOBS, BLOB_BYTES = 64, 512 << 10


class KilledRestores(unittest.TestCase):
    peer = "pd"

    def setUp(self):
        program("pd")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-killed-"))
        self.addCleanup(self.place.stop_all)
        self.archive = f"local://{self.place.path('archive')}"
        self.chance = random.Random(11)

    def write(self, key, value):
        txn = self.client.begin()
        txn.prewrite(key, value, key)
        txn.commit([key])

    def source(self):
        """A log that continues a snapshot of several regions; the moment, and what can be seen then."""
        source = Cluster(self.place, "source").start()
        source.log_start_flags = ("--with-snapshot",)
        self.client = TxnClient(source.pd)
        keys = [b"blob-%02d" % number for number in range(BLOBS)]
        for key in keys:
            self.write(key, self.chance.randbytes(BLOB_BYTES))
            self.client.call("SplitRegion", key, split_keys=[key])
        sidecar = Sidecar(self.place, source, self.archive)
        sidecar.log_start()
        sidecar.start()
        for key in keys[::5]:
            self.write(key, None)
        for key in keys[::7]:
            self.write(key, self.chance.randbytes(BLOB_BYTES))
        ts = sidecar.now()
        sidecar.wait_checkpoint(ts)
        sidecar.stop()
        return ts, source.scan_digest(ts)

    def target(self, number):
        place = Workplace(self.place.path(f"target-{number}"))
        self.addCleanup(place.stop_all)
        fleet = Fleet(place, 3, fronts=False)
        fleet.pd_server.start()
        fleet.start_stores()
        for _ in range(2):
            fleet.add_pd()
        fleet.pd = ",".join(member.addr for member in fleet.pd_members)
        return fleet

    def kill_leader_of_pd(self, fleet):
        with urllib.request.urlopen(f"http://{fleet.pd_members[0].addr}/pd/api/v1/leader", timeout=ANSWER_SECONDS) as answer:
            name = json.load(answer)["name"]
        leader = next(member for member in fleet.pd_members if member.name == name)
        end(leader.process, signal.SIGKILL)
        time.sleep(self.chance.uniform(0, 2))
        leader.start()

    def kill_a_store(self, fleet):
        store = self.chance.choice(fleet.stores)["id"]
        self.assertTrue(fleet.command(f"/stores/{store}/crash"))
        time.sleep(self.chance.uniform(0, 2))
        self.assertTrue(fleet.command(f"/stores/{store}/start"))

    def kill_everybody(self, fleet, command):
        """In any order; whether the restore was still under way."""
        drivers = [fleet.place.spawn(name, *command, "--ratelimit", "1") for name in ("driver", "helper")]
        deaths = [lambda driver=driver: end(driver, signal.SIGKILL) for driver in drivers]
        deaths += [lambda: self.kill_a_store(fleet), lambda: self.kill_leader_of_pd(fleet)]
        self.chance.shuffle(deaths)
        for death in deaths:
            time.sleep(self.chance.uniform(0.2, 2))
            death()
        return all(driver.returncode for driver in drivers)

    def test_a_restore_outlives_whoever_dies_while_it_runs(self):
        ts, expected = self.source()
        rounds = 0
        for number in range(-(-ROUNDS // ROUNDS_OF_A_TARGET)):
            fleet = self.target(number)
            command = TARGET / "tikv-pitr", "restore", "point", "-u", fleet.pd, "-s", self.archive, "--restored-ts", ts, "--json"
            for _ in range(ROUNDS_OF_A_TARGET):
                self.assertTrue(self.kill_everybody(fleet, command), "the restore was complete before its drivers were killed")
                rounds += 1
            restored = json.loads(fleet.place.run(*command))
            self.assertTrue(restored["verified"], restored)
            self.assertEqual(fleet.scan_digest(ts), expected)
            fleet.stop()
        self.assertGreaterEqual(rounds, ROUNDS)
