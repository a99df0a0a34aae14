"""Measures what `serve` costs while nothing is written, and how soon it notices a write or a refusing storage after that.

It runs in real time, with the default intervals. The store is the tikv-server in TIKV_SERVER, or without it a playground."""

import argparse
import contextlib
import json
import os
import time

from harness.months import DAY_SECONDS
from harness.parts import Cluster
from harness.protected_cluster import SUMMARIZED, ProtectedCluster, checkpoint
from interop.launchers.tikv_stores import TikvCluster, processor_seconds

ROW_BYTES = 100
# By then, `serve` has noticed that the cluster is idle.
SETTLING_SECONDS = 260
# How long the alerts TikvPitrNotProtected and TikvPitrLag wait, with one evaluation interval, and the threshold of the latter.
ALERT_SECONDS, ALERT_LAG_SECONDS = 75, 100


class InRealTime(ProtectedCluster):
    settings = ()
    has_own_log = False

    def create_source(self, stack: contextlib.ExitStack) -> Cluster:
        if os.environ.get("TIKV_SERVER"):
            store = TikvCluster(self.place, "source", own_log_backup=self.has_own_log)
            store.tikv.use_default_flush_interval()
            return store
        cluster = Cluster(self.place, "source")
        cluster.program = self.programs.playground
        return cluster


class WithOwnLog(InRealTime):
    has_own_log = True

    def source_flags(self) -> tuple[str, ...]:
        return ()


def measure(it: ProtectedCluster, args: argparse.Namespace) -> None:
    it.load(args.regions, args.regions, ROW_BYTES, ROW_BYTES)
    it.expects_errors = True
    it.protect()
    it.wait("the first summary", lambda: it.logged(SUMMARIZED))
    it.wait("the first checks, after ten minutes", lambda: it.logged("a share of the keys was checked"))
    time.sleep(10)
    measure_requests(it, args)
    measure_first_write(it)
    time.sleep(SETTLING_SECONDS)
    measure_refusal(it)
    it.check_restores()


def measure_requests(it: ProtectedCluster, args: argparse.Namespace) -> None:
    counts = it.bucket.counts.copy()
    cpu = processor_seconds(it.serve)
    time.sleep(args.idle_seconds)
    counts = it.bucket.counts.copy() - counts

    print(f"idle: a day of one store with {args.regions} regions, from {args.idle_seconds} s")
    for title, value in {
        "requests": counts["requests data"] + counts["requests metadata"],
        "  writes and listings": counts["writes and listings"],
        "MB written": (counts["written data"] + counts["written metadata"]) / 1e6,
        "MB read": (counts["read data"] + counts["read metadata"]) / 1e6,
        "CPU seconds of serve": processor_seconds(it.serve) - cpu,
    }.items():
        print(f"  {title:34}{value * DAY_SECONDS / args.idle_seconds:11.1f}", flush=True)


def measure_first_write(it: ProtectedCluster) -> None:
    it.write([0])
    began = time.monotonic()
    committed = it.client.now()
    it.wait("the first write", lambda: checkpoint(it.bucket) >= committed)
    print(f"  the first write is restorable after {time.monotonic() - began:.1f} s", flush=True)


def measure_refusal(it: ProtectedCluster) -> None:
    def is_healthy() -> bool:
        time.sleep(2)
        status = json.loads(it.place.run(it.programs.program, "status", "-u", it.cluster.pd, "--json", ends=(0, 10, 21, 22)))
        return bool(status["protected"] and status["tasks"][0]["lag_seconds"] <= ALERT_LAG_SECONDS)

    it.bucket.refuses_writes = True
    began = time.monotonic()
    it.wait("the condition of an alert", lambda: not is_healthy())
    print(f"  denied writes alert after {time.monotonic() - began + ALERT_SECONDS:.0f} s", flush=True)
    it.bucket.refuses_writes = False
    it.wait("the protection", is_healthy)
