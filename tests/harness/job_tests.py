"""The base of the tests that run `serve` with default settings on a cluster whose clock advances in steps.

A wait lets simulated time pass, so the tests count shares and snapshots instead of hours. `tests/lifecycle` checks the deadlines."""

import contextlib
import json
import pathlib
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from typing import Any

from harness.months import DAY_SECONDS
from harness.parts import Cluster
from harness.protected_cluster import SMALL_STEP, Programs, ProtectedCluster
from harness.workplace import ANSWER_SECONDS, end

CATALOG = "tikv-pitr/catalog/"
DIGEST_BYTES = 32
# A job divides its work into parts of at least this size.
PART_BYTES = 8 << 20
ROW_BYTES = 32 << 10
# How long a wait leaves the clock alone. The pauses grow, so that a slow machine adds only hours of simulated time.
FIRST_PAUSE_SECONDS, PAUSE_GROWTH = 1.2, 1.3


def flip_bit(data: bytes, offset: int) -> bytes:
    return data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]


class WithCluster(unittest.TestCase):
    kind = ProtectedCluster

    def setUp(self) -> None:
        stack = self.enterContext(contextlib.ExitStack())
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="tikv-pitr-daily-"))
        self.it = self.kind(stack, pathlib.Path(folder), Programs())

    def load_parts(self, count: int) -> None:
        """Each part is one region. Its values compress well, so that the test stores little."""
        self.it.load(count * PART_BYTES // ROW_BYTES, count, ROW_BYTES, 256)

    def wait_for_job(self, what: str, condition: Callable[[], object]) -> None:
        stepped, pause = time.monotonic(), FIRST_PAUSE_SECONDS

        def is_done() -> bool:
            nonlocal stepped, pause
            if condition():
                return True
            if time.monotonic() - stepped >= pause:
                self.it.advance(SMALL_STEP)
                stepped, pause = time.monotonic(), pause * PAUSE_GROWTH
            return False

        self.it.wait(what, is_done)

    def catalog(self) -> Any:
        stored = self.it.bucket.contents(CATALOG)[f"{CATALOG}current"]
        return json.loads(stored[stored.index(b"{") : -DIGEST_BYTES])

    def evidence(self) -> Any:
        return self.catalog().get("evidence", {})

    def shares(self) -> int:
        return self.it.logged("a share of the keys was checked")

    def oldest_restore(self) -> int:
        """The time since which every key was test-restored."""
        keys = self.evidence().get("keys", {})
        return min(check["restored"] for check in keys.values()) if "" in keys else 0

    def pass_days(self, days: int) -> None:
        for _ in range(days):
            self.it.advance(DAY_SECONDS)
            self.it.wait_archived()

    def check_next_share(self, parts: int) -> None:
        """The data has so many equal parts, which share six days."""
        before = self.shares()
        if before:
            self.pass_days(6 // parts)
        self.it.wait_archived()
        self.wait_for_job("the next share", lambda: self.shares() > before or self.catalog().get("findings"))

    def task(self) -> Any:
        return json.loads(self.command("log", "status", "-u", self.it.cluster.pd, "--json").stdout)["tasks"][0]

    def command(self, *words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([str(word) for word in (self.it.programs.program, *words)], capture_output=True, text=True, timeout=ANSWER_SECONDS)

    def status(self) -> str:
        return self.command("status", "-u", self.it.cluster.pd, "--verbose").stdout

    def restore(self, at: int) -> subprocess.CompletedProcess[str]:
        target = Cluster(self.it.place, f"target-{at}").start()
        return self.command("restore", "point", "-u", target.pd, "-s", self.it.bucket.url, "--at", at)

    def verify(self, at: int) -> subprocess.CompletedProcess[str]:
        return self.command("verify", "restore", "-s", self.it.bucket.url, "--at", at)

    def restart(self, *flags: str) -> None:
        end(self.it.serve, signal.SIGTERM)
        self.it.start_serve(*flags)
