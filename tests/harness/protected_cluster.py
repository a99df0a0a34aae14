"""A playground with rows and a manual clock, which `serve` protects in a counting bucket."""

import contextlib
import dataclasses
import itertools
import json
import os
import pathlib
import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from typing import Any
from unittest import mock

from harness.counting_bucket import CountingBucket
from harness.import_client import encode_key
from harness.manual_clock import ManualClockCluster
from harness.months import day
from harness.parts import Cluster
from harness.tidb_imitation import IngestCounter, row_key, row_value
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, TARGET, Failure, Workplace, end, wait_until

TABLE = 100
RETENTION_DAYS = 7
BATCH_BYTES = 1 << 20
# Most jobs wake every ten minutes.
SMALL_STEP = 11 * 60
# A job that waits reads the clock of PD once in a flush interval.
WAKE_SECONDS = 1
IDLE_SAMPLES, MAX_BUSY_SAMPLES, SAMPLE_SECONDS = 6, 2, 0.04
# It only ends a run that hangs.
JOB_SECONDS = 1800
# A job that sleeps to stay within its limit would look idle.
NO_CPU_LIMIT = "job-cpu-limit=100%"
TAKEN, SUMMARIZED, CONFIRMED = "a snapshot was taken", "a snapshot was summarized", "a snapshot confirms the log"
Process = subprocess.Popen[bytes]


def has_busy_thread(process: Process) -> bool:
    for file in pathlib.Path(f"/proc/{process.pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            if file.read_text().rpartition(") ")[2].startswith(("R", "D")):
                return True
    return False


@dataclasses.dataclass
class Programs:
    program: pathlib.Path = TARGET / "tikv-pitr"
    playground: pathlib.Path = TARGET / "tikv-pitr-playground"
    # For every `serve`, as KEY=VALUE.
    settings: list[str] = dataclasses.field(default_factory=list)


class ProtectedCluster:
    # Each step of PD's clock looks like a lag.
    settings: tuple[str, ...] = "log-backup.max-flush-interval=1s", "pause-lag-limit=1000d"

    def __init__(self, stack: contextlib.ExitStack, folder: pathlib.Path, programs: Programs) -> None:
        stack.enter_context(mock.patch.dict(os.environ, AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY="dummy", AWS_EC2_METADATA_DISABLED="true"))
        stack.enter_context(mock.patch.dict(os.environ, XDG_CACHE_HOME=str(folder / "cache")))
        self.place, self.programs, self.random = Workplace(folder), programs, random.Random(1)
        self.bucket, self.copy = (stack.enter_context(contextlib.closing(CountingBucket())) for _ in range(2))
        self.cluster = self.create_source(stack)
        stack.callback(self.place.stop_all)
        self.client = TxnClient(self.cluster.start().pd)
        # Simulated time since the start.
        self.seconds = 0
        self.retention_days: int | None = RETENTION_DAYS
        # Up to 0.3.0, one process runs all jobs, and test restores follow the clock of the machine.
        self.is_legacy = False
        # Whether a wait continues after a job has failed.
        self.expects_errors = False

    def create_source(self, stack: contextlib.ExitStack) -> Any:
        cluster = ManualClockCluster(self.place, "source", day(1, 1))
        cluster.program = self.programs.playground
        self.counter = stack.enter_context(contextlib.closing(IngestCounter(cluster)))
        return cluster

    def start_target(self) -> Any:
        target = Cluster(self.place, "target")
        target.program = self.programs.playground
        return target.start()

    def source_flags(self) -> tuple[str, ...]:
        return "--store-address", self.cluster.store

    def load(self, rows: int, regions: int, row_bytes: int, random_bytes: int) -> None:
        self.rows, self.region_rows, self.row_bytes, self.random_bytes = rows, max(1, rows // regions), row_bytes, random_bytes
        for row in range(0, rows, self.region_rows):
            self.split(row_key(TABLE, row))
        self.write(range(rows))

    def append(self, count: int) -> None:
        rows = range(self.rows, self.rows + count)
        for row in rows:
            if row % self.region_rows == 0:
                self.split(row_key(TABLE, row))
        self.write(rows)
        self.rows += count

    def split(self, key: bytes) -> None:
        self.client.call("SplitRegion", key, split_keys=[key])
        encoded = encode_key(key)
        wait_until("PD knows the new region", ANSWER_SECONDS, lambda: self.client.ask_pd("GetRegion", region_key=encoded).region.start_key == encoded)

    def write(self, rows: Iterable[int], table: int = TABLE) -> None:
        for _, in_region in itertools.groupby(sorted(rows), lambda row: row // self.region_rows):
            while keys := [row_key(table, row) for row in itertools.islice(in_region, BATCH_BYTES // self.row_bytes)]:
                values = [row_value(self.random.randbytes(self.random_bytes).ljust(self.row_bytes, b".")) for _ in keys]
                self.client.begin().put_together(keys, values)

    def spawn(self, name: str, settings: Iterable[str], *flags: str) -> Process:
        command = self.programs.program, "serve", "--json", "-u", self.cluster.pd, "--status-addr", "127.0.0.1:0", *flags
        temp = self.place.path(f"{name}-temp")
        temp.mkdir(exist_ok=True)
        options = [f"--set={setting}" for setting in (*settings, *self.programs.settings)]
        process: Process = self.place.spawn(name, "env", f"TMPDIR={temp}", *command, *options)
        self.bucket.clients[name] = process.pid
        return process

    def start_serve(self, *flags: str) -> None:
        flags += "-s", self.bucket.url, *self.source_flags()
        if self.retention_days:
            flags += "--retention", f"{self.retention_days}d"
        self.serve = self.spawn("serve", self.settings if self.is_legacy else [*self.settings, NO_CPU_LIMIT], *flags)

    def start_helper(self, name: str) -> Process:
        """Starts a process that only works for the jobs of `serve`."""
        return self.spawn(name, ["coordinator=false", NO_CPU_LIMIT])

    def protect(self, *flags: str) -> None:
        """Returns when the first snapshot is complete."""
        self.start_serve(*flags)
        wait_until("serve starts", ANSWER_SECONDS, lambda: self.serve.poll() is not None or self.bucket.objects)
        if self.serve.poll() is not None and self.logged("job-cpu-limit"):
            self.place.path("serve.log").unlink()
            self.is_legacy = True
            self.start_serve(*flags)
        self.wait("the first snapshot", lambda: self.logged(TAKEN))
        self.snapshot_bytes = sum(map(len, self.bucket.contents("bases/").values()))

    def logged(self, text: str) -> int:
        return int(self.place.path("serve.log").read_text().count(text))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def is_done() -> object:
            # The warning about a failed job says when it runs again.
            for log in self.place.folder.glob("serve*.log"):
                for line in log.read_text().splitlines():
                    if not self.expects_errors and ('"ERROR"' in line or '"again_in"' in line):
                        raise Failure(f"{log}: {line}")
            if self.serve.poll() is not None:
                raise Failure(f"serve exited with {self.serve.returncode}; see {self.place.path('serve.log')}")
            return condition()

        wait_until(what, JOB_SECONDS, is_done)

    def wait_archived(self) -> int:
        now: int = self.client.now()
        self.wait("the checkpoint", lambda: checkpoint(self.bucket) >= now)
        return now

    def is_idle(self) -> bool:
        """Samples the states of threads, because on a busy machine even a running job may get little CPU time."""
        counts, busy = self.bucket.counts, 0
        traffic = counts["read data"], counts["written data"]
        for _ in range(IDLE_SAMPLES):
            time.sleep(SAMPLE_SECONDS)
            busy += has_busy_thread(self.serve) or has_busy_thread(self.cluster.process)
        return busy <= MAX_BUSY_SAMPLES and traffic == (counts["read data"], counts["written data"])

    def advance(self, seconds: int) -> None:
        self.cluster.advance(seconds)
        self.seconds += seconds

    def step(self, seconds: int) -> None:
        """Advances the clock, and waits until the archive has followed and the jobs are idle."""
        self.advance(seconds)
        now = self.client.now()
        time.sleep(WAKE_SECONDS)
        self.wait("idle jobs", lambda: self.is_idle() and checkpoint(self.bucket) >= now)

    def json(self, *command: object) -> Any:
        return json.loads(self.place.run(self.programs.program, *command, "--json", timeout=JOB_SECONDS))

    def take_snapshot(self) -> None:
        self.json("snapshot", "create", "-u", self.cluster.pd, "-s", self.bucket.url)

    def check_restores(self) -> None:
        """Stops `serve`, and compares a restore from the archive and from its copy with the source."""
        at, buckets = self.wait_archived(), [self.bucket]
        if self.copy.objects:
            buckets.append(self.copy)

            def is_copied() -> bool:
                self.step(SMALL_STEP)
                return checkpoint(self.copy) >= at

            self.wait("the copy", is_copied)
        end(self.serve, signal.SIGTERM)
        expected = self.json("verify", "scan", "-u", self.cluster.pd, "--at", at)
        for bucket in buckets:
            target = self.start_target()
            self.json("restore", "point", "-u", target.pd, "-s", bucket.url, "--at", at)
            found = self.json("verify", "scan", "-u", target.pd, "--at", at)
            if found["digest"] != expected["digest"]:
                raise Failure(f"the restore from {bucket.url} has {found}, and the source has {expected}")
            target.destroy()


def checkpoint(bucket: CountingBucket) -> int:
    return max((int.from_bytes(data, "little") for data in bucket.contents("v1/global_checkpoint/").values()), default=0)
