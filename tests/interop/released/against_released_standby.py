"""A standby that the released version has set up, continued and promoted by this one."""

import os
import pathlib
import shutil
import signal
import tempfile
import time
import unittest

from harness.parts import Cluster, Sidecar
from harness.standby import Standby
from harness.txn_client import TxnClient
from harness.workplace import Workplace, end, wait_until

BATCHES, BATCH_KEYS = 60, 500


class ReleasedStandby(unittest.TestCase):
    peer = "released"

    def setUp(self) -> None:
        self.released = os.environ.get("PITR_RELEASED")
        if not self.released:
            self.skipTest("PITR_RELEASED does not name the released tikv-pitr")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-interop-"))
        self.addCleanup(shutil.rmtree, self.place.folder)
        self.addCleanup(self.place.stop_all)
        if "standby" not in self.place.run(self.released, "--help"):
            self.skipTest("this release has no standby")
        source, target = Cluster(self.place, "source").start(), Cluster(self.place, "standby").start()
        self.source, self.target = TxnClient(source.pd), TxnClient(target.pd)
        self.standby = Standby(self.place, target, f"local://{self.place.path('archive')}")
        self.place.run(self.released, "log", "start", "-u", source.pd, "--task-name", "demo", "-s", self.standby.archive)
        self.sidecar = Sidecar(self.place, source, self.standby.archive)
        # Followers are upgraded first.
        self.sidecar.program = pathlib.Path(self.released)
        self.sidecar.start()
        self.sidecar.wait_running()
        self.source.begin().put_together([b"old"], [b"1"])
        self.start_released("follow")
        self.standby.wait_for(self.source.now())
        self.standby.kill_follower()
        self.position = self.standby.status()["position"]["tso"]
        for batch in range(BATCHES):
            self.source.begin().put_together([b"key/%02d/%03d" % (batch, number) for number in range(BATCH_KEYS)], [b"v" * 300] * BATCH_KEYS)
        self.end = self.source.now()
        for _ in range(2):
            self.sidecar.wait_checkpoint(self.sidecar.now())

    def start_released(self, *command: object) -> None:
        self.standby.follower = self.place.spawn("released", self.released, "standby", *command, "-u", self.standby.cluster.pd, "-s", self.standby.archive)

    def digest(self) -> str:
        return str(self.standby.cluster.scan_digest(self.target.now()))

    def kill_in_step(self, *command: object) -> None:
        """Lets the released program run in short slices, until it has changed the standby."""
        before = self.digest()
        self.start_released(*command)

        def has_written() -> bool:
            self.standby.follower.send_signal(signal.SIGCONT)
            time.sleep(0.02)
            self.standby.follower.send_signal(signal.SIGSTOP)
            return self.digest() != before

        wait_until("the first write", 600, has_written)
        end(self.standby.follower, signal.SIGKILL)
        print(f"  killed at {self.digest()}: {self.standby.status()['phase']}", flush=True)

    def promote(self, *flags: object) -> int:
        at: int = self.standby.promote(*flags)["promoted_at"]["tso"]
        self.assertEqual(self.digest(), self.sidecar.cluster.scan_digest(at))
        return at

    def test_an_open_step_is_completed_by_the_follower(self) -> None:
        self.kill_in_step("follow")
        self.standby.follow()
        self.standby.wait_for(self.end)
        self.assertGreaterEqual(self.promote(), self.end)
        self.assertEqual(self.standby.follower.wait(60), 0)

    def test_an_open_step_is_completed_by_the_promotion(self) -> None:
        self.kill_in_step("follow")
        self.assertGreaterEqual(self.promote(), self.end)

    def test_an_open_step_is_undone_without_the_archive(self) -> None:
        self.kill_in_step("follow")
        self.promote("--without-archive")

    def test_an_interrupted_rewind_is_completed(self) -> None:
        self.start_released("follow")
        self.standby.wait_for(self.end)
        self.standby.kill_follower()
        self.kill_in_step("promote", "--at", self.position)
        self.assertEqual(self.promote(), self.position)
