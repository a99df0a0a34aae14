"""Measures what `serve` costs while nothing is written, in real time and with its default intervals."""

import argparse
import contextlib
import time

from harness.months import DAY_SECONDS
from harness.parts import Cluster
from harness.protected_cluster import SUMMARIZED, ProtectedCluster
from interop.launchers.tikv_stores import processor_seconds

ROW_BYTES = 100


class InRealTime(ProtectedCluster):
    settings = ()

    def create_source(self, stack: contextlib.ExitStack) -> Cluster:
        cluster = Cluster(self.place, "source")
        cluster.program = self.programs.playground
        return cluster


def measure(it: ProtectedCluster, args: argparse.Namespace) -> None:
    it.load(args.regions, args.regions, ROW_BYTES, ROW_BYTES)
    it.protect()
    it.wait("the first summary", lambda: it.logged(SUMMARIZED))
    counts, cpu = it.bucket.counts.copy(), processor_seconds(it.serve)
    time.sleep(args.idle_seconds)
    counts, cpu = it.bucket.counts.copy() - counts, processor_seconds(it.serve) - cpu

    print(f"idle: a day of one store with {args.regions} regions, from {args.idle_seconds} s")
    for title, value in {
        "requests": counts["requests data"] + counts["requests metadata"],
        "MB written": (counts["written data"] + counts["written metadata"]) / 1e6,
        "MB read": (counts["read data"] + counts["read metadata"]) / 1e6,
        "CPU seconds of serve": cpu,
    }.items():
        print(f"  {title:34}{value * DAY_SECONDS / args.idle_seconds:11.1f}", flush=True)
    it.check_restores()
