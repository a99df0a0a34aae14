"""Restores the same log of a sidecar with `br restore point` and with ours, each into a new cluster."""

import argparse
import itertools
import resource
import statistics
import tempfile
import time

from harness.workplace import Failure, Workplace, say
from interop.launchers.tidb import TidbCluster
from interop.launchers.tikv_stores import processor_seconds, version
from interop.tidb.guide import Guide

DIGEST = "SELECT COUNT(*), BIT_XOR(CRC32(CONCAT(id, data))) FROM test.events"
# The length depends on the row, because TiDB evaluates a constant call only once.
ROW = ", ".join(["RANDOM_BYTES(1000 + n % 2)"] * 4)
# One megabyte that cannot be compressed.
INSERT = f"INSERT INTO test.events (data) WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 250) SELECT CONCAT({ROW}) FROM c"


def clocks(target: TidbCluster) -> tuple[float, float, float]:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.monotonic(), commands.ru_utime + commands.ru_stime, sum(map(processor_seconds, target.processes))


def run(place: Workplace, megabytes: int, runs: int) -> None:
    guide = Guide(place, has_sidecar=True)
    guide.source.sql("CREATE TABLE test.events (id BIGINT AUTO_INCREMENT PRIMARY KEY, data VARBINARY(4004))")
    guide.run("br backup full", DATE="first")
    guide.wait_for_schema_check()
    guide.run("tikv-pitr snapshot create")
    for _ in range(megabytes):
        guide.source.sql(INSERT)
    expected, ts = guide.source.sql(DIGEST), guide.wait_offered()
    guide.lose_source()
    say(f"{version()}; {sum(file.stat().st_size for file in place.path('log').rglob('*.log')) / 1e6:.0f} MB of log")
    durations: dict[str, list[float]] = {"br": [], "tikv-pitr": []}
    for number, tool in itertools.product(range(runs), durations):
        target = TidbCluster(place, f"{tool}-{number}").start_storage()
        if tool == "br":
            target.start_tidb()
        before = clocks(target)
        guide.run(f"{tool} restore point", target=target.pd, DATE="first", TIME=ts)
        seconds, own, servers = (end - start for start, end in zip(before, clocks(target), strict=True))
        say(f"{tool}: {seconds:.1f} s; CPU time: {own:.1f} s in the command, {servers:.1f} s in the servers")
        if (target if tool == "br" else target.start_tidb()).sql(DIGEST) != expected:
            raise Failure(f"{tool} has restored other data")
        target.destroy()
        durations[tool].append(seconds)
    say("medians: " + ", ".join(f"{tool} {statistics.median(seconds):.1f} s" for tool, seconds in durations.items()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--runs", type=int, default=3)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tikv-pitr-bench-") as folder:
        place = Workplace(folder)
        try:
            run(place, args.megabytes, args.runs)
        finally:
            place.stop_all()


if __name__ == "__main__":
    main()
