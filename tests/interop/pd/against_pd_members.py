"""PD's members are replaced one by one, as TiDB's guide moves PD to other machines: a new one joins, an old
one is deleted and then stopped, until none is left that the stores and sidecars were started with.
Meanwhile a client writes, nothing is restarted, and the checkpoint of each store advances after every step."""

import signal
import threading
import time
import unittest

from harness.workplace import end, wait_until
from interop.pd.against_fleet import Load, WithFleet

MEMBERS = 3
# Elections of PD take long on a busy machine.
RECOVERY_SECONDS = 180
# How long a removed member runs on, and how long a new one has to join.
RUNS_ON, BETWEEN = 5, 15


class Checkpoints(threading.Thread):
    """Measures how long the checkpoint of each store stood still at most."""

    def __init__(self, fleet):
        super().__init__(daemon=True)
        self.fleet, self.over = fleet, threading.Event()
        now = time.monotonic()
        self.known, self.rose = [0] * fleet.count, [now] * fleet.count
        self.longest = [0.0] * fleet.count

    def run(self):
        while not self.over.wait(0.5):
            for at in range(self.fleet.count):
                self.look(at)

    def look(self, at):
        page = self.fleet.page(at)
        told = [t["checkpoint"]["tso"] for t in page["tasks"] if t["checkpoint"]] if page else []
        now = time.monotonic()
        self.longest[at] = max(self.longest[at], now - self.rose[at])
        if told and told[0] > self.known[at]:
            self.known[at], self.rose[at] = told[0], now

    def wait_for_progress(self):
        # Twice, because the first advance may be that of a flush which was already finished.
        for _ in range(2):
            before = list(self.known)
            wait_until("every checkpoint advances", RECOVERY_SECONDS, lambda before=before: all(map(int.__gt__, self.known, before, strict=True)))

    def stop(self):
        self.over.set()
        self.join()
        return self.longest


def replace_members(test, fleet, volume):
    """Replaces every member of PD under load; the checkpoint goes on and no sidecar ends."""
    load, checkpoints = Load(volume), Checkpoints(fleet)
    load.start()
    checkpoints.start()
    for _ in range(MEMBERS):
        fleet.add_pd()
        volume.url = f"tikv://{fleet.pd}/{volume.name}"
        time.sleep(BETWEEN)
        removed = fleet.remove_pd()
        time.sleep(RUNS_ON)
        end(removed, signal.SIGTERM)
        checkpoints.wait_for_progress()
    print(f"  longest time without a new checkpoint: {max(checkpoints.stop()):.0f} s", flush=True)
    test.assertEqual([sidecar.poll() for sidecar in fleet.sidecars], [None] * fleet.count)
    load.over.set()
    load.join()
    test.assertGreater(load.rounds, 0, getattr(load, "last_failure", ""))


class Replaced(WithFleet):
    flush = "5s"

    def setUp(self):
        super().setUp()
        for _ in range(MEMBERS - 1):
            self.fleet.add_pd()

    def test_members_that_are_replaced_one_by_one_stop_no_log(self):
        replace_members(self, self.fleet, self.volume)
        self.restores_equal("replaced")

    def test_without_any_pd_a_sidecar_leaves_in_seconds_and_says_why(self):
        for member in self.fleet.pd_members:
            end(member.process, signal.SIGKILL)
        sidecar = self.fleet.sidecars[0]
        time.sleep(10)
        began = time.monotonic()
        sidecar.send_signal(signal.SIGTERM)
        wait_until("the sidecar ends", 30, lambda: sidecar.poll() is not None)
        self.assertLess(time.monotonic() - began, 8)
        log = self.place.path("sidecar-0.log").read_text()
        self.assertIn("no member of PD answers", log)


if __name__ == "__main__":
    unittest.main()
