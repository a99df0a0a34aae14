"""With default settings, the coordinator requests the flushes. The tests count objects; `make bench-recovery-point` measures times."""

import contextlib
import json
import signal
import tempfile
import unittest
from typing import Any

from harness.parts import Cluster
from harness.polling import commit
from harness.releases import archived_checkpoint
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, TARGET, Workplace, end, wait_until

DEFAULT_FLUSH_SECONDS = 180
# It only ends a test that hangs.
IDLE_SECONDS = 900


class RecoveryPoint(unittest.TestCase):
    limit_seconds = 1200

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-recovery-point-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.cluster = Cluster(self.place, "source").start()
        self.client, self.archive = TxnClient(self.cluster.pd), self.place.path("archive")

    def serve(self, *flags: str) -> Any:
        addresses = "-u", self.cluster.pd, "--store-address", self.cluster.store, "--status-addr", "127.0.0.1:0"
        return self.place.spawn("serve", TARGET / "tikv-pitr", "serve", *addresses, "-s", self.archive, *flags)

    def wait_for_pace(self, seconds: int, limit: str, name: str = "pitr") -> None:
        def is_shown() -> bool:
            tasks = json.loads(self.place.tikv_pitr("log", "status", "-u", self.cluster.pd, "--json", ends=(0, 21)))["tasks"]
            paces = [task.get("job_settings", {}).get("flush_pace") for task in tasks if task["name"] == name]
            return paces == [{"interval_seconds": seconds, "requested": seconds < 180, "limited_by": limit}]

        wait_until(f"flushes every {seconds} s", START_SECONDS, is_shown)

    def test_every_task_is_flushed_on_request(self) -> None:
        other = self.place.path("other")
        self.place.tikv_pitr("log", "start", "-u", self.cluster.pd, "--task-name", "pitr", "--prefix", "r", "-s", self.archive)
        self.serve("--retention", "7d")
        self.place.tikv_pitr("log", "start", "-u", self.cluster.pd, "--task-name", "other", "--prefix", "z", "-s", other)
        for task in "pitr", "other":
            self.wait_for_pace(5, "minimum", task)

        # Sidecars poll the keys that begin with `r`.
        for archive, key in (self.archive, b"r1"), (other, b"z1"):
            at = commit(self.client, {key: b"value"})
            wait_until("the flush", START_SECONDS, lambda archive=archive, at=at: archived_checkpoint(archive) >= at)
            self.place.tikv_pitr("log", "flush", "-u", self.cluster.pd, "--task-name", "pitr" if archive == self.archive else "other")
            self.assertEqual(len(self.place.tikv_pitr("scan", "-s", archive, "--json").splitlines()), 1)
        self.assertIn("the stores are asked to flush every 5s", self.place.tikv_pitr("status", "-u", self.cluster.pd, ends=(0, 21)))

    def test_an_idle_cluster_is_flushed_less_often_until_its_first_write(self) -> None:
        commit(self.client, {b"r1": b"first"})
        self.serve("--retention", "7d")
        log = self.place.path("serve.log")
        wait_until("the cluster is idle", IDLE_SECONDS, lambda: "the cluster is idle" in log.read_text())

        # A polled key is the hardest to notice.
        at = commit(self.client, {b"r1": b"second"})
        wait_until("the write is noticed", START_SECONDS, lambda: "no longer idle" in log.read_text())
        wait_until("the flush", START_SECONDS, lambda: archived_checkpoint(self.archive) >= at)
        self.assertIn("second", self.place.tikv_pitr("scan", "-s", self.archive))

    def test_a_new_log_is_protected_before_its_first_regular_flush(self) -> None:
        commit(self.client, {b"key": b"value"})
        self.serve()

        def is_protected() -> bool:
            return "protected: yes" in self.place.tikv_pitr("status", "-u", self.cluster.pd, ends=(0, 10, 21, 22))

        wait_until("the log is protected", DEFAULT_FLUSH_SECONDS - 10, is_protected)
        self.assertEqual(len(self.place.tikv_pitr("scan", "-s", self.archive, "--json").splitlines()), 1)

    def test_an_archive_that_br_began_gets_the_same_pace(self) -> None:
        self.place.tikv_pitr("log", "start", "-u", self.cluster.pd, "--task-name", "pitr", "-s", self.archive)
        # As after `br log start`.
        for file in self.archive.glob("tikv-pitr/catalog/**/*"):
            with contextlib.suppress(IsADirectoryError):
                file.unlink()
        (self.archive / "tikv-pitr/holds/format=2.json").unlink()

        auto = "--set=log-backup.max-flush-interval=auto"
        for flags, seconds, limit in [
            (["--retention=7d"], 5, "minimum"),
            (["--retention=90d", auto], 34, "object_budget"),
            ([auto], 5, "minimum"),
            (["--retention=7d", "--set=log-backup.max-flush-interval=3m"], 180, "setting"),
        ]:
            process = self.serve(*flags)
            self.wait_for_pace(seconds, limit)
            end(process, signal.SIGTERM)
