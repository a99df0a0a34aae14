"""Runs the commands that common errors suggest, with only their placeholders filled in."""

import re
import shlex
import subprocess
import tempfile
import unittest

from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace, wait_until


class Advice(unittest.TestCase):
    def setUp(self) -> None:
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-advice-"))
        self.addCleanup(self.place.stop_all)
        self.cluster = Cluster(self.place, "source").start()
        self.url = f"local://{self.place.path('archive')}"
        self.sidecar = Sidecar(self.place, self.cluster, self.url)
        TxnClient(self.cluster.pd).begin().put_together([b"key"], [b"older than the log"])

    def filled(self, command: str) -> list[str]:
        values = {"PD:2379": self.cluster.pd, "URL": self.url, "NAME": "demo"}
        return [str(TARGET / "tikv-pitr"), *(values.get(word, word) for word in shlex.split(command))]

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.filled(command), capture_output=True, text=True, check=False)

    def advice_of(self, command: str) -> str:
        """The first command in the advice of a command that fails."""
        failed = self.attempt(command)
        self.assertNotEqual(failed.returncode, 0, failed.stdout)
        suggested = re.search(r"`tikv-pitr ([^`]+)`", failed.stderr.partition("do:")[2])
        self.assertIsNotNone(suggested, failed.stderr)
        return suggested[1]

    def follow_advice_of(self, command: str) -> None:
        followed = self.attempt(self.advice_of(command))
        self.assertEqual(followed.returncode, 0, followed.stderr)

    def wait_for_success(self, command: str) -> None:
        wait_until(f"`{command}` succeeds", 120, lambda: self.attempt(command).returncode == 0)

    def test_a_cluster_without_a_log_gets_one(self) -> None:
        serve = self.advice_of("log status -u PD:2379 --max-lag 10m")
        # The playground has no log backup of its own, so the file makes the process its sidecar.
        self.place.spawn("serve", *self.filled(serve), "--config", self.sidecar.config)
        self.wait_for_success("get key -s URL")

    def test_a_missing_snapshot_a_pause_and_a_time_in_the_future(self) -> None:
        self.sidecar.log_start()
        self.sidecar.start()
        self.wait_for_success("gaps -s URL")
        self.follow_advice_of("restore point -s URL --dry-run")
        self.wait_for_success("restore point -s URL --dry-run")

        self.assertEqual(self.attempt("log pause -u PD:2379 --task-name NAME").returncode, 0)
        self.follow_advice_of("log status -u PD:2379 --max-lag 10m")
        self.wait_for_success("log status -u PD:2379 --max-lag 10m")

        self.follow_advice_of("get key -s URL --at 2099-01-01T00:00:00Z")


if __name__ == "__main__":
    unittest.main()
