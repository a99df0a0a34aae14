"""The life of an archive on any S3 server: check, log, restart, other clusters, snapshot, truncation, copy and restore.

With PITR_STORAGE_MINUTES, `serve` has its default settings, and runs for that long."""

import contextlib
import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from harness.parts import Cluster
from harness.txn_client import Mixture, TxnClient
from harness.workplace import START_SECONDS, TARGET, Failure, Workplace, end, say, wait_until

MINUTES = float(os.environ.get("PITR_STORAGE_MINUTES") or 0)
# A renewal permits writing for two periods. After three, the log only continues if they have succeeded.
RENEWALS = 3
ARCHIVE, COPY = "prod", "copy"
# The task that `serve -s` starts, or continues.
TASK = "pitr"
PAUSE_SECONDS = 1 if MINUTES else 0.5


class WithBucket(unittest.TestCase):
    """A test begins with `start_source`."""

    limit_seconds = 600 + 60 * MINUTES
    # Whether the store of the source writes the log, instead of a sidecar.
    has_own_log = False
    flush_interval = "1s"

    def setUp(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory(prefix="tikv-pitr-bucket-"))
        # The AWS client of TiKV would ask the machine for its region.
        self.enterContext(mock.patch.dict(os.environ, AWS_EC2_METADATA_DISABLED="true", AWS_REGION="us-east-1"))
        self.place = Workplace(folder)
        self.addCleanup(self.kill_all)

    def kill_all(self) -> None:
        """SeaweedFS needs more than 20 s to stop in order."""
        for process in reversed(self.place.processes):
            end(process, signal.SIGKILL)

    def new_cluster(self, name: str) -> Cluster:
        return Cluster(self.place, name)

    def start_source(self, url_of: Callable[[str], str], read_all: Callable[[str], list[bytes]]) -> None:
        """Both functions take a prefix in the bucket. `read_all` returns the objects below it."""
        self.url_of, self.read_all, self.url = url_of, read_all, url_of(ARCHIVE)
        self.source = self.new_cluster("source").start()
        self.client = TxnClient(self.source.pd)
        self.load = Mixture(self.client, b"key", seed=1)
        self.write()

    def write(self) -> int:
        """Runs some transactions, and returns a time after them."""
        for _ in range(10):
            self.load.step()
        return int(self.client.now())

    def json(self, *command: object, ends: tuple[int, ...] = (0,)) -> Any:
        return json.loads(self.place.tikv_pitr(*command, "--json", ends=ends) or "{}")

    def check(self) -> dict[str, str]:
        """What `check` has found about the bucket, by verdict."""
        findings = self.json("check", "-u", self.source.pd, "-s", self.url, ends=(0, 11, 20, 21, 22))["findings"]
        found: dict[str, str] = {}
        for finding in findings:
            if "s3://" in finding["name"]:
                found[finding["verdict"]] = f"{found.get(finding['verdict'], '')}{finding['found']}: {finding['action']}\n"
        self.assertTrue(found, findings)
        return found

    def log_start(self, cluster: Cluster, *flags: str) -> None:
        self.place.tikv_pitr("log", "start", "-u", cluster.pd, "-s", self.url, "--task-name", TASK, "--send-credentials-to-tikv", *flags)

    def serve_command(self, cluster: Cluster) -> list[str]:
        store = [] if self.has_own_log and cluster is self.source else ["--store-address", cluster.store]
        flags = "--retention", "7d", "--status-addr", "127.0.0.1:0", "--temp-dir", str(self.place.path(f"{cluster.name}-temp"))
        settings = [] if MINUTES else ["--set=claim-renewal=2s", f"--set=log-backup.max-flush-interval={self.flush_interval}"]
        return ["serve", "-u", cluster.pd, *store, "-s", self.url, "--send-credentials-to-tikv", *flags, *settings]

    def start_serve(self) -> None:
        self.serve: subprocess.Popen[bytes] = self.place.spawn("serve", TARGET / "tikv-pitr", *self.serve_command(self.source))

    def stop_serve(self) -> None:
        self.serve.terminate()
        self.assertEqual(self.serve.wait(START_SECONDS), 0, self.serve_log())

    def serve_log(self) -> str:
        return str(self.place.path("serve.log").read_text())

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Waits under a light load."""

        def is_done() -> bool:
            if self.serve.poll() is not None:
                raise Failure(f"serve exited with {self.serve.returncode}")
            if condition():
                return True
            self.load.step()
            time.sleep(PAUSE_SECONDS)
            return False

        try:
            wait_until(what, START_SECONDS, is_done)
        except Failure as failure:
            raise Failure(f"{failure}\n{self.serve_log()[-4000:]}") from None

    def wait_restorable(self) -> int:
        """Writes, and returns the time after that once the archive can restore it."""

        def periods() -> list[Any]:
            tasks = self.json("log", "status", "-u", self.source.pd, ends=(0, 10, 21, 22)).get("tasks", [])
            return [period for task in tasks for period in task.get("restorable", [])]

        self.wait("the first snapshot", periods)
        at = self.write()
        self.wait(f"{at} is restorable", lambda: any(period["from"]["tso"] <= at <= period["to"]["tso"] for period in periods()))
        return at

    def renewal(self) -> int:
        return max((int(json.loads(claim)["renewal"]) for claim in self.read_all(f"{ARCHIVE}/tikv-pitr/claim/")), default=0)

    def wait_renewal(self) -> None:
        self.wait("a claim", self.renewal)
        before = self.renewal()
        self.wait("the claim is renewed", lambda: self.renewal() > before)

    def keep_logging(self, seconds: float) -> int:
        """Returns a restorable time after these seconds, and after several renewals of the claim."""
        deadline = time.monotonic() + seconds
        for _ in range(RENEWALS):
            self.wait_renewal()
        while time.monotonic() < deadline:
            self.wait_renewal()
        return self.wait_restorable()

    def assert_restores(self, url: str, at: int) -> None:
        """The checksums are computed by the stores, independently of tikv-pitr."""
        target = self.new_cluster("target").start()
        target.restore(url, at)
        expected = self.client.checksum(at)
        self.assertGreater(expected[1], 0)
        self.assertEqual(TxnClient(target.pd).checksum(at), expected)
        self.assertEqual(target.scan_digest(at), self.source.scan_digest(at))
        target.destroy()

    def assert_other_clusters_are_refused(self, *flags: str) -> None:
        """A clone has the ID of the source, so only the claim keeps it out."""
        clone = Cluster(self.place, "clone")
        clone.playground_flags = "--cluster-id", self.client.cluster_id
        for other, code in (Cluster(self.place, "other"), "PITR1405"), (clone, "PITR1413"):
            other.start()
            with self.assertRaisesRegex(Failure, code):
                self.log_start(other, *flags)
            with self.assertRaisesRegex(Failure, code):
                self.place.tikv_pitr(*self.serve_command(other), timeout=START_SECONDS)
            other.destroy()

    @contextlib.contextmanager
    def serve_stopped(self) -> Iterator[None]:
        self.stop_serve()
        yield
        self.start_serve()

    def run_life_cycle(self, single_writer: bool = False) -> None:
        """`single_writer`: the bucket has no conditional writes."""
        flags = ["--single-writer"] if single_writer else []
        # As the manual asks for such a bucket.
        changing_archive = self.serve_stopped if single_writer else contextlib.nullcontext
        if single_writer:
            self.log_start(self.source, *flags)
        self.assertNotIn("fail", self.check())

        self.start_serve()
        self.keep_logging(MINUTES * 30)
        with self.serve_stopped():
            self.write()
        self.assert_other_clusters_are_refused(*flags)
        restarted = self.keep_logging(MINUTES * 30)
        self.assert_restores(self.url, restarted)

        with changing_archive():
            self.json("snapshot", "create", "-u", self.source.pd, "-s", self.url)
        oldest = self.wait_restorable()
        with changing_archive():
            removed = self.json("log", "truncate", "-s", self.url, "--until", oldest, "--yes")
        self.assertTrue(removed["done"] and removed["flushes"], removed)
        self.assertEqual(len(self.json("snapshot", "list", "-s", self.url)["snapshots"]), 1)
        newest = self.wait_restorable()
        self.assertNotIn("fail", self.check())
        self.stop_serve()
        self.assertNotIn("ERROR", self.serve_log())
        say(f"the claim has renewal {self.renewal()}; serve has logged:\n{self.serve_log()}")

        copy = f"local://{self.place.path(COPY)}" if single_writer else self.url_of(COPY)
        self.json("archive", "copy", "-s", self.url, "--to", copy)
        self.assertEqual(self.json("verify", "data", "-s", self.url)["problems"], [])
        self.assert_restores(self.url, oldest)
        self.assert_restores(copy, newest)
